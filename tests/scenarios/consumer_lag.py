"""The clients and checks of consumer_lag.sh.

usage: consumer_lag.py CHECK BOOTSTRAP S3_URL METRICS_ADDRESS…
"""

import json
import os
import re
import subprocess
import sys
import time
from urllib.request import urlopen

from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from soak_samples import Store
from waiting import wait_until

CHECK, BOOTSTRAP, S3_URL, *METRICS = sys.argv[1:]
CONFIG = {"bootstrap.servers": BOOTSTRAP, "log_level": 2}
ERROR_MAX_SECONDS = 1.0
# promtool reserves the suffix _sum, which these names of kafka_exporter have.
ACCEPTED_PROBLEMS = {"kafka_consumergroup_current_offset_sum", "kafka_consumergroup_lag_sum"}


def expect(found, expected, what):
    if found != expected:
        sys.exit(f"{what}:\n  found    {found}\n  expected {expected}")


def run_milepost(*arguments):
    command = [os.environ["MILEPOST"], *arguments, "--bootstrap", BOOTSTRAP, "--json"]
    return subprocess.run(command, capture_output=True, text=True, timeout=120)


def milepost(*arguments):
    result = run_milepost(*arguments)
    expect(result.returncode, 0, f"exit code of {arguments}: {result.stderr}")
    return json.loads(result.stdout)


def kafka_tool(name, *arguments):
    java = ["java", "-Xmx256m", "-XX:TieredStopAtLevel=1", "-Dlog4j2.level=OFF", "-cp", os.environ["KAFKA_CLASSES"]]
    command = [*java, f"org.apache.kafka.tools.{name}", "--bootstrap-server", BOOTSTRAP, *arguments]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=180, check=True).stdout


def kafka_table(output):
    """The rows of all tables in the output of a tool, by the names of the columns."""
    rows, header = [], []
    for fields in (line.split() for line in output.splitlines()):
        if fields[:2] == ["GROUP", "TOPIC"]:
            header = fields
        elif header and len(fields) == len(header) and fields[2].isdigit():
            rows.append({name: None if value == "-" else value for name, value in zip(header, fields)})
    return rows


def scrape(address, path="/metrics/cluster"):
    return urlopen(f"http://{address}{path}", timeout=60).read().decode()


def samples(text, name):
    """Values by the values of the labels."""
    lines = re.findall(rf"^{name}(?:\{{(.*)\}})? (\S+)$", text, re.M)
    return {tuple(re.findall(r'="((?:[^"\\]|\\.)*)"', labels)): float(value) for labels, value in lines}


def partitions_of(group):
    return {(topic["topic"], p["partition"]): p for topic in group["topics"] for p in topic["partitions"]}


def listed_groups():
    return {group["group"]: group for group in milepost("groups", "list")["groups"]}


def commit(offsets_by_group):
    admin = AdminClient(CONFIG)
    for group, offsets in offsets_by_group.items():
        request = ConsumerGroupTopicPartitions(group, [TopicPartition(*offset) for offset in offsets])
        result = admin.alter_consumer_group_offsets([request])[group].result(60)
        expect([p.error for p in result.topic_partitions if p.error], [], f"errors of the commit of {group}")


def write(producer, topic, counts):
    for partition, count in enumerate(counts):
        for _ in range(count):
            producer.produce(topic, b"value", partition=partition)
    expect(producer.flush(60), 0, "records that were not written")


def join(group, protocol, zone):
    """A member that reads nothing."""
    settings = {"group.id": group, "group.protocol": protocol, "client.id": f"{group}-{zone},zone={zone}"}
    consumer = Consumer(CONFIG | settings | {"enable.auto.commit": False})
    consumer.subscribe(["plain", "transactional"])
    return consumer


def write_transactions():
    """Each partition has 10 committed records, a marker, 5 aborted ones and a marker. Partition 0 has 3 more, which stay
    in an open transaction."""
    producer = Producer(CONFIG | {"transactional.id": "writer", "transaction.timeout.ms": 600_000})
    producer.init_transactions(60)
    for counts, end in ([10, 10], producer.commit_transaction), ([5, 5], producer.abort_transaction), ([3], None):
        producer.begin_transaction()
        write(producer, "transactional", counts)
        if end:
            end(60)
    return producer


