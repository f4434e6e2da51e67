"""Logins at a REST catalog. Iceberg's own has none, so the proxy checks them."""

import hashlib
import hmac
import json
import re
from urllib.parse import parse_qs

import pytest
from harness import Lake
from servers import (
    KEY,
    SECRET,
    Proxy,
    eventually,
    free_port,
    signed_request,
    store_program,
)

DENIED = 401, {}, b'{"error":{"message":"no such login"}}'


@pytest.fixture
def place():
    return "rest"


def config(topic, text):
    (topic.processes.directory / "catalog").write_text("\ufeff" + text.replace("\n", " \r\n"))
    return "--catalog-config", "catalog"


def test_tokens_are_sent_and_renewed(topic):
    proxy, tokens = topic.lake.proxy, ["fixed"]

    def handle(request):
        if request.path == "/v1/oauth/tokens" and parse_qs(request.body.decode())["client_secret"] == ["a:b&c"]:
            return 200, {}, json.dumps({"access_token": tokens[-1], "expires_in": 3600}).encode()
        if request.is_commit() and len(tokens) == 2:
            tokens.append("renewed")
        return proxy.forward(request) if request.headers.get("authorization") == f"Bearer {tokens[-1]}" else DENIED

    proxy.handle = handle
    topic.fails("no such login", *config(topic, "token=wrong\n"))
    topic.fails("no such login", *config(topic, "credential=id:wrong\n"))
    topic.once(*config(topic, "token=fixed\n"))
    tokens.append("expires at the commit")
    topic.add()
    assert "WARN" not in topic.once(*config(topic, "credential=id:a:b&c\n")) and tokens[-1] == "renewed"
    topic.check()


def test_requests_are_signed_and_have_the_prefix_of_the_catalog(topic):
    proxy = topic.lake.proxy

    def handle(request):
        scope, names, signature = re.search(r"/(\S+), SignedHeaders=(\S+), Signature=(\w+)", request.headers["authorization"]).groups()
        path, _, query = request.path.partition("?")
        headers = "".join(f"{name}:{request.headers[name]}\n" for name in names.split(";"))
        canonical = [request.method, path.replace("%", "%25"), query, headers, names, hashlib.sha256(request.body).hexdigest()]
        text = ["AWS4-HMAC-SHA256", request.headers["x-amz-date"], scope, hashlib.sha256("\n".join(canonical).encode()).hexdigest()]
        key = f"AWS4{SECRET}".encode()
        for part in [*scope.split("/"), "\n".join(text)]:
            key = hmac.digest(key, part.encode(), "sha256")
        if key.hex() != signature or "/eu-west-1/glue/" not in scope:
            return DENIED
        if request.path == "/v1/config?warehouse=arn%3Aa":
            return 200, {}, b'{"overrides":{"prefix":"catalogs/arn%3Aa"}}'
        request.path = "/v1" + request.path.removeprefix("/v1/catalogs/arn%3Aa")
        return proxy.forward(request)

    proxy.handle = handle
    topic.add()
    topic.once(*config(topic, "warehouse=arn:a\nrest.sigv4-enabled=true\nrest.signing-name=glue\nrest.signing-region=eu-west-1\n"))
    topic.check()


def test_files_are_written_with_the_credentials_of_the_catalog(topic, s3_port, monkeypatch):
    proxy = topic.lake.proxy
    keys = {"s3.endpoint": f"http://127.0.0.1:{s3_port}", "s3.access-key-id": KEY, "s3.secret-access-key": SECRET}

    def handle(request):
        status, _, body = proxy.forward(request)
        if "metadata" in (result := json.loads(body)):
            result["metadata"]["location"] = "s3://lake/vended"
            result["storage-credentials"] = [{"prefix": "s3://lake/vended/", "config": keys}, {"prefix": "s3", "config": {}}]
        return status, {}, json.dumps(result).encode()

    proxy.handle = handle
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    topic.add()
    topic.once(*config(topic, f"s3.endpoint={keys['s3.endpoint']}\n"))
    table = topic.table()
    table.io.properties.update(keys)
    assert table.scan().to_arrow()["n"].to_pylist() == [0, 1, 2]


def test_the_catalog_of_seaweedfs_is_refused(topic, processes, tmp_path):
    s3, catalog = free_port(), free_port()
    ports = [f"-{name}.port{kind}={free_port()}" for name in ("master", "volume", "filer") for kind in ("", ".grpc")]
    processes.start(store_program("seaweedfs", "weed"), "-logtostderr", "server", f"-dir={tmp_path}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1",
                    "-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-volume.max=32", "-s3", f"-s3.port={s3}",
                    f"-s3.port.grpc={free_port()}", f"-s3.port.iceberg={catalog}", *ports, port=catalog)
    eventually(lambda: signed_request(f"http://127.0.0.1:{s3}/", "-H", "X-Amz-Target: S3Tables.CreateTableBucket", "-d", '{"name":"warehouse"}',
                                      "-H", "content-type: application/x-amz-json-1.1",
                                      "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"))
    topic.lake = Lake("rest", None, Proxy(catalog))
    login = "rest.sigv4-enabled=true\nrest.signing-name=s3\nrest.signing-region=us-east-1\n"
    topic.fails("conflicting commits", *config(topic, f"{login}s3.endpoint=http://127.0.0.1:{s3}\n"))
