"""The cases of migration.sh. Usage: migration.py PAGE

The topic `orders` has a deleted beginning and an aborted transaction. The group `billing` always moves with a lag.
"""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

from clusters import (
    PROGRAM,
    SECONDS_MAX,
    SOURCES,
    check,
    compare,
    describe,
    kafka,
    milepost,
    mirror,
    numbered,
    run,
    same,
    send,
    transact,
    wait_for,
)

PAGE = Path(sys.argv[1]).read_text().replace("kafka-1:9092", kafka.bootstrap).replace("milepost-1:9092", milepost.bootstrap)
PARTITIONS = 3
untyped = re.findall(r"^```sh\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
exports = "".join(re.findall(r"^export .*\n", PAGE, re.MULTILINE))
received = []


def type_block(words):
    """Runs the block of the page that has these words, in the directory of the sources. Returns its output."""
    [block] = [block for block in untyped if words in block]
    untyped.remove(block)
    environment = {**os.environ, "PATH": f"{Path(PROGRAM).parent}:{os.environ['PATH']}"}
    done = subprocess.run(["bash", "-ec", exports + block], cwd=SOURCES, env=environment, capture_output=True, text=True,
                          timeout=SECONDS_MAX, check=False)
    print(block + done.stdout + done.stderr)
    same(done.returncode, 0, "the exit code")
    return done.stdout


def bill(cluster, records):
    consumer = cluster.consumer("billing", isolation_level="read_committed")
    consumer.subscribe(["orders"])
    for _ in range(records):
        message = consumer.poll(SECONDS_MAX)
        check(message is not None and not message.error(), f"billing receives {message and message.error()}")
        received.append((message.partition(), message.offset(), message.key()))
    consumer.commit(asynchronous=False)
    consumer.close()


def order(cluster, numbers):
    send(cluster.producer(compression_type="lz4"), "orders", numbered(numbers, PARTITIONS))


def applications_run_in_kafka():
    kafka.wait_ready()
    kafka.create("orders", PARTITIONS)
    kafka.create("customers")
    order(kafka, range(3000))
    shop = kafka.producer(transactional_id="shop")
    transact(shop, "orders", numbered(range(3000, 3300), PARTITIONS), commit=False)
    transact(shop, "orders", numbered(range(3300, 3600), PARTITIONS))
    kafka.delete_records("orders", [100] * PARTITIONS)
    kafka.commit("billing", "orders", [100] * PARTITIONS)
    bill(kafka, 1000)


def the_topic_is_copied():
    [properties] = re.findall(r"^```properties\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
    (SOURCES / "old.properties").write_text(properties)
    type_block("mirror create")
    order(kafka, range(3600, 3900))
    wait_for("orders", lambda topic: topic["state"] == "mirroring")
    same(list(describe()["topics"]), ["orders"], "the copied topics")
    type_block("mirror verify")
    compare("orders")


def the_consumers_move():
    wait_for("orders", lambda topic: topic["groups"] == {"billing": "equal"})
    bill(milepost, 1000)
    wait_for("orders", lambda topic: topic["groups"] == {"billing": "local"})


def the_producers_move():
    order(kafka, range(3900, 4200))
    check("orders is writable" in type_block("mirror promote"), "the topic is not writable")
    order(milepost, range(4200, 5100))
    bill(milepost, 2000)


def the_applications_return():
    type_block("mirror copy-back")
    records = kafka.read("orders")
    same(records, milepost.read("orders"), "the records")
    bill(kafka, 500)
    same(sorted(received), [record[:3] for record in records], "the records of billing")
    return f"{len(records)} records"


def the_topic_stays_without_the_mirror():
    type_block("mirror delete")
    same([report for report in json.loads(mirror("describe", "--json"))["mirrors"] if report["options"]], [], "the mirrors")
    same(milepost.read("orders"), kafka.read("orders"), "the records")


def all_commands_have_run():
    same(untyped, [], "the other blocks of the page")


run(
    applications_run_in_kafka,
    the_topic_is_copied,
    the_consumers_move,
    the_producers_move,
    the_applications_return,
    the_topic_stays_without_the_mirror,
    all_commands_have_run,
)