def records():
    milepost("topics", "create", "plain", "--partitions", "4")
    milepost("topics", "create", "transactional", "--partitions", "2")
    write(Producer(CONFIG), "plain", [100, 200, 300, 0])
    open_transaction = write_transactions()
    admin = AdminClient(CONFIG)
    [deleted.result(60) for deleted in admin.delete_records([TopicPartition("plain", 2, 150)]).values()]
    # Behind, at the end, below the log start, without an offset; before aborted records, before the last marker.
    offsets = [("plain", 0, 30), ("plain", 1, 200), ("plain", 2, 50), ("transactional", 0, 11), ("transactional", 1, 16)]
    commit({"classic": offsets, "consumer": offsets, "idle": [("plain", 0, 7), ("plain", 1, 500)]})
    members = [join(protocol, protocol, zone) for protocol in ("classic", "consumer") for zone in ("az1", "az2")]

    def are_stable():
        [member.poll(0.1) for member in members]
        states = [(group["state"], group["member_count"]) for id, group in listed_groups().items() if id != "idle"]
        return states == [("Stable", 2)] * 2 and sum(len(member.assignment()) for member in members) == 12

    wait_until(are_stable, "stable groups", 90, 0.2)
    number = lambda text: text and int(text)
    rows = kafka_table(kafka_tool("consumer.group.ConsumerGroupCommand", "--describe", "--all-groups"))
    expected = {
        (row["GROUP"], row["TOPIC"], int(row["PARTITION"])): (
            *(number(row[column]) for column in ("CURRENT-OFFSET", "LOG-END-OFFSET", "LAG")),
            row["CONSUMER-ID"],
        )
        for row in rows
    }
    expect(len(expected), 14, "rows of kafka-consumer-groups")
    groups = {id: milepost("groups", "describe", id) for id in ("classic", "consumer", "idle")}
    found = {}
    for id, group in groups.items():
        owners = {(t, p): m["member"] for m in group["members"] for t, ps in m["assignment"].items() for p in ps}
        for key, p in partitions_of(group).items():
            found[(id, *key)] = (p["committed_offset"], p["high_watermark"], p["lag"], owners.get(key))
    expect(found, expected, "groups describe against kafka-consumer-groups")
    expect([group["type"] for group in groups.values()], ["classic", "consumer", "classic"], "types")
    partitions = partitions_of(groups["consumer"])
    expect([key for key, p in partitions.items() if p["below_log_start"]], [("plain", 2)], "below the log start")
    at_marker = partitions["transactional", 1]
    expect((at_marker["lag"], at_marker["lag_seconds"]), (1, 0), "lag before the last marker")
    expect({id: group["lag"] for id, group in listed_groups().items()}, {"classic": 330, "consumer": 330, "idle": 93}, "sums")
    lags = {(g, str(p), t): lag for (g, t, p), (_, _, lag, _) in expected.items() if lag is not None}
    for address in METRICS:
        expect(samples(scrape(address), "kafka_consumergroup_lag"), lags, f"lag in the metrics of {address}")
    print(f"lag in records: {len(expected)} rows equal kafka-consumer-groups; {len(lags)} series equal on each broker")
    check_metrics()
    open_transaction.abort_transaction(60)
    [member.close() for member in members]
    check_share_group()


