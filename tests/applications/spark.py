"""The cases of spark.sh."""

import json
import os

from application import PARTITIONS, Program, crash_brokers, create_topic, records_of
from clusters import TEST_DIR, check, milepost, run, same, transact

CHECKPOINT = TEST_DIR / "checkpoint"
# spark-submit would pass these.
OPENS = [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in ("java.lang.invoke", "java.nio", "sun.nio.ch")]
os.environ.update(SPARK_LOCAL_IP="127.0.0.1", SPARK_LOCAL_HOSTNAME="127.0.0.1")


def start():
    return Program("spark", *OPENS, "SparkDistinct", milepost.bootstrap, TEST_DIR)


def write(numbers):
    producer = milepost.producer(transactional_id="writer")
    transact(producer, "numbers", records_of(range(-100, 0)), commit=False)
    transact(producer, "numbers", records_of(numbers))


def check_results(count):
    """The last finished batch ends where the input ends, and the output has each number once."""
    batches = [int(file.name) for file in CHECKPOINT.glob("commits/[0-9]*")]
    check(batches, "no batch has finished")
    offsets = json.loads((CHECKPOINT / "offsets" / str(max(batches))).read_text().splitlines()[-1])["numbers"]
    same([offsets[str(index)] for index in range(PARTITIONS)], milepost.offsets("numbers"), "the offsets of the checkpoint")
    same(sorted(int(value) for _, _, _, value, *_ in milepost.read("distinct")), list(range(count)), "the results")
    return f"{count} results after {len(batches)} batches"


def run_query(backlog, later):
    write(backlog)
    query = start()
    query.eventually(lambda: check_results(backlog.stop))
    write(later)
    summary = query.eventually(lambda: check_results(later.stop))
    query.kill()
    return summary


def a_query_writes_each_committed_number_once():
    create_topic("numbers")
    create_topic("distinct")
    return run_query(range(3000), range(2000, 5000))


def it_continues_from_its_checkpoint_after_all_brokers_were_killed():
    crash_brokers()
    return run_query(range(4000, 8000), range(7000, 10_000))


run(a_query_writes_each_committed_number_once, it_continues_from_its_checkpoint_after_all_brokers_were_killed)
