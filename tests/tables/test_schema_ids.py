"""The topic config milepost.value.schema.ids."""

import gzip
import random
import subprocess

import pytest
from harness import Broker
from kafka_client import record
from servers import eventually

CONFIG = "milepost.value.schema.ids"
INVALID_RECORD = 87
GOOD = [b"\0\0\0\0\x11", b"\0\0\0\0\x15" + 20_000 * b"x", None]
BAD = [b"", b"\0\0\0\0", b"\0\0\0\0\x12", b"\1\0\0\0\x11"]


def records(values):
    return b"".join(record(delta, value) for delta, value in enumerate(values))


def test_only_a_topic_with_ids_decompresses_and_refuses_batches(topic):
    assert topic.write_batch(b"this is not gzip", 1, codec=1) == (0, [])
    with pytest.raises(subprocess.CalledProcessError):
        topic.broker.command("topics", "alter", topic.name, "--config", f"{CONFIG}=orders-value")
    topic.broker.command("topics", "alter", topic.name, "--config", f"{CONFIG}=21, 17")
    assert topic.write_batch(b"this is not gzip", 1, codec=1)[0] != 0
    for codec, compress in enumerate([bytes, gzip.compress]):
        assert topic.write_batch(compress(records(GOOD)), 3, codec) == (0, [])
        assert topic.write_batch(compress(records(GOOD + BAD)), 7, codec) == (INVALID_RECORD, [3, 4, 5, 6])
        assert topic.write_batch(compress(records(GOOD + BAD)), 3, codec)[0] == INVALID_RECORD
        assert topic.write_batch(compress(records(50 * BAD)), 200, codec) == (INVALID_RECORD, list(range(100)))
    rng = random.Random(1)
    for _ in range(200):
        damaged = bytearray(records(BAD))
        damaged[rng.randrange(len(damaged))] = rng.randrange(256)
        assert topic.write_batch(gzip.compress(damaged), 4, codec=1)[0] != 0


def test_a_mirror_is_not_checked(topic, processes, tmp_path):
    (tmp_path / "sources").mkdir()
    (tmp_path / "sources/old.properties").write_text(f"bootstrap.servers={topic.broker.address}\n")
    copy = Broker(processes, "--mirror-sources-dir", "sources")
    copy.command("mirror", "create", "old", "--topics", topic.name)
    eventually(lambda: copy.command("topics", "alter", topic.name, "--config", f"{CONFIG}=17"))
    topic.write(b"without an id")
    eventually(lambda: b"without an id" in copy.command("read", topic.name))
    assert CONFIG.encode() in copy.command("topics", "describe", topic.name)