def check_metrics():
    commit({'quote"backslash\\newline\n': [("plain", 0, 1)]})
    text = scrape(METRICS[0])
    expect(samples(text, "kafka_brokers"), {(): 3}, "brokers")
    expect(samples(text, "kafka_consumergroup_members")["consumer",], 2, "members")
    expect(samples(text, "kafka_consumergroup_lag_sum")["classic", "plain"], 320, "sum of the lag")
    offsets = [samples(text, f"kafka_topic_partition_{end}_offset")["2", "plain"] for end in ("oldest", "current")]
    expect(offsets, [150, 300], "offsets of a partition")
    expect(set(samples(text, "kafka_topic_partition_in_sync_replica").values()), {3}, "replicas in sync")
    result = subprocess.run(["promtool", "check", "metrics"], input=text, capture_output=True, text=True)
    problems = {line.split()[0] for line in (result.stdout + result.stderr).splitlines()}
    expect(problems - ACCEPTED_PROBLEMS, set(), f"problems that promtool finds: {result.stderr}")
    print(f"promtool reports {sorted(problems)}")


def check_share_group():
    milepost("topics", "create", "jobs", "--partitions", "2")
    write(Producer(CONFIG), "jobs", [40, 60])
    reset = ["--group", "workers", "--topic", "jobs", "--reset-offsets", "--to-earliest", "--execute"]
    kafka_tool("consumer.group.ShareGroupCommand", *reset)
    rows = kafka_table(kafka_tool("consumer.group.ShareGroupCommand", "--describe", "--group", "workers"))
    expected = {("jobs", int(row["PARTITION"])): int(row["START-OFFSET"]) for row in rows}
    group = listed_groups()["workers"]
    expect({key: p["committed_offset"] for key, p in partitions_of(group).items()}, expected, "share group")
    expect((group["type"], group["lag"]), ("share", 100), "lag of the share group")
    print("share group: start offsets equal kafka-share-groups")


def write_timed(topic, phases):
    """Writes for each (seconds, records per second). Returns the timestamps by offset, in seconds."""
    producer, times = Producer(CONFIG | {"enable.idempotence": True}), {}
    delivered = lambda error, record: error or times.__setitem__(record.offset(), record.timestamp()[1] / 1000)
    producer.list_topics(topic, 60)
    for seconds, rate in phases:
        began = time.monotonic()
        for number in range(round(seconds * rate)):
            time.sleep(max(0, began + number / rate - time.monotonic()))
            producer.produce(topic, b"value", partition=0, on_delivery=delivered)
        time.sleep(max(0, began + seconds - time.monotonic()))
    producer.flush(60)
    expect(len(times), sum(round(seconds * rate) for seconds, rate in phases), "written records")
    return times


def age_errors(read_ages, times):
    """For each group, how far its age is outside of the true ages at the start and the end of the request."""
    began = time.time()
    ages = read_ages()
    ended = time.time()
    errors = [max(began - times[id] - ages[id], ages[id] - (ended - times[id]), 0) for id in times]
    return errors, ended - began


def ages_from_command():
    return {id: group["lag_seconds"] for id, group in listed_groups().items()}


def ages_from_metrics():
    return {group: age for (group, _), age in samples(scrape(METRICS[1]), "milepost_group_lag_seconds").items()}


def reads():
    """GET requests to the store, and reads of the caches, which would hide those."""
    caches = [samples(scrape(address, "/metrics"), "milepost_cache_reads_total") for address in METRICS]
    expect(all(caches), True, "brokers export the reads of their caches")
    return Store(S3_URL).requests()["get"], sum(sum(cache.values()) for cache in caches)


