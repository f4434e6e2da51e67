"""The steps of restore_clients.sh.

usage: restore_clients.py prepare|wait|check BOOTSTRAP DIRECTORY

Each client writes the numbers from 0 on to the partitions of the topic with its name, in turn. DIRECTORY/NAME.out has:

    ROLE PARTITION OFFSET NUMBER    a record that was acknowledged (producer) or received (all other roles)
    error TEXT                      a failed send, or a consumer that has lost its position
    sent COUNT                      the producer has ended, because DIRECTORY/stop exists

The share group `new-share` starts when the producer of Java has ended.
"""

import json
import sys
import time
from collections import defaultdict
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, TopicPartition
from confluent_kafka import admin as api
from waiting import wait_until

COMMAND, BOOTSTRAP, DIRECTORY = sys.argv[1], {"bootstrap.servers": sys.argv[2]}, Path(sys.argv[3])
ROLES = ["producer", "assigned", "group"]
CLIENTS = {"java": [*ROLES, "share"], "librdkafka": ROLES, "franz": ROLES}
PARTITIONS = range(2)
COPY_GAP = 2**30
# Three seconds of a partition: consumers have then committed offsets, and these are archived.
PROGRESS_RECORDS = 60


def consumer(group):
    settings = {"enable.auto.commit": False, "enable.partition.eof": True, "check.crcs": True, "fetch.wait.max.ms": 10}
    return Consumer(BOOTSTRAP | settings | {"group.id": group, "auto.offset.reset": "error"})


def scan(topic, partition):
    """Returns the committed records as pairs of offset and value."""
    reader, records = consumer("unused"), []
    reader.assign([TopicPartition(topic, partition, 0)])
    while (message := reader.poll(60)) is not None and not message.error():
        records.append((message.offset(), message.value().decode()))
    reader.close()
    assert message is not None, f"{topic}-{partition}: no progress after {records[-1:]}"
    assert message.error().code() == KafkaError._PARTITION_EOF, f"{topic}-{partition}: {message.error()}"
    return records


def output(client):
    """Returns pairs of offset and value by role and partition, and the count under `sent`."""
    found = defaultdict(list)
    # The last line may be incomplete.
    for line in (DIRECTORY / f"{client}.out").read_text().split("\n")[:-1]:
        match line.split():
            case ["sent", count]:
                found["sent"] = int(count)
            case [role, partition, offset, value] if role != "error":
                found[role, int(partition)].append((int(offset), value))
            case _:
                sys.exit(f"{client}: {line}")
    return found


def wait_until_empty(missing, *arguments):
    wait_until(lambda: list(missing(*arguments)), "nothing is missing", 240, 1, accept=lambda found: not found)


def scan_all():
    return {(client, partition): scan(client, partition) for client in CLIENTS for partition in PARTITIONS}


def prepare():
    admin = api.AdminClient(BOOTSTRAP)
    for future in admin.create_topics([api.NewTopic(name, len(PARTITIONS)) for name in [*CLIENTS, "counts"]]).values():
        future.result()
    entry = api.ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=api.AlterConfigOpType.SET)
    groups = [api.ConfigResource("GROUP", name, incremental_configs=[entry]) for name in ["share", "new-share"]]
    for future in admin.incremental_alter_configs(groups).values():
        future.result()
    # So the groups need no auto.offset.reset, which would hide a lost offset.
    for client in CLIENTS:
        member = consumer(client)
        member.commit(offsets=[TopicPartition(client, partition, 0) for partition in PARTITIONS], asynchronous=False)
        member.close()


def lagging(logs, margin):
    for (client, partition), log in logs.items():
        found, end = output(client), log[-1][0] if log else 0
        for role in CLIENTS[client]:
            if all(offset <= end + margin for offset, _ in found[role, partition]):
                yield f"{role} of {client}-{partition} is at {found[role, partition][-1:]}, the end was {end}"


def uncounted(logs):
    return (f"Streams lags in partition {p}" for p in PARTITIONS if len(scan("counts", p)) < len(logs["java", p]))


