"""The cases of cutover.sh."""

import random
import struct
import time
from itertools import count

from clients import CLIENTS, JAVA
from clusters import (
    SECONDS_MAX,
    SOURCES,
    TEST_DIR,
    check,
    command_line,
    compare,
    controller,
    describe,
    eventually,
    join,
    kafka,
    kill_controller,
    milepost,
    mirror,
    numbered,
    output,
    run,
    same,
    send,
    spawn,
    transact,
    verify,
    wait_for,
)
from confluent_kafka import TopicPartition

PARTITIONS, BULK_RECORDS = 3, 60_000
APPLICATION_TOPICS = ["count-data", "count-keys", "count-buckets"]
COPY_BACK = ["copy-back", "old", "--source-file", SOURCES / "old.properties", "--topics"]

kafka.wait_ready()
names, data_numbers, order_numbers = count(), count(), count()
# The partitions and offsets that each group has received, and the processes that run through several cases.
received, running = {}, {}


def groups(*kinds):
    return [f"{kind}-{client}-{protocol}" for kind in kinds for client in CLIENTS for protocol in CLIENTS[client][1]]


def start_members(cluster, records, *kinds):
    """The early groups move before the promotion, the late ones after it."""
    processes = []
    for client, (program, _) in CLIENTS.items():
        of_client = [group for group in groups(*kinds) if f"-{client}-" in group]
        for some in [[group] for group in of_client] if client == "franz" else [of_client]:
            processes.append(spawn(f"{client}-{next(names)}", *program, cluster.bootstrap, "orders", records, *some))
    return processes


def join_members(processes):
    for process in processes:
        for group, *position in map(str.split, join(process).splitlines()):
            if group in groups("early", "late"):
                received.setdefault(group, []).append(tuple(map(int, position)))


def check_groups(cluster, *kinds):
    expected = [record[:2] for record in cluster.read("orders")]
    for group in groups(*kinds):
        same(sorted(received[group], key=lambda position: position[0]), expected, f"the records of {group}")
        same(cluster.committed(group, "orders"), cluster.offsets("orders"), f"the commits of {group} in {cluster.name}")


def orders(records):
    return numbered([next(order_numbers) for _ in range(records)], PARTITIONS)


def write_data(cluster, records):
    numbers = [next(data_numbers) for _ in range(records)]
    data = [{"key": f"key-{n % 20}", "value": struct.pack(">q", n * 7919 % 1000003), "partition": n % 2} for n in numbers]
    send(cluster.producer(), "count-data", data)


def start_streams(cluster, state):
    process = spawn(f"streams-{next(names)}", *JAVA, "Count", cluster.bootstrap, "count", TEST_DIR / state,
                    "num.stream.threads=1", "num.standby.replicas=0", "transaction.timeout.ms=30000")
    eventually(lambda: check("REBALANCING -> RUNNING" in output(process), f"Streams does not run: {output(process)[-2000:]}"))
    return process


def close_streams(cluster, process):
    records = len(cluster.read("count-data"))
    for topic in APPLICATION_TOPICS[1:]:
        eventually(lambda topic=topic: check(len(cluster.read(topic)) >= records, f"{topic} lacks results"), 2)
    process.terminate()
    process.wait(SECONDS_MAX)
    check(" closed\n" in output(process), f"Streams was not closed: {output(process)[-2000:]}")


class OwnOffsets:
    """Reads `payments` like a job of Flink, which has the positions in its checkpoints."""

    def __init__(self):
        self.positions = [TopicPartition("payments", index, 0) for index in range(2)]
        self.records = []

    def read(self, cluster, records):
        consumer = cluster.consumer(isolation_level="read_committed")
        consumer.assign(self.positions)
        for _ in range(records):
            message = consumer.poll(SECONDS_MAX)
            check(message is not None and not message.error(), f"the consumer receives {message and message.error()}")
            index, offset = message.partition(), message.offset()
            self.records.append((index, offset, message.key()))
            self.positions[index] = TopicPartition("payments", index, offset + 1, leader_epoch=message.leader_epoch())
        consumer.close()


job = OwnOffsets()


def write_payments(cluster, first):
    """Commits 200 records, and aborts 100."""
    producer = cluster.producer(transactional_id="payments")
    for turn in range(6):
        transact(producer, "payments", numbered(range(first + 50 * turn, first + 50 * (turn + 1)), 2), turn % 3 != 1)


def applications_run_in_kafka():
    for topic, partitions in {"orders": PARTITIONS, "payments": 2, "bulk": 2, "late": 2}.items():
        kafka.create(topic, partitions)
    for topic in APPLICATION_TOPICS:
        kafka.create(topic, 2)
    # Far above the Raft terms of a new Milepost cluster.
    for _ in range(8):
        kafka.move_leaders("orders")
    kafka.move_leaders("payments")
    producer = kafka.producer()
    send(producer, "orders", orders(300))
    send(producer, "late", numbered(range(10), 2))
    write_payments(kafka, 0)
    for group in groups("early", "late"):
        kafka.commit(group, "orders", [0] * PARTITIONS)
    join_members(start_members(kafka, 200, "early", "late"))
    for group in groups("early", "late"):
        check(max(commit.leader_epoch or 0 for commit in kafka.commits(group, "orders")) >= 8, f"{group} commits no epoch")
    job.read(kafka, 120)
    kafka.move_leaders("orders")
    send(producer, "orders", orders(300))
    write_data(kafka, 500)
    running["streams"] = start_streams(kafka, "state")