def seconds():
    milepost("topics", "create", "timed")
    milepost("topics", "create", "appended", "--config", "message.timestamp.type=LogAppendTime")
    milepost("topics", "create", "backfill")
    # A steady rate, a pause, a burst, and single records.
    timed = write_timed("timed", [(4, 200), (3, 0), (0.02, 20_000), (3, 0), (3, 1)])
    offsets = sorted({*range(0, 1200, 37), 799, 800, 1199, 1200, 1201, 1202})
    positions = {f"timed-{offset}": ("timed", offset, timed[offset]) for offset in offsets}
    producer, yesterday = Producer(CONFIG), time.time() - 86_400
    before = time.time()
    for topic in "appended", "backfill":
        producer.produce(topic, b"value", timestamp=int(yesterday * 1000))
    producer.flush(60)
    positions["backfill"] = ("backfill", 0, yesterday)
    commit({id: [(topic, 0, offset)] for id, (topic, offset, _) in positions.items()})
    commit({"appended": [("appended", 0, 0)], "current": [("timed", 0, len(timed))]})
    times = {id: timestamp for id, (_, _, timestamp) in positions.items()}
    reads_before = reads()
    for name, read_ages in ("groups list", ages_from_command), ("/metrics/cluster", ages_from_metrics):
        errors, duration = age_errors(read_ages, times)
        print(f"lag in seconds, {name}: {len(errors)} offsets, largest error {max(errors):.3f} s (request: {duration:.3f} s)")
        expect(max(errors) < ERROR_MAX_SECONDS, True, "the error is small")
    ages = ages_from_command()
    expect(ages["current"], 0, "age without lag")
    expect(0 < ages["appended"] <= time.time() - before, True, "LogAppendTime replaces the time of the producer")
    expect(reads(), reads_before, "GET requests and cache reads")
    print("0 GET requests, 0 cache reads")


def offsets_topic():
    consumer = Consumer(CONFIG | {"group.id": "monitor", "enable.auto.commit": False, "enable.partition.eof": True})
    consumer.assign([TopicPartition("__consumer_offsets", partition, 0) for partition in range(50)])
    wait_until(lambda: consumer.poll(1), "the end of a partition", 90, 0.2)
    consumer.consume(100, 2)
    consumer.close()


def one_broker_down():
    wait_until(lambda: run_milepost("groups", "list").returncode == 0, "a complete list", 90, 0.2)
    expect(listed_groups()["idle"]["lag"], 93, "lag")
    text = scrape(METRICS[0])
    expect(samples(text, "kafka_brokers"), {(): 2}, "brokers")
    expect(set(samples(text, "kafka_topic_partition_under_replicated_partition").values()), {1}, "under-replicated")


def no_quorum():
    wait_until(lambda: set(samples(scrape(METRICS[0]), "kafka_topic_partition_leader").values()) == {-1}, "no leader", 90, 0.2)
    wait_until(lambda: not samples(scrape(METRICS[0]), "milepost_topic_current_offset"), "no offsets", 90, 0.2)
    text = scrape(METRICS[0])
    expect(samples(text, "milepost_cluster_unavailable_shards")[()] > 0, True, "shards are unavailable")
    expect(samples(text, "kafka_consumergroup_lag_sum"), {}, "lag")
    result = run_milepost("groups", "list")
    expect((result.returncode, "incomplete" in result.stderr), (1, True), f"groups list: {result.stderr}")
    print("without a quorum: no lag is exported, and the command fails")


def compacted():
    milepost("topics", "create", "timed")
    milepost("topics", "create", "transactional", "--partitions", "2")
    write_transactions().abort_transaction(60)
    timed = write_timed("timed", [(40, 100)])
    times = {f"timed-{offset}": timed[offset] for offset in range(0, len(timed), 100)}
    commit({id: [("timed", 0, int(id.split("-")[1]))] for id in times} | {"marker": [("transactional", 1, 16)]})
    is_compacted = lambda topic: all(p["levels"][0] == 0 for p in milepost("topics", "describe", topic)["partitions"])
    wait_until(lambda: is_compacted("timed") and is_compacted("transactional"), "compaction", 180, 0.2)
    groups = listed_groups()
    expect({partitions_of(groups[id])["timed", 0]["interpolated"] for id in times}, {True}, "interpolated")
    expect((groups["marker"]["lag"], groups["marker"]["lag_seconds"]), (1, 0), "lag before a compacted marker")
    errors, duration = age_errors(ages_from_metrics, times)
    extents = milepost("topics", "describe", "timed")["pointers"]
    print(f"40 s of records in {extents} extents: largest error {max(errors):.3f} s (request: {duration:.3f} s)")
    expect(max(errors) < ERROR_MAX_SECONDS, True, "the error at a steady rate is small")


{check.__name__: check for check in (records, seconds, offsets_topic, one_broker_down, no_quorum, compacted)}[CHECK]()
