"""The recorder of tests/clients/rdkafka, whose clients move from cluster to cluster."""

import os
import signal
import subprocess

from clusters import TEST_DIR, check, eventually, join, output, spawn

PROGRAM, FILE = os.environ["HISTORY"], TEST_DIR / "history.jsonl"
# Six of --topics-max, and two of the default producers.
TOPICS = 8


class Recorder:
    def __init__(self, *clusters):
        bootstraps = "/".join(cluster.bootstrap for cluster in clusters)
        FILE.touch()
        self.stops = 0
        self.process = spawn("history", PROGRAM, "run", "--bootstrap", bootstraps, "--history", FILE, "--partitions", 2,
                             "--records-per-second", 40, "--transactions", 3, "--topics-max", 6, "--list-pause-ms", 200)
        self.wait_for_load()

    def wait_for_load(self):
        """Until clients have written, read, copied and committed again."""
        start = FILE.stat().st_size

        def attempt():
            assert self.process.poll() is None, output(self.process, "err")
            recorded = FILE.read_bytes()[start:]
            for text in (b'"status":{"at"', b'"runs":[[', b'"copy_of"', b'"end":"committed"'):
                check(recorded.count(text) >= 30, f"the history lacks {text}")

        eventually(attempt, 2)

    def stop(self):
        self.stops += 1
        self.process.send_signal(signal.SIGUSR1)
        eventually(lambda: check(output(self.process).count("stopped") == self.stops, "the clients do not stop"))

    def move(self):
        self.process.send_signal(signal.SIGUSR1)
        self.wait_for_load()

    def check(self):
        self.process.terminate()
        join(self.process)
        done = subprocess.run([PROGRAM, "check", "--history", FILE], capture_output=True, text=True, check=False)
        check(done.returncode == 0, done.stdout + done.stderr)
        return "; ".join(done.stdout.splitlines()[:3])
