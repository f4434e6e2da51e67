"""Runs containers of the image with runc: a single one, or the pods of the Helm chart instead of Kubernetes."""
import itertools
import json
import os
import re
import subprocess
import threading
from pathlib import Path

import yaml
from brokers import is_ready, read, run, start, write_and_read

# Fields of pods and containers that `Pod` respects, or that have no effect on a single machine.
POD_FIELDS = {
    "affinity", "automountServiceAccountToken", "containers", "enableServiceLinks", "securityContext",
    "serviceAccountName", "terminationGracePeriodSeconds", "topologySpreadConstraints", "volumes",
}
CONTAINER_FIELDS = {"env", "image", "name", "ports", "readinessProbe", "resources", "securityContext", "volumeMounts"}


class Image:
    def __init__(self, archive, work):
        layout = work / "layout"
        layout.mkdir()
        run("tar", "-xf", archive, "-C", layout)
        [manifest] = json.loads((layout / "index.json").read_text())["manifests"]
        tag = manifest["annotations"]["org.opencontainers.image.ref.name"]
        run("umoci", "unpack", "--image", f"{layout}:{tag}", work / "image")
        self.files = work / "image/rootfs"
        self.config = (work / "image/config.json").read_text()


class Container:
    """A container with a read-only root directory, without capabilities and with a volume for its data."""

    def __init__(self, image, name, work):
        self.name, self.directory = name, work / name
        self.data = self.directory / "data"
        self.data.mkdir(parents=True)
        os.chown(self.data, 10001, 10001)
        self.config = config = json.loads(image.config)
        config["root"] = {"path": str(image.files), "readonly": True}
        config["process"].update(terminal=False, capabilities={}, rlimits=[])
        config["mounts"] = [mount for mount in config["mounts"] if mount["destination"] != "/var/lib/milepost"]
        self.mount(self.data, "/var/lib/milepost", "rw")
        self.join_network(None)

    def mount(self, source, destination, mode="ro"):
        options = ["rbind", mode]
        self.config["mounts"].append(
            {"source": str(source), "destination": destination, "type": "bind", "options": options})

    def join_network(self, path):
        """Without a path, the container uses the network of this process."""
        spaces = [space for space in self.config["linux"]["namespaces"] if space["type"] != "network"]
        self.config["linux"]["namespaces"] = spaces + ([{"type": "network", "path": path}] if path else [])

    def start(self):
        (self.directory / "config.json").write_text(json.dumps(self.config))
        with open(self.directory.parent / f"{self.name}.log", "a") as log:
            command = ["runc", "run", "--bundle", self.directory, self.name]
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def stop(self, seconds_max=90):
        """Returns the exit code after SIGTERM."""
        run("runc", "kill", self.name, "TERM")
        return self.process.wait(seconds_max)


def image_case(package, _original, work):
    """As `docker run --read-only --publish 9092:9092`."""
    container = Container(Image(package, work), "milepost", work)
    assert container.config["process"]["user"]["uid"] != 0
    started = start(container.start)
    write_and_read("localhost:9092")
    assert container.stop() == 0
    return started


class Pod:
    """A pod of a StatefulSet, with an address of its own."""

    def __init__(self, workload, ordinal, address):
        template = workload["spec"]["template"]
        self.name = f"{workload['metadata']['name']}-{ordinal}"
        self.service, self.address = workload["spec"]["serviceName"], address
        self.labels = template["metadata"]["labels"] | {"apps.kubernetes.io/pod-index": str(ordinal)}
        self.spec = template["spec"]
        [self.container_spec] = self.spec["containers"]
        unknown = (self.spec.keys() - POD_FIELDS) | (self.container_spec.keys() - CONTAINER_FIELDS)
        assert not unknown, f"this test has to respect new fields: {unknown}"

    def environment(self):
        """The variables of the container. A value can refer to earlier variables."""
        values = {}
        for variable in self.container_spec["env"]:
            if "valueFrom" in variable:
                path = variable["valueFrom"]["fieldRef"]["fieldPath"]
                label = re.fullmatch(r"metadata\.labels\['(.*)'\]", path)
                value = self.labels[label[1]] if label else {"metadata.name": self.name}[path]
            else:
                value = re.sub(r"\$\((\w+)\)", lambda reference: values[reference[1]], variable["value"])
            values[variable["name"]] = value
        return [f"{name}={value}" for name, value in values.items()]

    def create(self, image, work, files, bucket, hosts):
        """Creates the container. `files` has the content of the ConfigMaps by name."""
        self.container = container = Container(image, self.name, work)
        config = container.config
        user, limits = self.spec["securityContext"], self.container_spec["resources"]["limits"]
        config["process"]["user"] = {"uid": user["runAsUser"], "gid": user["runAsGroup"]}
        config["process"]["env"] += self.environment()
        config["linux"]["resources"]["memory"] = {"limit": int(limits["memory"].removesuffix("Gi")) << 30}
        config["root"]["readonly"] = self.container_spec["securityContext"]["readOnlyRootFilesystem"]
        maps = {volume["name"]: volume["configMap"]["name"] for volume in self.spec["volumes"]}
        for mount in self.container_spec["volumeMounts"]:
            if mount["name"] in maps:
                file = container.directory / mount["subPath"]
                file.write_text(files[maps[mount["name"]]][mount["subPath"]])
                container.mount(file, mount["mountPath"])
            else:
                assert (mount["name"], mount["mountPath"]) == ("data", "/var/lib/milepost")
        container.mount(hosts, "/etc/hosts")
        container.mount(bucket, "/bucket", "rw")
        container.join_network(f"/run/netns/{self.name}")

    def connect(self, number):
        """Connects the network of the pod with the bridge `pods`."""
        run("ip", "netns", "add", self.name)
        run("ip", "link", "add", f"pod{number}", "master", "pods", "type", "veth", "peer", "eth0", "netns", self.name)
        run("ip", "link", "set", f"pod{number}", "up")
        run("ip", "-n", self.name, "address", "add", f"{self.address}/24", "dev", "eth0")
        for device in ["lo", "eth0"]:
            run("ip", "-n", self.name, "link", "set", device, "up")

    def is_ready(self):
        assert self.container.process.poll() is None, f"{self.name} has exited"
        probe = self.container_spec["readinessProbe"]["httpGet"]
        [port] = [port["containerPort"] for port in self.container_spec["ports"] if port["name"] == probe["port"]]
        return is_ready(self.address, probe["path"], port)


