"""The cases of process.sh.

usage: process.py MILEPOST S3_URL
"""

import json
import os
import socket
import sys
import tempfile
import threading
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from broker_process import BrokerProcess

MILEPOST, S3_URL = sys.argv[1:]
# Ends cases that would hang.
TIMEOUT_SECONDS = 60


class InstanceMetadata(BaseHTTPRequestHandler):
    """The instance metadata service (version 2) of a machine with a role."""

    credentials = {
        "Code": "Success",
        "AccessKeyId": os.environ["AWS_ACCESS_KEY_ID"],
        "SecretAccessKey": os.environ["AWS_SECRET_ACCESS_KEY"],
        "Token": "session",
        "Expiration": "2100-01-01T00:00:00Z",
    }
    bodies = {
        "/latest/api/token": "token",
        "/latest/meta-data/placement/region": "us-east-1",
        "/latest/meta-data/iam/security-credentials/": "role",
        "/latest/meta-data/iam/security-credentials/role": json.dumps(credentials),
    }

    def do_GET(self):
        self.send_response(200 if self.path in self.bodies else 404)
        self.send_header("x-aws-ec2-metadata-token-ttl-seconds", "21600")
        self.end_headers()
        self.wfile.write(self.bodies.get(self.path, "").encode())

    do_PUT = do_GET

    def log_message(self, *_):
        pass


class Environment(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.dir = directory.name

    def start(self, *flags, **variables):
        listen = ["--listen=127.0.0.1:0", "--internal-listen=127.0.0.1:0"]
        flags = ["--broker-id=7", f"--data-dir={self.dir}/data", *listen, *flags]
        return self.enterContext(BrokerProcess(MILEPOST, flags, f"{self.dir}/log", env=variables))

    def start_and_stop(self, *flags, notify_socket=None, stop_at="READY=1", exit_code=0, **variables):
        """Acts as systemd: stops the broker at `stop_at`. Returns the notifications and the lines of the log."""
        notify_socket = notify_socket or f"{tempfile.mkdtemp(dir=self.dir)}/notify"
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
            systemd.bind(notify_socket.replace("@", "\0"))
            systemd.settimeout(TIMEOUT_SECONDS)
            broker = self.start(*flags, NOTIFY_SOCKET=notify_socket, **variables)
            messages = []
            while not messages or "STOPPING=1" not in messages[-1]:
                try:
                    messages.append(systemd.recv(4096).decode())
                except TimeoutError:
                    self.fail(f"{messages}\n{broker.log()}")
                if stop_at in messages[-1]:
                    broker.terminate()
        self.assertEqual(broker.wait(TIMEOUT_SECONDS), exit_code, broker.log())
        return messages, broker.log().splitlines()

    def test_systemd_gets_the_status_then_ready_then_stopping(self):
        messages, _ = self.start_and_stop()
        self.assertTrue(messages[0].startswith("STATUS=joining: "), messages)
        self.assertEqual(messages[-2:], ["READY=1\nSTATUS=ready\n", "STOPPING=1\nSTATUS=stopping\n"])

    def stop_during_start(self, exit_code):
        with socket.create_server(("127.0.0.1", 0)) as silent:
            return self.start_and_stop(
                f"--store=s3://bucket/prefix?endpoint=http://127.0.0.1:{silent.getsockname()[1]}&region=us-east-1",
                stop_at="waiting for the object store",
                exit_code=exit_code,
                AWS_ACCESS_KEY_ID="key",
                AWS_SECRET_ACCESS_KEY="secret",
            )

    def test_a_stop_during_the_start_is_reported(self):
        _, log = self.stop_during_start(exit_code=0)
        self.assertIn("stopping before the start has ended", "\n".join(log))

    def test_a_stop_during_the_start_fails_while_the_journal_has_a_segment(self):
        key = bytes.fromhex((Path(__file__).parent / "../golden/journal/key.hex").read_text()).decode()
        segment = Path(self.dir, "data/journal", key.replace("/", "+"))
        segment.parent.mkdir(parents=True)
        segment.write_bytes(b"records")
        _, log = self.stop_during_start(exit_code=1)
        self.assertIn("may have records that the bucket lacks", "\n".join(log))
        segment.rename(f"{segment}.longer")
        self.stop_during_start(exit_code=0)

    def test_the_socket_of_systemd_can_be_abstract(self):
        self.start_and_stop(notify_socket=f"@milepost-{os.getpid()}")

    def test_every_line_names_the_broker_once_and_libraries_are_silent(self):
        _, log = self.start_and_stop(f"--cache-disk-dir={self.dir}/cache", "--cache-disk-bytes=256MiB")
        for line in log:
            self.assertRegex(line, r"^\S+ +INFO milepost\S*: .* broker=7$")
            self.assertEqual(line.count(" broker="), 1, line)
        self.assertTrue(any("became leader shard=0 " in line for line in log), log)

    def test_every_json_line_names_the_broker(self):
        _, log = self.start_and_stop("--log-format=json")
        self.assertEqual({json.loads(line)["broker"] for line in log}, {7})

    def test_service_links_are_ignored_and_other_unknown_variables_are_logged(self):
        _, log = self.start_and_stop(
            MILEPOST_SERVICE_HOST="10.0.0.1",
            MILEPOST_SERVICE_PORT="9092",
            MILEPOST_PORT="tcp://10.0.0.1:9092",
            MILEPOST_AZ1_PORT_9092_TCP_PROTO="tcp",
            MILEPOST_SEED="broker-1:9192",
        )
        [warning] = [line for line in log if " WARN " in line]
        self.assertIn("MILEPOST_SEED", warning)

    def test_the_cause_of_a_failed_start_is_printed_once(self):
        for flag, cause in [
            ("--store=s3://bucket/prefix", "no region"),
            ("--config=/missing.toml", "No such file"),
            ("--metrics-listen=" + S3_URL.removeprefix("http://"), "Address already in use"),
        ]:
            broker = self.start(flag, AWS_EC2_METADATA_DISABLED="true")
            self.assertEqual((broker.wait(TIMEOUT_SECONDS), broker.log().count(cause)), (1, 1), broker.log())

    def test_region_and_credentials_come_from_the_instance_metadata(self):
        service = ThreadingHTTPServer(("127.0.0.1", 0), InstanceMetadata)
        self.addCleanup(service.server_close)
        threading.Thread(target=service.serve_forever).start()
        self.addCleanup(service.shutdown)
        self.start_and_stop(
            "--store=s3://milepost/instance",
            AWS_ENDPOINT_URL=S3_URL,
            AWS_EC2_METADATA_SERVICE_ENDPOINT=f"http://127.0.0.1:{service.server_port}",
        )


unittest.main(argv=sys.argv[:1])