def wait():
    """Waits until every client has passed the current end of its partitions."""
    began = time.monotonic()
    wait_until_empty(lagging, scan_all(), 0)
    print(f"producers and consumers work after {time.monotonic() - began:.0f} s", flush=True)
    logs = scan_all()
    wait_until_empty(uncounted, logs)
    print(f"Streams works after {time.monotonic() - began:.0f} s")
    wait_until_empty(lagging, logs, PROGRESS_RECORDS)


def readers(client):
    return CLIENTS[client][1:] + (["new-share"] if client == "java" else [])


def unread(logs):
    for (client, partition), log in logs.items():
        found = output(client)
        for role in readers(client):
            if missing := sorted(set(log) - set(found[role, partition])):
                yield f"{role} of {client}-{partition} lacks {len(missing)} records from {missing[0]} on"


def gaps_of(topic, partition):
    reports = [json.loads(line)["report"] for line in (DIRECTORY / "restores.jsonl").read_text().splitlines()]
    gaps = [gap for report in reports for gap in report["gaps"] if (gap["topic"], gap["partition"]) == (topic, partition)]
    return [range(gap["first_offset"], gap["end_offset"]) for gap in gaps]


def check_partition(client, partition, log):
    name, found, gaps = f"{client}-{partition}", output(client), gaps_of(client, partition)
    assert len(gaps[-1]) >= COPY_GAP and log[-1][0] >= gaps[-1].stop, f"{name}: gaps {gaps}"
    assert log[-1][0] + 1 == len(log) + sum(map(len, gaps)), f"{name}: the unused offsets are not {gaps}"
    sent = [str(number) for number in range(partition, found["sent"], len(PARTITIONS))]
    acked = {value: offset for offset, value in found["producer", partition]}
    assert set(acked) == set(sent), f"{name}: {len(acked)} of {len(sent)} records were acknowledged"

    first = {}
    for offset, value in log:
        # A copy has no producer states, so the retry of an unacknowledged batch is appended again.
        assert value not in first or acked[value] == offset >= gaps[-1].stop, f"{name}: {value} again at {offset}"
        first.setdefault(value, offset)
    assert list(first) == sent, f"{name}: records are out of order or lost: {set(sent) - set(first)}"

    values = dict(log)
    # The response to a duplicate may have no offset.
    seen = {record for role in ["producer", *readers(client)] for record in found[role, partition] if record[0] >= 0}
    moved = seen - set(log)
    for offset, value in moved:
        assert values.setdefault(offset, value) == value, f"{name}: offset {offset} had {value} and {values[offset]}"
        assert any(offset in gap and first[value] >= gap.stop for gap in gaps), f"{name}: {value} has left {offset}"

    assigned = found["assigned", partition]
    assert assigned == sorted(set(assigned)), f"{name}: the consumer without a group went back"
    for role in readers(client):
        assert found[role, partition].count(log[0]) == 1, f"{name}: {role} has started again from the beginning"
    repeated = {role: len(found[role, partition]) - len(log) for role in readers(client)}
    print(f"{name}: {len(sent)} records, {len(moved)} moved, {len(log) - len(sent)} retries twice; read again: {repeated}")


def check():
    wait_until_empty(lambda: (f"{client} still produces" for client in CLIENTS if "sent" not in output(client)))
    logs = scan_all()
    wait_until_empty(unread, logs)
    for (client, partition), log in logs.items():
        check_partition(client, partition, log)
    wait_until_empty(uncounted, logs)
    for partition in PARTITIONS:
        inputs = enumerate(logs["java", partition], 1)
        for (count, (_, value)), (offset, result) in zip(inputs, scan("counts", partition), strict=True):
            assert result == f"{count} {value}", f"counts-{partition} has '{result}' at {offset}, not '{count} {value}'"
    print("Streams has counted every record once")


{"prepare": prepare, "wait": wait, "check": check}[COMMAND]()
