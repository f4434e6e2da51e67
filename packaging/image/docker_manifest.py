"""Adds the index that `docker load` needs to an OCI layout with one image: docker_manifest.py LAYOUT NAME:TAG"""
import json
import sys
from pathlib import Path


def blob(descriptor):
    return "blobs/" + descriptor["digest"].replace(":", "/")


layout, name = Path(sys.argv[1]), sys.argv[2]
index = json.loads((layout / "index.json").read_text())
manifest = json.loads((layout / blob(index["manifests"][0])).read_text())
image = {"Config": blob(manifest["config"]), "RepoTags": [name], "Layers": [blob(layer) for layer in manifest["layers"]]}
(layout / "manifest.json").write_text(json.dumps([image]))
