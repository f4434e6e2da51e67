"""The values of the Helm chart have their effect."""
import contextlib
import json
import os
from pathlib import Path

import pytest
import yaml
from local import API_PORT, PACKAGES, Failed, Pod, get, local_port, retry, run, server

[CHART] = PACKAGES.glob("*.tgz")
SECURED = Path(__file__).parents[2] / "packaging/chart/secured.yaml"
ZONE = "topology.kubernetes.io/zone"


@pytest.fixture(scope="module", autouse=True)
def kubernetes(tmp_path_factory):
    os.chdir(tmp_path_factory.mktemp("kubernetes"))
    os.environ.update(KUBECONFIG=os.path.abspath("kubeconfig"), KUBECACHEDIR="cache")
    run("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=test -keyout key.pem -out ca.crt "
        "-addext subjectAltName=IP:::1,IP:127.0.0.1")
    Path("tokens").write_text("test,admin,admin,system:masters")
    for setting in [f"set-cluster test --server https://[::1]:{API_PORT} --certificate-authority ca.crt",
                    "set-credentials test --token test", "set-context test --cluster test --user test", "use-context test"]:
        run(f"kubectl config {setting}")
    etcd, peer = (f"http://127.0.0.1:{API_PORT + n}" for n in (1, 2))
    with (server(f"etcd --listen-client-urls {etcd} --advertise-client-urls {etcd} --listen-peer-urls {peer}"),
          server(f"kube-apiserver --etcd-servers {etcd} --bind-address ::1 --advertise-address ::1 --secure-port {API_PORT} "
                 "--endpoint-reconciler-type none --service-cluster-ip-range fd91::/112 --authorization-mode RBAC "
                 "--token-auth-file tokens --tls-cert-file ca.crt --tls-private-key-file key.pem --service-account-issuer test "
                 "--service-account-key-file ca.crt --service-account-signing-key-file key.pem")):
        retry("kubectl label namespace default pod-security.kubernetes.io/warn=restricted")
        run("kubectl create configmap kube-root-ca.crt --from-file ca.crt")
        yield


def render(version="1.30.0", **values):
    """Returns the objects by kind and name. The API server refuses unknown fields and privileged pods."""
    text = run("helm template milepost -f - --kube-version", version, CHART, input=json.dumps({"store": "s3://b", **values}))
    run("kubectl create --dry-run=server --validate=strict --warnings-as-errors -f -", input=text)
    return {(own["kind"], own["metadata"]["name"]): own for own in yaml.safe_load_all(text) if own}


def pod(objects):
    return objects["StatefulSet", "milepost"]["spec"]["template"]["spec"]


@pytest.mark.parametrize(("version", "has_gate", "reads_node"), [
    ("1.30.4-eks-a737599", False, True), ("1.33.5", True, True),
    ("1.34.0", False, True), ("1.34.0", True, False), ("1.35.0-gke.1", False, False)])
def test_the_node_is_only_read_if_the_pod_has_no_zone(version, has_gate, reads_node):
    objects = render(version, podTopologyLabels=has_gate)
    assert ("initContainers" in pod(objects)) == any(kind == "ClusterRole" for kind, _ in objects) == reads_node
    assert any(variable["name"] == "MILEPOST_ZONE" for variable in pod(objects)["containers"][0]["env"]) != reads_node


def test_fields_of_the_pod_are_merged():
    required, rules = "requiredDuringSchedulingIgnoredDuringExecution", [{"key": key, "operator": "Exists"} for key in "ab"]
    objects = render(zones=["az1"], pod={
        "affinity": {"nodeAffinity": {required: {"nodeSelectorTerms": [{"matchExpressions": [rule]} for rule in rules]}}},
        "securityContext": {"runAsUser": 1000680000, "runAsGroup": 0},
        "serviceAccountName": "own",
        "volumes": [{"name": "more", "emptyDir": {}}]})
    spec, zones = pod(objects), {"key": ZONE, "operator": "In", "values": ["az1"]}
    assert spec["affinity"]["nodeAffinity"][required]["nodeSelectorTerms"] == [{"matchExpressions": [rule, zones]} for rule in rules]
    assert [spec["securityContext"][key] for key in ("runAsUser", "runAsGroup", "fsGroup")] == [1000680000, 0, 10001]
    assert spec["serviceAccountName"] == objects["ClusterRoleBinding", "default:milepost:read-zone"]["subjects"][0]["name"] == "own"
    assert {"config", "more"} < {volume["name"] for volume in spec["volumes"]}


