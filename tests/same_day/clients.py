"""Drives the producers of a client library, which run in one process.

That process has the bootstrap servers as its argument. For each line `CLIENT_ID TOPIC ID PADDING` of its input, the producer with
that client id sends the id, followed by PADDING spaces. It prints `ID ok` or `ID ERROR` when the library reports the result.

A send is timed before it begins, and an acknowledgement after it has arrived. So delays can hide an old attempt, but cannot invent one.
"""

import itertools
import os
import subprocess
import sys
import threading
from pathlib import Path
from time import monotonic

from cluster import ZONES, spawn
from counts import Record

HERE = Path(__file__).resolve().parent
BUILD = Path(os.environ["STOCK_BUILD"])
JAVA_OPTIONS = "-Djava.net.preferIPv4Stack=true -XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
COMMANDS = {
    "Java": ["java", *JAVA_OPTIONS.split(), "-Xmx256m", "-cp", (BUILD / "kafka-tools.classpath").read_text(), f"{HERE}/Producers.java"],
    "librdkafka": [sys.executable, f"{HERE}/producers.py"],
    "Sarama": [f"{os.environ['TEST_DIR']}/sarama"],
    "KafkaJS": ["env", f"NODE_PATH={BUILD}/kafkajs/node_modules", "node", f"{HERE}/producers.js"],
}
RECORDS_PER_SECOND = 10
PADDING_BYTES = 100


class Client:
    """In each zone, one producer waits for each result and one does not. Each writes to the topics in turn, and repeats nothing."""

    def __init__(self, name: str, bootstrap: str, topics: list[str], log: Path) -> None:
        self.name = name
        self.topics = topics
        self.records: list[Record] = []
        self.pipelined_padding = PADDING_BYTES
        self.stopping = threading.Event()
        self.changed = threading.Condition()
        with log.open("w") as file:
            self.process = subprocess.Popen([*COMMANDS[name], bootstrap], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=file, text=True)
        spawn(self.read_results)
        for zone, waits in itertools.product(ZONES, (True, False)):
            spawn(self.produce, f"{name}-{'waiting' if waits else 'pipelined'},zone={zone}", waits)

    def produce(self, client_id: str, waits: bool) -> None:
        for turn, topic in enumerate(itertools.cycle(self.topics)):
            with self.changed:
                record = Record(client_id, topic, monotonic())
                padding = PADDING_BYTES if waits else self.pipelined_padding
                print(client_id, topic, f"{self.name}:{len(self.records)}", padding, file=self.process.stdin, flush=True)
                self.records.append(record)
                # All producers wait for their first record in each topic, so that none starts with a backlog.
                while (waits or turn < len(self.topics)) and record.is_pending():
                    self.changed.wait()
            if self.stopping.wait(record.sent + 1 / RECORDS_PER_SECOND - monotonic()):
                return

    def read_results(self) -> None:
        for line in self.process.stdout or ():
            number, result = line.removeprefix(f"{self.name}:").strip().split(" ", 1)
            with self.changed:
                if result == "ok":
                    self.records[int(number)].acknowledged = monotonic()
                else:
                    self.records[int(number)].error = result
                self.changed.notify_all()

    def works_since(self, time: float) -> bool:
        """Whether each producer has an acknowledgement in each topic for a record that it has sent after `time`."""
        assert self.process.poll() is None, f"{self.name} has exited"
        working = {(record.producer, record.topic) for record in self.records if time < record.sent < record.acknowledged < monotonic()}
        return len(working) == 2 * len(ZONES) * len(self.topics)

    def has_all_results(self) -> bool:
        return not any(record.is_pending() for record in self.records)
