"""Writes the licence texts and the bill of materials (CycloneDX) of a program: dependencies.py PROJECT DIRECTORY"""
import json
import subprocess
import sys
import tomllib
from collections import defaultdict
from pathlib import Path

LICENCE_FILES = ("LICEN", "COPYING", "COPYRIGHT", "NOTICE")
project, directory = map(Path, sys.argv[1:])
program = tomllib.loads((project / "Cargo.toml").read_text())["package"]["name"]


def output(command):
    return subprocess.run(command.split(), cwd=project, check=True, text=True, stdout=subprocess.PIPE).stdout


def licence_texts(crate):
    # A library in C is in a directory of its crate.
    root = Path(crate["manifest_path"]).parent
    files = [file for file in sorted([*root.glob("*"), *root.glob("*/*")]) if file.name.upper().startswith(LICENCE_FILES)]
    texts = [file.read_text(errors="replace").strip() for file in files if file.is_file()]
    return texts or [f"{crate['license']} (the crate contains no text)"]


def component(crate, kind):
    name, version = crate["name"], crate["version"]
    return {
        "type": kind,
        "name": name,
        "version": version,
        "purl": f"pkg:cargo/{name}@{version.replace('+', '%2B')}",
        "licenses": [{"expression": crate["license"].replace("/", " OR ")}],
        "hashes": [{"alg": "SHA-256", "content": checksums[name, version]}] if crate["source"] else [],
    }


# Only `cargo tree` leaves out the crates and features that just the tests use.
tree = output(f"cargo tree --locked --package {program} --edges normal --prefix none")
used = {tuple(line.split()[:2]) for line in tree.splitlines()}
known = json.loads(output("cargo metadata --locked --format-version 1 --filter-platform host-tuple"))["packages"]
[broker] = [crate for crate in known if crate["name"] == program]
crates = [crate for crate in known if crate["source"] and (crate["name"], f"v{crate['version']}") in used]
locked = tomllib.loads((project / "Cargo.lock").read_text())["package"]
checksums = {(crate["name"], crate["version"]): crate.get("checksum") for crate in locked}

bill = {
    "bomFormat": "CycloneDX",
    "specVersion": "1.5",
    "version": 1,
    "metadata": {"component": component(broker, "application")},
    "components": [component(crate, "library") for crate in crates],
}
(directory / "milepost.cdx.json").write_text(json.dumps(bill, indent=1) + "\n")

users = defaultdict(list)
for crate in crates:
    for text in licence_texts(crate):
        users[text].append(f"{crate['name']} {crate['version']}")
with open(directory / "third-party-licences.txt", "w") as file:
    print("Milepost contains these Rust crates. Their sources are published under these names and versions.", file=file)
    for text, names in users.items():
        print(f"\n{'=' * 80}\n{', '.join(names)}\n{'-' * 80}\n{text}", file=file)
