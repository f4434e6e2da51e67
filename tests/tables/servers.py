"""The processes of a test, all on loopback."""

import http.client
import itertools
import os
import socket
import subprocess
import threading
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from waiting import wait_until

HERE = Path(__file__).parent
BIN = Path(os.environ["CLUSTER_BIN"])
TOOLS = Path(os.environ["TOOLS_DIR"])
TABLES = os.environ["TABLES_BINARY"]
KEY, SECRET = "milepost", "milepost-secret"
SECONDS_MAX = 180
# Below the ports of outgoing connections, which could take one before its server listens.
PORTS = iter(range(28000, 32768))
CHEAP_JVM = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
os.environ.update(AWS_ACCESS_KEY_ID=KEY, AWS_SECRET_ACCESS_KEY=SECRET, AWS_REGION="us-east-1", AWS_EC2_METADATA_DISABLED="true")


def eventually(probe, what="the condition"):
    return wait_until(probe, what, SECONDS_MAX, pause=0.1, retry_on=(OSError, subprocess.CalledProcessError))


def free_port():
    for port in PORTS:
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    raise RuntimeError("no port is free")


class Processes(ExitStack):
    def __init__(self, directory):
        super().__init__()
        self.directory = directory
        self.numbers = itertools.count()

    def start(self, *command, port=None, **options):
        """The process has the attribute `log`."""
        path = self.directory / f"{Path(command[0]).name}-{next(self.numbers)}.log"
        with path.open("w") as log:
            process = subprocess.Popen(list(map(str, command)), **{"stdout": log, "stderr": log, "cwd": self.directory} | options)
        self.callback(process.wait)
        self.callback(process.kill)
        process.log = path.read_text
        if port:
            eventually(lambda: process.poll() is not None or not socket.create_connection(("127.0.0.1", port)).close())
            assert process.poll() is None, process.log()
        return process


def classpath(profile):
    path, pom = TOOLS / f"tables-{profile}.classpath", HERE / "pom.xml"
    if not path.exists() or path.stat().st_mtime < pom.stat().st_mtime:
        path.unlink(missing_ok=True)
        subprocess.run(["mvn", "-q", "-B", "-f", pom, "-P", profile, "dependency:build-classpath", f"-Dmdep.outputFile={path}"], check=True)
    return path.read_text()


def java(program, *options):
    return ["java", *CHEAP_JVM, *options, "-cp", classpath(program), HERE / f"{program}.java"]


def store_program(server, program):
    script = '. ../lib/tools.sh && . ../stores/launch.sh && install_server "$0" && echo "$SERVER_BIN"'
    return Path(subprocess.check_output(["bash", "-c", script, server], cwd=HERE, text=True).strip(), program)


def signed_request(url, *options):
    curl = ["curl", "-fsS", "--aws-sigv4", "aws:amz:us-east-1:s3", "-u", f"{KEY}:{SECRET}"]
    return subprocess.run([*curl, *options, url], check=True, capture_output=True)


@dataclass
class Request:
    method: str
    path: str
    headers: dict
    body: bytes

    def is_commit(self):
        return self.method == "PUT" and self.path.endswith(".metadata.json") or self.method == "POST" and "/tables/" in self.path


class Handler(BaseHTTPRequestHandler):
    def respond(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        response = self.server.handle(Request(self.command, self.path, {k.lower(): v for k, v in self.headers.items()}, body))
        if response is None:
            return
        status, headers, body = response
        with suppress(ConnectionError):
            self.send_response_only(status)
            for name, value in headers.items():
                if name.lower() not in ("transfer-encoding", "connection"):
                    self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

    do_GET = do_PUT = do_POST = do_HEAD = do_DELETE = respond


class Proxy(ThreadingHTTPServer):
    """`handle` takes a request, and returns (status, headers, body), or None to close the connection."""

    request_queue_size = 64

    def __init__(self, target_port=None):
        super().__init__(("127.0.0.1", 0), Handler)
        self.target_port = target_port
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.handle = self.forward
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def forward(self, request):
        connection = http.client.HTTPConnection("127.0.0.1", self.target_port)
        connection.request(request.method, request.path, request.body or None, request.headers)
        response = connection.getresponse()
        return response.status, dict(response.headers), response.read()

    def intercept(self, matches, handle):
        """Of the first matching request. Returns an event that is set when it arrives."""
        arrived = threading.Event()

        def once(request):
            if arrived.is_set() or not matches(request):
                return self.forward(request)
            arrived.set()
            return handle(request)

        self.handle = once
        return arrived
