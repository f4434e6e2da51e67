"""The cases of before_levels.sh."""

import json
import subprocess

import clusters
from clusters import (
    PROGRAM,
    check,
    command,
    eventually,
    mirror,
    numbered,
    run,
    same,
    send,
    shell,
    transact,
    verify,
    wait_copied,
    wait_for,
)

old, new = clusters.kafka, clusters.milepost
TOPICS = {
    "orders": (3, {"retention.ms": "-1", "max.message.bytes": "2000000"}),
    "payments": (2, {"message.timestamp.type": "LogAppendTime"}),
    "customers": (1, {"cleanup.policy": "compact"}),
    "empty": (1, {}),
}


def in_old(*arguments):
    done = subprocess.run([PROGRAM, *arguments, "--bootstrap", old.bootstrap], capture_output=True, text=True, check=False)
    check(done.returncode == 0, f"{arguments} fails in the old cluster: {done.stderr}")
    return done.stdout


def the_old_cluster_is_filled():
    old.wait_ready()
    for topic, (partitions, configs) in TOPICS.items():
        old.create(topic, partitions, configs)
    for n, codec in enumerate(["none", "gzip", "snappy", "lz4", "zstd"]):
        send(old.producer(compression_type=codec), "orders", numbered(range(1000 * n, 1000 * n + 1000), 3))
    old.delete_records("orders", [100, 0, 7])
    producer = old.producer(transactional_id="payer")
    for n in range(9):
        transact(producer, "payments", numbered(range(10 * n, 10 * n + 10), 2), commit=n % 3 != 1)
    send(old.producer(), "customers", numbered(range(100)))
    old.commit("billing", "orders", [500, 0, 1666], "checkpoint 7")
    in_old("quotas", "set", "--client-id", "app", "producer_byte_rate=10MB")
    in_old("config", "set", "log.retention.ms=864000000")


def quotas_and_broker_configs_are_shown_and_set():
    check("producer_byte_rate" in in_old("quotas", "list"), "the quota is not shown")
    check("864000000" in in_old("config", "get"), "the config is not shown")
    command("quotas", "set", "--client-id", "app", "producer_byte_rate=10MB")
    command("config", "set", "log.retention.ms=864000000")
    quotas, configs = json.loads(in_old("quotas", "list", "--json")), json.loads(in_old("config", "get", "--json"))
    # Every new cluster has this config.
    configs["configs"].append({"name": "milepost.restore.window.ms", "read_only": False, "source": "cluster", "value": "86400000"})
    eventually(lambda: same(json.loads(command("quotas", "list", "--json")), quotas, "the quotas"))
    eventually(lambda: same(json.loads(command("config", "get", "--json")), configs, "the configs"))


def topics_are_copied_verified_and_promoted():
    mirror("create", "old", "--topics", ".*", "--groups", ".*")
    for topic in TOPICS:
        wait_for(topic, lambda report: report["state"] == "mirroring")
    # Later records have another leader epoch.
    shell("kafka_kill", old.metadata("orders")[1][0].leader)
    send(old.producer(), "orders", numbered(range(5000, 5300), 3))
    wait_copied(*TOPICS)
    verified = verify(".*")
    mirror("promote", "old", "--topics", ".*")
    mirror("delete", "old")
    return "; ".join(verified.splitlines())


def records_offsets_configs_and_groups_are_equal():
    count = 0
    for topic, (_, configs) in TOPICS.items():
        same(new.bounds(topic), old.bounds(topic), f"the offsets of {topic}")
        records = new.read(topic)
        same(records, old.read(topic), f"the records of {topic}")
        count += len(records)
        expected, found = old.configs(topic), new.configs(topic)
        for name in [*configs, "retention.ms"]:
            same(found[name], expected[name], f"{name} of {topic}")
    same(count, 5300 - 107 + 60 + 100, "the number of records")
    commits = [(commit.offset, commit.metadata) for commit in new.commits("billing", "orders")]
    same(commits, [(offset, "checkpoint 7") for offset in (500, 0, 1666)], "the offsets of the group")
    return f"{count} records"


def producers_continue_in_the_new_cluster():
    ends = new.offsets("payments")
    transact(new.producer(transactional_id="payer"), "payments", numbered(range(2), 2))
    eventually(lambda: same([record[1] for record in new.read("payments", ends)], ends, "the offsets of new records"))


run(
    the_old_cluster_is_filled,
    quotas_and_broker_configs_are_shown_and_set,
    topics_are_copied_verified_and_promoted,
    records_offsets_configs_and_groups_are_equal,
    producers_continue_in_the_new_cluster,
)
