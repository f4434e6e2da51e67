# shellcheck shell=bash disable=SC2154
# The Helm chart in Kubernetes. Sourced by case.sh.

test_chart() {
    use_package "$PACKAGES"/milepost-*.tgz
    cat >values.yaml <<END
store: s3://milepost/chart?endpoint=http://$CONTROL_PLANE:9000&region=us-east-1
credentialsSecret: bucket
archiveKeySecret: archive-key
config: allow_store_without_tls = true
zones: [az1, az2, az3]
podTopologyLabels: true
disk: {storageClass: local}
minReadySeconds: 5
monitoring: {grafana: true}
END
    helm lint --strict --kube-version 1.35.0 "$package" -f values.yaml --set monitoring.prometheus=true >lint.log
    start_kubernetes "$PACKAGES"/milepost-*-image-*.tar
    "$CLUSTER_BIN/examples/s3_server" --listen "$CONTROL_PLANE:9000" --access-key key --secret-key secret \
        --bucket milepost >s3.log 2>&1 &
    trap '[ $? = 0 ] || kubectl logs --prefix -l app.kubernetes.io/name=milepost --tail -1 >broker.log' EXIT
    {
        kubectl create secret generic bucket --from-literal=AWS_{ACCESS_KEY_ID=key,SECRET_ACCESS_KEY=secret}
        kubectl create secret generic archive-key --from-literal="keys=$(printf %064d 1)"
        kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
        kubectl create -f - <<<'{"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "local"},
            "provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}'
    } >/dev/null
    # The API server checks all objects against its schemas, and refuses unknown fields.
    helm template milepost "$package" --kube-version 1.35.0 -f values.yaml |
        kubectl create --dry-run=server --validate=strict -f - >/dev/null
    helm template milepost "$package" --kube-version 1.35.0 -f values.yaml --set disk.ephemeral=true |
        kubectl create --dry-run=server --validate=strict -f - >/dev/null
    check_identity gs://bucket/kafka iam.gke.io/gcp-service-account
    check_identity 'az://container/kafka?account=name' azure.workload.identity/client-id

    timed "helm install until all are ready" deploy
    check_zones
    # kube-proxy adds a pod to this Service up to a second after it has become ready.
    wait_until 1 kcat -b milepost:9092 -L
    write_records milepost:9092
    under_history upgrade
    under_history lose_volume
    check_zones
    check_records milepost:9092
    kubectl exec milepost-0 -- milepost cluster
    expect "restarts of containers" "0 0 0" "$(pods '.status.containerStatuses[0].restartCount')"
    echo "  during the upgrade:"
    python3 "$HERE/../tests/lib/client_errors.py" upgrade.jsonl faults | sed 's/^/    /'
    if has_tables; then check_tables; fi
}

# A pod label cannot replace one of the selector.
check_identity() { # STORE ANNOTATION
    local line
    helm template milepost "$package" --kube-version 1.35.0 -f - >identity.yaml <<END
store: $1
serviceAccountAnnotations: {$2: broker}
podLabels: {azure.workload.identity/use: "true", app.kubernetes.io/name: other}
END
    for line in "value: $1" "$2: broker" 'azure.workload.identity/use: "true"'; do
        grep -qF "$line" identity.yaml || fail "the chart lacks $line"
    done
    if grep -q 'name: other' identity.yaml; then fail "a label of the selector was replaced"; fi
    kubectl create --dry-run=server --validate=strict -f identity.yaml >/dev/null
}

pods() { kubectl get pods -o "jsonpath={.items[*]$1}"; }

deploy() {
    helm upgrade --install milepost "$package" -f values.yaml "$@" >>helm.log
    kubectl rollout status statefulset/milepost --timeout 4m >>helm.log
}

# Clients of a zone's Service only use the broker in that zone.
check_zones() {
    local zone broker
    for zone in az1 az2 az3; do
        broker=$(kubectl get pods -l topology.kubernetes.io/zone=$zone -o 'jsonpath={..labels.apps\.kubernetes\.io/pod-index}')
        wait_until 1 has_leader "milepost-$zone:9092" "$broker"
    done
}