def group_offsets_are_copied():
    kafka.commit("ahead", "orders", [1_000_000] * PARTITIONS, "its metadata")
    mirror("create", "old", "--topics", ".*", "--groups", ".*")
    wait_for("orders", lambda topic: all(topic["groups"].get(group) == "equal" for group in groups("early", "late")))
    for group in groups("early", "late"):
        same(milepost.committed(group, "orders"), kafka.committed(group, "orders"), f"the offsets of {group}")
    eventually(lambda: same([(commit.offset, commit.metadata) for commit in milepost.commits("ahead", "orders")],
                            [(end, "its metadata") for end in kafka.offsets("orders")], "an offset after the end"))


def streams_is_killed_and_restarted_in_kafka():
    before = kafka.offsets("count-keys")
    write_data(kafka, 1500)
    eventually(lambda: check(kafka.offsets("count-keys") != before, "Streams writes nothing"), 0.02)
    running["streams"].kill()
    running["streams"] = start_streams(kafka, "state")
    write_data(kafka, 500)


def consumers_move_before_the_promotion():
    # They have read 200 of 600 records. 300 more come from Kafka, and 300 after the promotion.
    running["early"] = start_members(milepost, 1000, "early")
    fresh, assigned = milepost.consumer("fresh", auto_offset_reset="latest", enable_partition_eof=True), set()
    fresh.subscribe(["orders"])
    while len(assigned) < PARTITIONS:
        message = fresh.poll(SECONDS_MAX)
        check(message is not None and message.error(), "a new group does not start at the end")
        assigned.add(message.partition())
    kafka.move_leaders("orders")
    send(kafka.producer(), "orders", orders(300))
    ends = kafka.offsets("orders")

    def poll_and_commit():
        fresh.consume(500, 0.5)
        fresh.commit(asynchronous=False)
        same(milepost.committed("fresh", "orders"), ends, "the commits of a new group")

    eventually(poll_and_commit)
    fresh.close()
    for group in groups("early"):
        eventually(lambda group=group: same(milepost.committed(group, "orders"), ends, f"the commits of {group}"))
    wait_for("orders", lambda topic: all(topic["groups"][group] == "local" for group in groups("early")))


def the_mirror_does_not_replace_a_local_commit():
    [group, *_] = groups("early")
    kafka.commit(group, "orders", [1] * PARTITIONS)
    kafka.commit("witness", "orders", [2] * PARTITIONS)
    eventually(lambda: same(milepost.committed("witness", "orders"), [2] * PARTITIONS, "the offsets of witness"))
    same(milepost.committed(group, "orders"), kafka.offsets("orders"), f"the offsets of {group}")


def wait_blocked(topic, reason):
    wait_for(topic, lambda topic: topic["state"] == "promoting" and any(reason in text for text in topic["waiting_for"]))


def the_promotion_waits_and_survives_kills_of_the_controller():
    write_payments(kafka, 1000)
    unfinished = kafka.producer(transactional_id="unfinished", transaction_timeout_ms=900_000)
    unfinished.begin_transaction()
    send(unfinished, "payments", numbered(range(2000, 2010), 2))
    wait_for("count-keys-changelog", lambda topic: topic["state"] == "mirroring")
    promotion = spawn("promote", *command_line("mirror", "promote", "old", "--topics", ".*"))
    wait_blocked("count-data", 'group "count" has members')
    wait_blocked("payments", "a transaction is open")
    restarted, errors = milepost.producer(message_timeout_ms=900_000), []
    for record in orders(150):
        restarted.produce("orders", on_delivery=lambda error, _: errors.append(error), **record)
    kill_controller(controller())
    wait_blocked("count-data", 'group "count" has members')
    close_streams(kafka, running["streams"])
    # Streams leaves these unread.
    write_data(kafka, 500)
    restarted.poll(0)
    same(errors, [], "results of Produce before the promotion")
    wait_for("count-data", lambda topic: not any("members" in text for text in topic["waiting_for"]))
    broker = controller()
    unfinished.commit_transaction(SECONDS_MAX)
    wait_blocked("payments", "must get no records")
    kill_controller(broker)
    # As soon as the decision is stored. The shards may have applied it too.
    broker = controller()
    eventually(lambda: check(describe()["topics"]["orders"]["state"] != "promoting", "there is no decision"), 0.02)
    kill_controller(broker)
    join(promotion)
    for name, topic in describe()["topics"].items():
        same((topic["state"], topic["end_offsets"]), ("promoted", kafka.offsets(name)), f"the state of {name}")
    restarted.flush(SECONDS_MAX)
    same(errors, [None] * 150, "results of Produce after the promotion")


