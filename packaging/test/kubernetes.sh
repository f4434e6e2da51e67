# shellcheck shell=bash
# Runs Kubernetes with the nodes node1 to node3 in the zones az1 to az3. Each node has its own network, containerd and
# kubelet. Sourced by case.sh.
#
# The control plane and the name server are at 10.89.0.100. Node N is at 10.89.0.N, and its pods are in 10.90.N.0/24.
# Services are in 10.91.0.0/24. Packets for a pod that no longer exists are dropped.
CONTROL_PLANE=10.89.0.100

start_kubernetes() { # IMAGE
    ip link add nodes type bridge
    ip address add $CONTROL_PLANE/24 dev nodes
    ip link set nodes up
    start_control_plane
    create_pause_image
    # The kubelet would change these settings of the whole machine.
    local setting n
    for setting in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_max{keys,bytes}}; do
        cat "/proc/sys/$setting" >"/run/${setting##*/}"
        mount --bind "/run/${setting##*/}" "/proc/sys/$setting"
    done
    # Otherwise all containers together would get the processor time of one thread of a client.
    mkdir /sys/fs/cgroup/cpu/k8s.io && echo 32768 >/sys/fs/cgroup/cpu/k8s.io/cpu.shares
    for n in 1 2 3; do start_node $n "$1"; done
    wait_until 1 kubectl wait --for condition=Ready node/node{1,2,3}
    # Clients run in the network of the control plane, and use Services and names like a pod. It also proxies for pods.
    ip route add 10.91.0.0/24 dev nodes
    echo 1 >/proc/sys/net/ipv4/ip_forward
    kube-proxy --kubeconfig "$KUBECONFIG" --hostname-override node1 --proxy-mode nftables --conntrack-max-per-core 0 \
        --masquerade-all --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0 2>kube-proxy.log &
    echo ". {
        kubernetes cluster.local {
            kubeconfig $KUBECONFIG test
        }
    }" >Corefile
    coredns >coredns.log 2>&1 &
    printf 'nameserver %s\nsearch default.svc.cluster.local cluster.local\noptions ndots:5\n' $CONTROL_PLANE >resolv.conf
    mount --bind resolv.conf /etc/resolv.conf
}

start_control_plane() {
    export KUBECONFIG=$WORK/kubeconfig KUBECACHEDIR=$WORK/cache
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=test -keyout key.pem -out cert.pem \
        -addext subjectAltName=IP:$CONTROL_PLANE 2>/dev/null
    echo test,admin,admin,system:masters >tokens
    jq -n --arg server https://$CONTROL_PLANE:6443 '{"current-context": "test",
        clusters: [{name: "test", cluster: {server: $server, "certificate-authority": "cert.pem"}}],
        users: [{name: "test", user: {token: "test"}}],
        contexts: [{name: "test", context: {cluster: "test", user: "test"}}]}' >"$KUBECONFIG"
    etcd --data-dir /run/etcd 2>etcd.log &
    kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $CONTROL_PLANE --token-auth-file tokens \
        --tls-cert-file cert.pem --tls-private-key-file key.pem --service-cluster-ip-range 10.91.0.0/24 \
        --service-account-key-file cert.pem --service-account-signing-key-file key.pem --service-account-issuer test \
        --kubelet-preferred-address-types InternalIP --feature-gates PodTopologyLabelsAdmission=true 2>kube-apiserver.log &
    wait_until 1 kubectl get namespace default
    local program
    for program in kube-controller-manager kube-scheduler; do
        $program --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 2>$program.log &
    done
}

# The first container of every pod, which only holds its namespaces.
create_pause_image() {
    umoci init --layout pause && umoci new --image pause:1
    umoci insert --image pause:1 "$(realpath /bin/busybox)" /sleep
    umoci config --image pause:1 --config.entrypoint /sleep --config.cmd 1d
    tar -C pause -cf pause.tar .
}

on_node() { nsenter "--net=/run/netns/node$1" "${@:2}"; }

start_node() { # NUMBER IMAGE
    local node=node$1 other
    local directory=$WORK/$node socket=/run/$node/containerd.sock
    ip netns add "$node"
    ip link add "$node" master nodes up type veth peer eth0 netns "$node"
    # A packet for a Service may have to return to the node that sent it.
    bridge link set dev "$node" hairpin on
    on_node "$1" sh -ec "ip link set lo up; ip link set eth0 up; ip address add 10.89.0.$1/24 dev eth0
        ip route add 10.91.0.0/24 via $CONTROL_PLANE; ip route add blackhole 10.90.$1.0/24"
    ip route add "10.90.$1.0/24" via "10.89.0.$1"
    for other in 1 2 3; do
        [ $other = "$1" ] || ip -n "$node" route add 10.90.$other.0/24 via 10.89.0.$other
    done
    mkdir -p "$directory"/{cni,disk1,disk2}
    cat >"$directory/cni/pods.conf" <<END
{"cniVersion": "1.0.0", "name": "pods", "type": "ptp", "ipam": {"type": "host-local", "subnet": "10.90.$1.0/24",
 "routes": [{"dst": "0.0.0.0/0"}], "dataDir": "$directory/addresses"}}
END
    cat >"$directory/containerd.toml" <<END
version = 2
root = "$directory/containerd"
state = "/run/$node"
grpc.address = "$socket"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "test/pause:1"
restrict_oom_score_adj = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "$directory/cni"}
END
    cat >"$directory/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix://$socket
podLogsDir: $directory/logs
volumePluginDir: $directory/plugins
clusterDomain: cluster.local
clusterDNS: [$CONTROL_PLANE]
# The nodes share one machine, so none may manage its resources.
cgroupsPerQOS: false
enforceNodeAllocatable: []
evictionHard: {memory.available: 1Mi}
imageGCHighThresholdPercent: 100
localStorageCapacityIsolation: false
oomScoreAdj: 0
failSwapOn: false
failCgroupV1: false
makeIPTablesUtilChains: false
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
END
    # Some paths of the kubelet and of CNI are fixed.
    on_node "$1" unshare --mount sh -ec "mount -t tmpfs tmpfs /var/lib; mount -t tmpfs tmpfs /var/log
        containerd --config $directory/containerd.toml &
        until [ -S $socket ]; do sleep 0.2; done
        ctr --address $socket --namespace k8s.io images import --base-name docker.io/test/pause pause.tar
        ctr --address $socket --namespace k8s.io images import $2
        exec kubelet --config $directory/kubelet.yaml --kubeconfig $KUBECONFIG --hostname-override $node \
            --node-ip 10.89.0.$1 --node-labels topology.kubernetes.io/zone=az$1" >"$node.log" 2>&1 &
    for other in 1 2; do
        cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $node-disk$other}
spec:
  storageClassName: local
  capacity: {storage: 10Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $directory/disk$other}
  nodeAffinity:
    required:
      nodeSelectorTerms: [matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [$node]}]]
END
    done | kubectl create -f - >/dev/null
}