has_leader() { [ "$(kcat -b "$1" -L -J -t packages | jq '.topics[0].partitions[0].leader')" = "$2" ]; }

# Runs a function while clients in all zones write and read, also in a group and in transactions.
under_history() {
    "$RDKAFKA_HISTORY" run --bootstrap milepost:9092 --zones az1,az2,az3 --history "$1.jsonl" \
        --records-per-second 100 --transactions 2 --topic-seconds 600 2>clients.log &
    local clients=$!
    wait_until 0.5 grep -q copy_of "$1.jsonl"
    timed "$1" "$1"
    sleep 3
    kill $clients && wait $clients
    "$RDKAFKA_HISTORY" check --history "$1.jsonl" --faults /dev/null | sed 's/^/    /'
}

upgrade() {
    echo "$(date +%s%N) upgrade" >faults
    kubectl get statefulset milepost --watch -o 'jsonpath={.status.readyReplicas}{"\n"}' >ready.log &
    wait_until 0.2 test -s ready.log
    deploy --set config=$'allow_store_without_tls = true\nnum_partitions = 2'
    # The watch may get the last change later than `deploy`.
    wait_until 0.2 has_watched_all_ready
    kill $!
    expect "ready brokers during the upgrade" "3 2 3 2 3 2 3" "$(uniq ready.log | xargs)"
}

has_watched_all_ready() { [ "$(tail -n 1 ready.log)" = 3 ]; }

# Broker 1 hangs and loses its volume. The rest is as in docs/install.md.
lose_volume() {
    kill -STOP "$(grep -lzx MILEPOST_BROKER_ID=1 /proc/[0-9]*/environ | cut -d / -f 3)"
    wait_until 1 kubectl wait --for condition=Ready=false pod/milepost-1
    wait_until 1 is_upgrade_refused
    kubectl delete pvc data-milepost-1 --wait=false >/dev/null
    kubectl delete pod milepost-1 --grace-period 1 >/dev/null
    wait_until 1 kubectl wait --for condition=Ready pod/milepost-1
    expect "volumes that were given up" 1 "$(kubectl get pv | grep -c Released)"
}

is_upgrade_refused() { [[ $(helm upgrade --dry-run=server milepost "$package" -f values.yaml 2>&1) == *upgradeUnready=true* ]]; }

# The pod writes a table to the bucket, and its successor continues it without repeating a row.
check_tables() {
    local n warehouse="--warehouse=s3://milepost/lake?endpoint=http://$CONTROL_PLANE:9000&region=us-east-1"
    for n in 1 2 3; do
        ctr --address /run/node$n/containerd.sock --namespace k8s.io images import "$PACKAGES"/milepost-*-tables-*.tar >/dev/null
    done
    helm upgrade milepost "$package" --reuse-values -f - >>helm.log <<END
tables:
  credentialsSecret: bucket
  args: [packages, --format=raw, --commit-interval=1s, "$warehouse"]
END
    timed "tables until the first commit" wait_until 1 has_committed 1000
    kubectl delete pod -l app.kubernetes.io/name=milepost-tables >/dev/null
    seq 500 | timeout 60 kcat -b milepost:9092 -P -t packages
    timed "the same for the next pod" wait_until 1 has_committed 500
    expect "rows and lag of the table" "1500 0" "$(kubectl exec deployment/milepost-tables -- \
        milepost-tables status packages --json "$warehouse" | jq -r '.[] | "\(.rows) \(.lag)"')"
}

# Reads the count of the current pod where Prometheus does.
has_committed() { # ROWS
    local address
    address=$(kubectl get pods -l app.kubernetes.io/name=milepost-tables -o 'jsonpath={.items[0].status.podIP}')
    kubectl logs deployment/milepost-tables --tail 4
    curl --silent --max-time 5 "http://$address:9292/metrics" | grep -Fx "milepost_tables_rows_total{topic=\"packages\"} $1"
}