def groups_continue_exactly_and_commit():
    send(milepost.producer(), "orders", orders(150))
    same(sorted(int(record[3]) for record in milepost.read("orders")), list(range(1200)), "the numbers in orders")
    join_members(running["early"] + start_members(milepost, 1000, "late"))
    check_groups(milepost, "early", "late")
    return f"{len(groups('early', 'late'))} groups"


def new_producers_have_other_ids_than_those_of_kafka():
    end = kafka.offsets("orders")[0]
    lowest = min(batch.producer for batch in milepost.batches("orders") if batch.offset >= end)
    check(lowest >= 1 << 36, f"a producer has the id {lowest}")


def a_consumer_with_its_own_offsets_continues_exactly():
    write_payments(milepost, 3000)
    job.read(milepost, 610 - 120)
    same(sorted(job.records), [record[:3] for record in milepost.read("payments")], "the records of the consumer")


def streams_counts_each_record_once():
    for state in ("state", "empty-state"):
        streams = start_streams(milepost, state)
        write_data(milepost, 500)
        close_streams(milepost, streams)
    return join(spawn("verify", *JAVA, "Verify", milepost.bootstrap, "count", "check")).strip().splitlines()[-1]


def a_late_write_is_reported_and_stops_copy_back():
    send(milepost.producer(), "late", numbered(range(100, 110), 2))
    send(kafka.producer(), "late", [{"value": "late"}] * 3, 1)
    wait_for("late", lambda topic: topic["late_writes"] == [{"partition": 1, "first_offset": 5, "end_offset": 8}])
    same([name for name, topic in describe()["topics"].items() if topic["late_writes"]], ["late"], "topics with late writes")
    check("late" in mirror(*COPY_BACK, "late", succeeds=False), "the error does not name the topic")
    same(kafka.offsets("late"), [5, 8], "the ends in Kafka")


def copy_back_is_killed_three_times_and_writes_no_duplicate():
    producer, rng = milepost.producer(), random.Random(1)
    for first in range(0, BULK_RECORDS, 5000):
        send(producer, "bulk", [{"key": str(n), "value": rng.randbytes(300), "partition": n % 2} for n in range(first, first + 5000)])
    # After markers and aborted records, which Kafka does not get.
    milepost.commit("auditor", "payments", [milepost.read("payments")[-30][1]] * 2)
    send(producer, "orders", orders(300))
    written = [0]
    for attempt in range(3):
        process = spawn(f"copy-back-{attempt}", *command_line("mirror", *COPY_BACK, "orders,payments,bulk"))
        deadline = time.monotonic() + SECONDS_MAX
        while sum(kafka.offsets("bulk")) == written[-1]:
            check(process.poll() is None and time.monotonic() < deadline, f"copy-back writes nothing: {output(process, 'err')}")
            time.sleep(0.02)
        process.kill()
        process.wait()
        # Requests of the killed process may still arrive.
        time.sleep(2)
        written.append(sum(kafka.offsets("bulk")))
        check(written[-1] < BULK_RECORDS, f"copy-back has ended before the kill: {written}")
    mirror(*COPY_BACK, "orders,payments,bulk")
    for topic in ("orders", "bulk"):
        same(kafka.read(topic), milepost.read(topic), f"the records of {topic}")
    same(without_offsets(kafka.read("payments")), without_offsets(milepost.read("payments")), "the records of payments")
    same({describe()["topics"][topic]["state"] for topic in ("orders", "payments", "bulk")}, {"read_only"}, "the states")
    return f"killed after {written[1:]} of {BULK_RECORDS} records"


def without_offsets(records):
    return [(partition, *rest) for partition, _, *rest in records]


def groups_continue_in_kafka():
    found, expected = (without_offsets(of.read("payments", of.committed("auditor", "payments"))) for of in (kafka, milepost))
    check(expected, "auditor has read everything")
    same(found, expected, "the unread records of auditor")
    join_members(start_members(kafka, 300, "early", "late"))
    check_groups(kafka, "early", "late")


def copies_are_equal_before_the_promotion():
    batches = compare("orders", "payments", "late")
    verify("orders,payments,late")
    return f"{batches} batches"


run(
    applications_run_in_kafka,
    group_offsets_are_copied,
    streams_is_killed_and_restarted_in_kafka,
    consumers_move_before_the_promotion,
    the_mirror_does_not_replace_a_local_commit,
    copies_are_equal_before_the_promotion,
    the_promotion_waits_and_survives_kills_of_the_controller,
    groups_continue_exactly_and_commit,
    new_producers_have_other_ids_than_those_of_kafka,
    a_consumer_with_its_own_offsets_continues_exactly,
    streams_counts_each_record_once,
    a_late_write_is_reported_and_stops_copy_back,
    copy_back_is_killed_three_times_and_writes_no_duplicate,
    groups_continue_in_kafka,
)
