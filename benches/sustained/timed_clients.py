"""Runs the clients of the table.

The value of a record starts with the time at which it was sent: Unix microseconds in 8 bytes, big-endian. When its time
is over, a producer drops its queue and prints a JSON array of samples, [sent, acknowledged] for each record or
transaction. The consumer is always Java's. Its samples are [sent, received].
"""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from cases import Case
from processes import ClientError, Jvm

Samples = list[list[int]]

SOURCES, BUILD = os.environ["STOCK_DIR"], os.environ["STOCK_BUILD"]
PYTHON = [f"{BUILD}/python/bin/python", f"{SOURCES}/python/timed.py"]
PRODUCERS = {
    "librdkafka": [*PYTHON, "confluent"],
    "kafka-python": [*PYTHON, "kafka-python"],
    "sarama": [f"{BUILD}/sarama", "timed"],
    "kafkajs": ["node", f"{SOURCES}/kafkajs/timed.js"],
}


@dataclass
class Topic:
    jvm: Jvm
    bootstrap: str
    name: str

    def java(self, command: str, *arguments: object) -> Samples:
        return list(self.jvm.call(command, self.bootstrap, self.name, *arguments))

    @contextmanager
    def created(self, partitions: int, config: str) -> Iterator[None]:
        self.java("create", partitions, config)
        try:
            yield
        finally:
            self.java("delete")

    def produce(self, case: Case, seconds: float) -> Samples:
        """The client id starts with the name of the topic."""
        arguments = [str(case.rate), str(seconds), *case.settings.split()]
        if case.client in ("java", "librdkafka"):
            arguments.append(f"client.id={self.name}{',zone=az1' if case.has_zone else ''}")
        if case.client == "java":
            return self.java("produce", *arguments)
        command = [*PRODUCERS[case.client], self.bootstrap, self.name, *arguments]
        try:
            return list(json.loads(subprocess.check_output(command, timeout=seconds + 120)))
        except subprocess.SubprocessError as error:
            raise ClientError(f"{case.client} failed") from error