def test_common_values_of_charts_work():
    objects = render(enabled=True, fullnameOverride="kafka", podAnnotations={"a": 'b: "c"'}, ipFamilyPolicy="PreferDualStack",
                     serviceAccount={"create": False, "name": "own"})
    template, console = objects["StatefulSet", "kafka"]["spec"]["template"], objects["Service", "kafka-console"]["spec"]
    assert (template["metadata"]["annotations"]["a"], template["spec"]["serviceAccountName"]) == ('b: "c"', "own")
    assert all("kafka" in name and kind != "ServiceAccount" for kind, name in objects)
    assert console["publishNotReadyAddresses"] and console["ipFamilyPolicy"] == "PreferDualStack"


def test_each_broker_has_an_external_service():
    objects = render(external={"host": "k{id}.example", "annotations": {"name": "k{id}"}, "sourceRanges": ["fd00::/8"]})
    service = objects["Service", "milepost-external-2"]
    assert (service["metadata"]["annotations"], service["spec"]["loadBalancerSourceRanges"]) == ({"name": "k2"}, ["fd00::/8"])
    assert service["spec"]["selector"]["apps.kubernetes.io/pod-index"] == "2"
    assert {"name": service["spec"]["ports"][0]["targetPort"], "containerPort": 9392} in pod(objects)["containers"][0]["ports"]
    assert {"port": 9392} in objects["NetworkPolicy", "milepost"]["spec"]["ingress"][0]["ports"]
    with pytest.raises(Failed, match="its own name"):
        render(external={"host": "k.example"})


def test_prometheus_gets_the_credentials_of_closed_metrics():
    command = "helm template milepost --kube-version 1.30.0 --set store=s3://b,monitoring.prometheus=true,monitoring.loginSecret=scraper"
    objects = {(own["kind"], own["metadata"]["name"]): own for own in yaml.safe_load_all(run(command, CHART, "-f", SECURED)) if own}
    assert {"name": "MILEPOST_METRICS_LOGIN", "value": "true"} in pod(objects)["containers"][0]["env"]
    for scrape in [*objects["PodMonitor", "milepost"]["spec"]["podMetricsEndpoints"], objects["ScrapeConfig", "milepost-cluster"]["spec"]]:
        assert scrape["scheme"].lower() == "https" and scrape["tlsConfig"]["serverName"] == "milepost.default.svc"
        assert scrape["basicAuth"]["password"] == {"name": "scraper", "key": "password"}
    with pytest.raises(Failed, match="needs `console.login`"):
        run(command, CHART)
    with pytest.raises(Failed, match="needs `tls.secret`"):
        render(console={"login": True})


def test_acls_need_a_closed_internal_port():
    users = {"authorizer": "acl"}
    render(users=users, brokers=1)
    render(users=users, config='internal_tls = "require"')
    render(users=users, internalTls={"secret": "s"})
    for values in [{}, {"internalTls": {"secret": "s", "mode": "accept"}}]:
        with pytest.raises(Failed, match="needs `internalTls.secret`"):
            render(users=users, **values)


def create_secrets():
    Path("tls-combined.pem").write_text(run("cat key.pem ca.crt"))
    run("kubectl create secret generic milepost-tls --from-file=tls-combined.pem --from-file=ca.crt")
    users = "\n".join(f"SCRAM-SHA-512=[name={name},password=secret]" for name in ("admin", "alice"))
    run("kubectl create secret generic milepost-users", f"--from-literal=users={users}")
    run(f"kubectl create secret generic archive-key --from-literal=keys={1:064}")
    run("milepost certificate ca internal")
    for broker in range(3):
        run(f"milepost certificate broker internal --id {broker}")
    os.remove("internal/ca-key.pem")
    run("kubectl create secret generic milepost-internal-tls --from-file=internal")


