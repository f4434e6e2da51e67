"""Writes an OCI image layout with one layer, which Docker can load too: layout.py LAYER VERSION ARCHITECTURE DIRECTORY"""
import json
import os
import subprocess
import sys
import time
from hashlib import sha256
from pathlib import Path

layer, version, architecture, layout = Path(sys.argv[1]).read_bytes(), sys.argv[2], sys.argv[3], Path(sys.argv[4])


def path(descriptor):
    return "blobs/" + descriptor["digest"].replace(":", "/")


def add_blob(kind, content):
    """Returns the descriptor of the blob."""
    data = content if isinstance(content, bytes) else json.dumps(content).encode()
    digest = f"sha256:{sha256(data).hexdigest()}"
    descriptor = {"mediaType": f"application/vnd.oci.image.{kind}", "digest": digest, "size": len(data)}
    (layout / path(descriptor)).write_bytes(data)
    return descriptor


(layout / "blobs/sha256").mkdir(parents=True)
layers = [add_blob("layer.v1.tar+zstd", subprocess.check_output(["zstd", "-19", "--long=26"], input=layer))]
config = add_blob("config.v1+json", {
    "created": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(int(os.environ["SOURCE_DATE_EPOCH"]))),
    "architecture": architecture,
    "os": "linux",
    "rootfs": {"type": "layers", "diff_ids": [f"sha256:{sha256(layer).hexdigest()}"]},
    "config": {
        "User": "10001:10001",
        "Entrypoint": ["/usr/bin/milepost"],
        "Cmd": ["serve"],
        "Env": ["PATH=/usr/bin", "MILEPOST_CONFIG=/etc/milepost/milepost.toml"],
        "Volumes": {"/var/lib/milepost": {}},
        "ExposedPorts": {"9092/tcp": {}, "9292/tcp": {}},
        "Labels": {"org.opencontainers.image.title": "milepost", "org.opencontainers.image.version": version},
    },
})
manifest = add_blob("manifest.v1+json", {"schemaVersion": 2, "config": config, "layers": layers})
manifest["annotations"] = {
    "org.opencontainers.image.ref.name": version,
    # The full form of the name milepost:VERSION.
    "io.containerd.image.name": f"docker.io/library/milepost:{version}",
}
for name, content in {
    "oci-layout": {"imageLayoutVersion": "1.0.0"},
    "index.json": {"schemaVersion": 2, "manifests": [manifest]},
    "manifest.json": [{"Config": path(config), "RepoTags": [f"milepost:{version}"], "Layers": list(map(path, layers))}],
}.items():
    (layout / name).write_text(json.dumps(content))