def addresses(pods, services):
    """The content of /etc/hosts instead of a name server."""
    lines = ["127.0.0.1 localhost"]
    for service in services:
        name, spec = service["metadata"]["name"], service["spec"]
        selected = [pod for pod in pods if spec["selector"].items() <= pod.labels.items()]
        assert selected, f"the service {name} has no pods"
        if spec.get("clusterIP") == "None":
            lines += [f"{pod.address} {pod.name}.{name}.default.svc" for pod in selected if pod.service == name]
        else:
            lines += [f"{pod.address} {name}" for pod in selected]
    return "\n".join(lines) + "\n"


def render(chart, zones):
    """Returns the objects of the chart by kind."""
    values = ["--set", "store=file:///bucket", "--set", f"zones={{{','.join(zones)}}}"]
    objects = {}
    for each in yaml.safe_load_all(run("helm", "template", "milepost", chart, "--kube-version", "1.31.0", *values)):
        objects.setdefault(each["kind"], []).append(each)
    return objects


def restart_one_by_one(pods):
    """As the notes of the chart describe. A client writes all the time, and must not lose or repeat a record."""
    command = ["kcat", "-P", "-b", "milepost:9092", "-t", "restarts", "-X", "enable.idempotence=true"]
    writer = subprocess.Popen(command, stdin=subprocess.PIPE, text=True)
    written, stopped = [], threading.Event()

    def write_slowly():
        while not stopped.wait(0.01):
            written.append(str(len(written)))
            print(written[-1], file=writer.stdin, flush=True)

    thread = threading.Thread(target=write_slowly)
    thread.start()
    try:
        for pod in pods:
            exit_code = pod.container.stop(pod.spec["terminationGracePeriodSeconds"])
            assert exit_code == 0, f"{pod.name}: exit code {exit_code}"
            start(pod.container.start, pod.is_ready)
    finally:
        stopped.set()
        thread.join()
        writer.stdin.close()
    assert writer.wait(60) == 0, "the client could not write all records"
    assert read("milepost:9092", "restarts") == written, "records are missing, repeated or in another order"


def chart_case(package, _original, work):
    """All pods start at once. A client writes while they are restarted one after another."""
    zones = [f"az{number + 1}" for number in range(int(os.environ.get("ZONES", "3")))]
    run("helm", "lint", "--strict", package, "--set", "store=s3://bucket", "--set", "zones={az1}")
    objects = render(package, zones)
    free = (f"10.89.0.{number}" for number in itertools.count(2))
    pods = []
    for workload in objects["StatefulSet"]:
        first = workload["spec"]["ordinals"]["start"]
        pods += [Pod(workload, first + number, next(free)) for number in range(workload["spec"]["replicas"])]
    run("ip", "link", "add", "pods", "type", "bridge")
    run("ip", "address", "add", "10.89.0.1/24", "dev", "pods")
    run("ip", "link", "set", "pods", "up")
    hosts, bucket = work / "hosts", work / "bucket"
    hosts.write_text(addresses(pods, objects["Service"]))
    run("mount", "--bind", hosts, "/etc/hosts")
    bucket.mkdir()
    os.chown(bucket, 10001, 10001)
    [archive] = package.parent.glob("milepost-*-image-*.tar")
    image = Image(archive, work)
    files = {each["metadata"]["name"]: each["data"] for each in objects["ConfigMap"]}
    for number, pod in enumerate(pods):
        pod.connect(number)
        pod.create(image, work, files, bucket, hosts)
    started = start(lambda: [pod.container.start() for pod in pods], lambda: all(pod.is_ready() for pod in pods))
    write_and_read("milepost:9092")
    restart_one_by_one(pods)
    return started