def kcat(address, user):
    # Older versions of librdkafka do not find IP addresses in certificates.
    return (f"kcat -b {address} -t orders -X security.protocol=SASL_SSL -X ssl.ca.location=ca.crt -X sasl.mechanism=SCRAM-SHA-512 "
            f"-X ssl.endpoint.identification.algorithm=none -X sasl.username={user} -X sasl.password=secret")


def test_the_secured_example_serves_only_its_users():
    create_secrets()
    zones = ["az0", "az1", "az2"]
    for index, labels in enumerate([{ZONE: zone} for zone in zones] + [{"a": "b"}]):
        metadata = {"name": f"node{index}", "labels": labels, "annotations": {ZONE: "other"}}
        run("kubectl apply -f -", input=json.dumps({"apiVersion": "v1", "kind": "Node", "metadata": metadata}))
    values = {"store": Path("store").absolute().as_uri(), "zones": zones, "external": {"host": "kafka-{id}.example.org"},
              "listeners": {"SSL": 9095}, "tls": {"clientAuth": "required"}, "config": "\ufeffnum_partitions = 3\r\n"}
    run("helm install milepost", CHART, "-f", SECURED, "-f", "-", input=json.dumps(values))
    assert "plaintext" not in [port["name"] for port in get("service", "milepost")["spec"]["ports"]]
    with contextlib.ExitStack() as stack:
        stack.callback(run, "helm uninstall milepost")
        with pytest.raises(Failed, match="node3 has no label"):
            Pod(3).start()
        for broker, host in enumerate(["[::1]", "127.0.0.1", "[::1]"]):
            stack.enter_context(Pod(broker).start())
            retry(f"curl -fsg --noproxy * http://{host}:{local_port(broker, 9292)}/ready")
        outside = f"127.0.0.1:{local_port(0, 9392)}"
        run(kcat(outside, "admin"), "-P", input="record\n")
        assert run(kcat(f"[::1]:{local_port(1, 9093)}", "admin"), "-C", "-e") == "record\n"
        for zone in range(3):
            [topic] = json.loads(run(kcat(f"[::1]:{local_port(0, 9100 + zone)}", "admin"), "-L", "-J"))["topics"]
            assert [partition["leader"] for partition in topic["partitions"]] == [zone] * 3
        for user, error in [("alice", "authorization failed"), ("bob", "Authentication failed")]:
            with pytest.raises(Failed, match=error):
                run(kcat(outside, user), "-C", "-e")
        curl, console = "curl -fsS --noproxy * --cacert ca.crt", f"127.0.0.1:{local_port(0, 9292)}"
        assert "milepost_" in run(curl, "-uadmin:secret", f"https://{console}/metrics")
        records = f"https://{console}/api/v1/records?name=orders"
        assert json.loads(run(curl, "-uadmin:secret", records))["records"][0]["value"]["content"] == "record"
        for credentials, status in [([], "401"), (["-ualice:secret"], "403")]:
            for url in [records, f"https://{console}/metrics"]:
                with pytest.raises(Failed, match=status):
                    run(curl, *credentials, url)


def test_tables_have_a_pod_that_is_no_broker():
    assert ("Deployment", "milepost-tables") not in render()
    arguments = ["orders", "--format=json", "--warehouse=s3://lake/t?region=r&sse=AES256"]
    objects = render(credentialsSecret="bucket", tables={"args": arguments, "pod": {"serviceAccountName": "lake"}})
    template = objects["Deployment", "milepost-tables"]["spec"]["template"]
    [container] = template["spec"]["containers"]
    assert container["args"] == arguments and "envFrom" not in container and template["spec"]["serviceAccountName"] == "lake"
    assert {"name": "MILEPOST_BOOTSTRAP", "value": "milepost:9092"} in container["env"]
    assert not objects["Service", "milepost"]["spec"]["selector"].items() <= template["metadata"]["labels"].items()


def test_tables_use_their_own_image():
    for values, tag in [({}, "1.2-tables"), ({"imageTag": "other"}, "other")]:
        objects = render(image={"tag": "1.2"}, tables={"args": ["orders"], **values})
        [container] = objects["Deployment", "milepost-tables"]["spec"]["template"]["spec"]["containers"]
        assert container["image"] == f"milepost:{tag}"
