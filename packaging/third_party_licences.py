"""Prints the licences of all crates in Cargo.lock that cargo has downloaded: third_party_licences.py CARGO_LOCK"""
import os
import sys
import tomllib
from collections import defaultdict
from pathlib import Path

NAMES = ("LICEN", "COPYING", "COPYRIGHT", "NOTICE")


def source_directories(lock):
    """Crates for other operating systems are not downloaded."""
    home = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo"))
    for package in tomllib.loads(Path(lock).read_text())["package"]:
        if "source" in package:
            yield from home.glob(f"registry/src/*/{package['name']}-{package['version']}")


def licence_texts(directory):
    # Libraries in C are in a directory of their crate.
    files = sorted([*directory.glob("*"), *directory.glob("*/*")])
    files = [file for file in files if file.is_file() and file.name.upper().startswith(NAMES)]
    if files:
        return [file.read_text(errors="replace").strip() for file in files]
    package = tomllib.loads((directory / "Cargo.toml").read_text())["package"]
    return [f"{package['license']} (without a text)"]


crates = defaultdict(list)
for crate in source_directories(sys.argv[1]):
    for text in licence_texts(crate):
        crates[text].append(crate.name)
if not crates:
    sys.exit("cargo has not downloaded the crates: run `cargo fetch`")
print("Milepost contains these libraries.")
for text, names in sorted(crates.items(), key=lambda entry: entry[1]):
    print(f"\n{'=' * 80}\n{', '.join(names)}\n{'-' * 80}\n{text}")
