import json
import os
import subprocess
from importlib import resources
from urllib.request import urlopen

import pytest

pytest.register_assert_rewrite("harness")

from harness import Broker, Lake, Topic
from registries import Registry
from servers import (
    BIN,
    CHEAP_JVM,
    HERE,
    KEY,
    SECRET,
    Processes,
    Proxy,
    classpath,
    eventually,
    free_port,
    java,
    signed_request,
    store_program,
)


@pytest.fixture(scope="session")
def servers(tmp_path_factory):
    with Processes(tmp_path_factory.mktemp("servers")) as processes:
        yield processes


@pytest.fixture
def processes(tmp_path):
    with Processes(tmp_path) as processes:
        yield processes


@pytest.fixture(scope="session")
def broker(servers):
    return Broker(servers)


@pytest.fixture(scope="session")
def s3_port(servers):
    port = free_port()
    servers.start(BIN / "examples/s3_server", "--listen", f"127.0.0.1:{port}", "--bucket", "lake", "--access-key", KEY, "--secret-key", SECRET,
                  "--put-latency-ms", 20, "--get-latency-ms", 10, port=port)
    return port


@pytest.fixture(scope="session")
def minio_port(servers):
    port = free_port()
    env = os.environ | {"MINIO_ROOT_USER": KEY, "MINIO_ROOT_PASSWORD": SECRET, "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
    servers.start(store_program("minio-2025", "minio"), "server", servers.directory / "minio", "--address", f"127.0.0.1:{port}", env=env, port=port)
    eventually(lambda: signed_request(f"http://127.0.0.1:{port}/lake", "-XPUT", "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"))
    return port


@pytest.fixture(scope="session")
def rest_port(servers):
    port = free_port()
    servers.start(*java("RestCatalog"), port, servers.directory, port=port)
    return port


@pytest.fixture(scope="session")
def apicurio(servers):
    """The URL of a real registry, for Confluent's clients."""
    port, directory = free_port(), servers.directory / "apicurio"
    directory.mkdir()
    subprocess.run(["tar", "xzf", classpath("Apicurio"), "-C", directory], check=True)
    servers.start("java", *CHEAP_JVM, "-Dquarkus.http.host=127.0.0.1", f"-Dquarkus.http.port={port}", "-Dquarkus.log.level=WARN",
                  "-jar", next(directory.glob("*-runner.jar")), port=port)
    url = f"http://127.0.0.1:{port}/apis/ccompat/v6"
    eventually(lambda: urlopen(f"{url}/subjects"))
    return url


@pytest.fixture(scope="session")
def released_binary():
    """The program of the commit in tests/release."""
    script = '. ../../examples/cluster.sh && . ../lib/tools.sh && . ./install.sh && install_released_tables'
    return os.environ.get("TABLES_RELEASE_BINARY") or subprocess.check_output(["bash", "-c", script], cwd=HERE, text=True).strip()


@pytest.fixture
def registry(topic):
    with Registry() as registry:
        topic.format = ["--format", "registry", "--registry", registry.url]
        yield registry
        registry.shutdown()


@pytest.fixture
def place():
    """Tests replace it with a parameter: dir, s3, minio or rest."""
    return "dir"


@pytest.fixture
def lake(place, request, servers):
    if place == "dir":
        yield Lake(place, servers.directory / "lake")
        return
    port = request.getfixturevalue(f"{place}_port")
    with Proxy(port) as proxy:
        yield Lake("rest" if place == "rest" else "s3", f"http://127.0.0.1:{port}", proxy)
        proxy.shutdown()


@pytest.fixture
def topic(broker, lake, processes):
    return Topic(broker, lake, processes)


@pytest.fixture(scope="session")
def spark(servers, rest_port):
    opens = [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in ("java.lang.invoke", "java.nio", "sun.nio.ch", "sun.util.calendar")]
    unsafe = "--sun-misc-unsafe-memory-access=allow"  # for the Netty of Arrow
    process = servers.start(*java("SparkSql", "-Dfile.encoding=UTF-8", unsafe, *opens), servers.directory / "lake", f"http://127.0.0.1:{rest_port}",
                            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=os.environ | {"SPARK_LOCAL_IP": "127.0.0.1"})

    def sql(statement):
        print(statement.replace("\n", " "), file=process.stdin, flush=True)
        line = process.stdout.readline()
        assert line.startswith("["), line or process.log()
        return [tuple(row.values()) for row in json.loads(line)]

    return sql


@pytest.fixture(scope="session")
def duck(duckdb):
    return lambda statement: duckdb.execute(statement).fetchall()


@pytest.fixture(scope="session")
def duckdb(servers):
    import duckdb

    connection = duckdb.connect(config={"extension_directory": str(servers.directory / "duckdb"), "autoinstall_known_extensions": False})
    for name in ("avro", "iceberg"):
        connection.install_extension(str(next(resources.files(f"duckdb_extension_{name}").rglob("*.duckdb_extension"))))
        connection.load_extension(name)
    return connection
