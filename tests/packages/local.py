"""Runs programs, and the containers of a StatefulSet, as processes of this machine."""
import base64
import contextlib
import json
import os
import re
import subprocess
from pathlib import Path

from waiting import wait_until

PACKAGES = Path(os.environ["PACKAGES"])
API_PORT = int(os.environ.get("CLUSTER_PORTS_FROM", "21000"))


class Failed(Exception):
    pass


def run(command, *arguments, **options):
    result = subprocess.run([*command.split(), *arguments], capture_output=True, text=True, timeout=120, check=False, **options)
    if result.returncode:
        raise Failed(result.stderr)
    return result.stdout


def retry(*command, **options):
    return wait_until(lambda: run(*command, **options), command, 120, accept=lambda _: True, retry_on=Failed)


@contextlib.contextmanager
def server(command, **options):
    with open(f"{command.split()[0]}.log", "a") as log, subprocess.Popen(command.split(), stderr=log, **options) as process:
        try:
            yield
        finally:
            process.kill()


def get(kind, name):
    return json.loads(run("kubectl get -o json", kind, name))


def local_port(broker, port):
    return API_PORT + 10 + (int(port) - 9000) * 3 + int(broker)


class Pod:
    """Changes only paths, host names and ports. Pod N is on the node nodeN."""

    def __init__(self, index):
        self.index, self.root = index, Path(f"pod{index}").absolute()
        self.spec = get("statefulset", "milepost")["spec"]["template"]["spec"]
        self.volumes = {volume["name"]: volume for volume in self.spec["volumes"]}

    def files(self, volume):
        if "secret" in volume:
            entries = get("secret", volume["secret"]["secretName"])["data"]
            return {name: base64.b64decode(text).decode() for name, text in entries.items()}
        if "configMap" in volume:
            return get("configmap", volume["configMap"]["name"])["data"]
        if "serviceAccountToken" in volume:
            return {volume["serviceAccountToken"]["path"]: run("kubectl create token", self.spec["serviceAccountName"])}
        sources = volume.get("projected", {}).get("sources", [])
        return {name: text for source in sources for name, text in self.files(source).items()}

    def localize(self, text):
        text = re.sub(r"/(etc|var/lib)/milepost", rf"{self.root}\g<0>", text)
        text = re.sub(r"(?<![^/]):(\d+)", lambda found: f":{local_port(self.index, found[1])}", text)
        text = re.sub(r"milepost-(?:broker-)?(\d)\.[\w.-]+:(\d+)", lambda found: f"[::1]:{local_port(*found.groups())}", text)
        return re.sub(r"kafka-(\d)\.example\.org:9094", lambda found: f"127.0.0.1:{local_port(found[1], 9392)}", text)

    def prepare(self, container):
        """Writes the files of a container, and returns its environment."""
        for mount in container["volumeMounts"]:
            volume = self.volumes.get(mount["name"], {})
            directory = Path(self.localize(mount["mountPath"]).removesuffix(mount.get("subPath", "")))
            directory.mkdir(parents=True, exist_ok=True)
            for name, text in self.files(volume).items():
                (directory / name).write_text(text)
                (directory / name).chmod(volume.get("secret", {}).get("defaultMode", 0o644))
        fields = {
            "metadata.name": f"milepost-{self.index}",
            "metadata.labels['apps.kubernetes.io/pod-index']": str(self.index),
            "spec.nodeName": f"node{self.index}",
        }
        variables = {"KUBERNETES_SERVICE_HOST": "::1", "KUBERNETES_SERVICE_PORT": str(API_PORT)}
        for variable in container["env"]:
            value = variable.get("value") or fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
            variables[variable["name"]] = self.localize(re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], value))
        return {"PATH": os.environ["PATH"], **variables}

    def start(self):
        for container in self.spec["initContainers"]:
            run(*map(self.localize, container["command"]), env=self.prepare(container))
        return server("milepost serve", env=self.prepare(self.spec["containers"][0]))
