"""The files of the archive fit together."""
import json
import re

import pytest
from local import PACKAGES, run


@pytest.fixture(scope="module")
def prefix(tmp_path_factory):
    directory = tmp_path_factory.mktemp("local")
    run("tar --strip-components=1 -xf", *PACKAGES.glob("*-linux-*.tar.gz"), "-C", directory)
    return directory


def test_the_unit_names_files_of_the_archive(prefix):
    paths = re.findall(r"/(?:usr|etc)/\S+", (prefix / "share/doc/milepost/milepost.service").read_text())
    assert paths
    for path in paths:
        assert path.startswith("/usr/local/") and (prefix / path.removeprefix("/usr/local/")).exists()


def test_all_links_have_a_target(prefix):
    links = [page.parent / link for page in prefix.rglob("*.md") for link in re.findall(r"]\(([\w./-]+)[#)]", page.read_text())]
    assert links and [str(link) for link in links if not link.exists()] == []


def test_the_settings_for_a_cluster_can_be_uncommented(prefix):
    text = re.sub(r"(?m)^#(?=\w)", "", (prefix / "etc/milepost/milepost.toml").read_text())
    settings = json.loads(run("milepost config show --json --config /dev/stdin", input=text))
    assert {"name": "listen", "value": "10.0.1.7:9092", "source": "file"} in settings
