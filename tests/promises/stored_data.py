"""The client of stored_data.sh: fills a cluster, and reads everything back. Its libraries cannot set quotas."""

import copy
import difflib
import json
import sys
import urllib.request
import zlib

import kafka
from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaError,
    Producer,
    ShareConsumer,
    TopicCollection,
)
from confluent_kafka import TopicPartition as Partition
from confluent_kafka import admin as api
from waiting import wait_until

BOOTSTRAP, SASL, METRICS, COMMAND, *FILE = sys.argv[1:]
PLAIN = {"bootstrap.servers": BOOTSTRAP}
ADMIN = api.AdminClient(PLAIN)
USERS = {"alice": "SCRAM-SHA-512", "bob": "SCRAM-SHA-256"}
KEEP = {"retention.ms": "-1"}
CLEAN = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01", "delete.retention.ms": str(2**50)}
TOPICS = {
    "orders": (3, KEEP),
    "payments": (2, KEEP),
    "undecided": (1, KEEP),
    "accounts": (1, CLEAN),
    "deleted": (1, {}),
}
ACCOUNTS = 20


def results(futures):
    return {key: future.result() for key, future in futures.items()}


def http(path):
    return urllib.request.urlopen(f"http://{METRICS}{path}").read().decode()


def producer(**settings):
    made = Producer(PLAIN | {"enable.idempotence": True} | {name.replace("_", "."): v for name, v in settings.items()})
    if "transactional_id" in settings:
        made.init_transactions(60)
    return made


def send(writer, topic, records):
    """Writes pairs of key and value to all partitions in turn."""
    errors = []
    for n, (key, value) in enumerate(records):
        writer.produce(
            topic, value, key, n % TOPICS[topic][0], headers=[("n", str(n))], on_delivery=lambda e, _: errors.append(e)
        )
    assert writer.flush(60) == 0 and errors == [None] * len(records), errors


def numbered(prefix, count):
    return [(f"{prefix}-{n}", f"value {n} " * (n + 1)) for n in range(count)]


def consumer(group, **settings):
    return Consumer(
        PLAIN | {"group.id": group, "enable.auto.commit": False, "auto.offset.reset": "earliest"} | settings
    )


def commit_as_member(group, protocol, offset):
    member = consumer(group, **{"group.protocol": protocol})
    member.subscribe(["orders"])
    assert member.poll(60).error() is None
    member.commit(offsets=[Partition("orders", p, offset + p, f"note {p}") for p in range(3)], asynchronous=False)
    member.close()


def acknowledge_orders(group, count):
    set_config("GROUP", group, "share.auto.offset.reset", "earliest")
    member = ShareConsumer(PLAIN | {"group.id": group})
    member.subscribe(["orders"])
    while count > 0:
        count -= len(member.poll(1))
    member.commit_sync()
    member.close()


def write_records(period):
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"]:
        send(producer(compression_type=codec), "orders", numbered(f"{period}-{codec}", 12))
    writer, member = producer(transactional_id=f"pay-{period}"), consumer("billing")
    for outcome in ["commit", "abort", "commit", "abort"]:
        writer.begin_transaction()
        send(writer, "payments", numbered(f"{period}-{outcome}", 4))
        offsets = [Partition("orders", 0, 7 if outcome == "commit" else 9)]
        writer.send_offsets_to_transaction(offsets, member.consumer_group_metadata(), 60)
        getattr(writer, f"{outcome}_transaction")(60)
    member.close()


def add_user(name):
    mechanism = getattr(api.ScramMechanism, USERS[name].replace("-", "_"))
    credential = api.UserScramCredentialUpsertion(
        name, api.ScramCredentialInfo(mechanism, 4096), f"{name}-secret".encode()
    )
    results(ADMIN.alter_user_scram_credentials([credential]))


def add_acl(user, pattern, name, permission):
    results(ADMIN.create_acls([api.AclBinding("TOPIC", name, pattern, f"User:{user}", "*", "ALL", permission)]))


def set_config(kind, name, key, value):
    entry = api.ConfigEntry(key, str(value), incremental_operation=api.AlterConfigOpType.SET)
    results(ADMIN.incremental_alter_configs([api.ConfigResource(kind, name, incremental_configs=[entry])]))


def is_compacted():
    """`levels` counts the pointers of a partition. Those of the first level refer to write-ahead objects."""
    topics = [json.loads(http(f"/api/v1/topic?name={name}")) for name in ["orders", "payments"]]
    return all(partition["levels"][0] == 0 for topic in topics for partition in topic["partitions"])


def write_old():
    results(ADMIN.create_topics([api.NewTopic(name, count, config=config) for name, (count, config) in TOPICS.items()]))
    write_records("old")
    send(producer(), "deleted", numbered("gone", 3))
    results(ADMIN.delete_topics(["deleted"]))
    results(ADMIN.delete_records([Partition("orders", 1, 3)]))
    for version in range(3):
        send(
            producer(),
            "accounts",
            [(f"account-{n}", None if (n, version) == (5, 2) else f"v{version}") for n in range(ACCOUNTS)],
        )
    # The last record replaces no other.
    send(producer(), "accounts", numbered("last", 1))
    commit_as_member("classic-readers", "classic", 4)
    acknowledge_orders("share-old", 57)
    add_user("alice")
    add_acl("alice", "LITERAL", "*", "ALLOW")
    add_acl("alice", "PREFIXED", "pay", "DENY")
    wait_until(lambda: len(read("accounts", 0, "read_committed")) == ACCOUNTS + 1, "log cleaning", 120)
    wait_until(is_compacted, "compaction", 120)
    # A shard gets a snapshot after 20,000 entries.
    filler = consumer("filler")
    while http("/metrics").count("\nmilepost_snapshot_age_seconds{") < 2:
        for n in range(1000):
            filler.commit(offsets=[Partition("orders", 0, n % 2)], asynchronous=False)
            set_config("TOPIC", "orders", "max.message.bytes", 100_000 + n % 2)


def write_new():
    write_records("new")
    send(producer(), "accounts", numbered("newcomer", 2))
    commit_as_member("consumer-readers", "consumer", 10)
    acknowledge_orders("share-new", 117)
    add_user("bob")
    add_acl("bob", "LITERAL", "payments", "ALLOW")
    set_config("BROKER", "1", "message.max.bytes", 2_000_000)
    writer = producer(transactional_id="undecided", transaction_timeout_ms=900_000)
    writer.begin_transaction()
    send(writer, "undecided", numbered("commit", 2))
    writer.commit_transaction(60)
    writer.begin_transaction()
    send(writer, "undecided", numbered("open", 2))


def read(topic, partition, isolation):
    reader = consumer(
        "unused",
        **{"isolation.level": isolation, "enable.partition.eof": True, "check.crcs": True, "fetch.wait.max.ms": 10},
    )
    reader.assign([Partition(topic, partition, OFFSET_BEGINNING)])
    records = []
    while (m := reader.poll(60)) is not None and not m.error():
        value = "null" if m.value() is None else f"{zlib.crc32(m.value()):08x}"
        records.append(f"{m.offset()} {m.timestamp()[1]} {m.key().decode()} {value} {m.headers()}")
    reader.close()
    assert m is not None and m.error().code() == KafkaError._PARTITION_EOF, f"{topic}-{partition}: {m and m.error()}"
    return records


def read_topic(name):
    description = results(ADMIN.describe_topics(TopicCollection([name])))[name]
    topic = {"id": str(description.topic_id), "configs": changed_configs("TOPIC", name), "partitions": []}
    for partition in range(len(description.partitions)):
        committed = read(name, partition, "read_committed")
        others = [record for record in read(name, partition, "read_uncommitted") if record not in committed]
        (first,) = results(ADMIN.list_offsets({Partition(name, partition): api.OffsetSpec.earliest()})).values()
        topic["partitions"].append({"first offset": first.offset, "committed": committed, "not committed": others})
    return topic


def changed_configs(kind, name):
    (entries,) = results(ADMIN.describe_configs([api.ConfigResource(kind, name)])).values()
    return {key: entry.value for key, entry in entries.items() if "DYNAMIC" in api.ConfigSource(entry.source).name}


def read_group(group):
    found = results(ADMIN.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group.group_id)]))[group.group_id]
    return {
        "type": group.type.name,
        "offsets": sorted(f"{p.topic}-{p.partition} {p.offset} {p.metadata}" for p in found.topic_partitions),
    }


def read_share_group(group):
    partitions = json.loads(http(f"/api/v1/group?name={group}"))["partitions"]
    return [f"{p['topic']}-{p['partition']} {p['committed_offset']}" for p in partitions]


def visible_topics(user):
    login = {"sasl.mechanism": USERS[user], "sasl.username": user, "sasl.password": f"{user}-secret"}
    client = api.AdminClient({"bootstrap.servers": SASL, "security.protocol": "SASL_PLAINTEXT"} | login)
    return sorted(client.list_topics(timeout=30).topics)


def read_transactions():
    client = kafka.KafkaAdminClient(bootstrap_servers=BOOTSTRAP)
    listed = {t.transactional_id: t.producer_id for listed in client.list_transactions().values() for t in listed}
    client.close()
    return listed


def read_all():
    cluster, groups = ADMIN.list_topics(timeout=60), ADMIN.list_consumer_groups().result()
    assert not groups.errors, groups.errors
    users = ADMIN.describe_user_scram_credentials().result()
    acls = ADMIN.describe_acls(api.AclBindingFilter("ANY", None, "ANY", None, None, "ANY", "ANY")).result()
    return {
        "cluster id": cluster.cluster_id,
        "broker configs": changed_configs("BROKER", "1"),
        "topics": {name: read_topic(name) for name in cluster.topics if not name.startswith("__")},
        "groups": {group.group_id: read_group(group) for group in groups.valid},
        "share groups": {group: read_share_group(group) for group in ["share-old", "share-new"]},
        "producer ids of transactions": read_transactions(),
        "users": {
            name: [f"{c.mechanism.name} {c.iterations}" for c in user.scram_credential_infos]
            for name, user in users.items()
        },
        "acls": sorted(
            f"{a.principal} {a.host} {a.permission_type.name} {a.operation.name} {a.resource_pattern_type.name} {a.name}"
            for a in acls
        ),
        "topics visible after login": {user: visible_topics(user) for user in USERS},
    }


def text(content):
    return json.dumps(content, indent=1, sort_keys=True) + "\n"


def recorded():
    with open(FILE[0]) as file:
        return json.load(file)


def assert_equal(expected, found):
    difference = list(
        difflib.unified_diff(text(expected).splitlines(), text(found).splitlines(), "recorded", "found", lineterm="")
    )
    assert not difference, "\n".join(difference)


def record():
    content = text(read_all())
    with open(FILE[0], "w") as file:
        file.write(content)


def compare():
    assert_equal(recorded(), read_all())


def compare_compacted():
    wait_until(is_compacted, "compaction", 120)
    compare()


def compare_restored():
    """A restore fences the transactional producers with new producer ids."""
    before, found, key = recorded(), read_all(), "producer ids of transactions"
    assert found[key].keys() == before[key].keys() and min(found[key].values()) > max(before[key].values()), found[key]
    assert_equal(before, found | {key: before[key]})


def resume():
    """Commits one record after the open transaction, which is aborted now if it has not timed out."""
    writer = producer(transactional_id="undecided")
    writer.begin_transaction()
    send(writer, "undecided", numbered("resumed", 1))
    writer.commit_transaction(60)


def compare_resumed():
    found = read_all()
    before = copy.deepcopy(found)
    # Offsets 0 to 5 have two transactions of two records, and their markers.
    offset, _, key, *_ = before["topics"]["undecided"]["partitions"][0]["committed"].pop().split()
    assert (offset, key) == ("6", "resumed-0"), found["topics"]["undecided"]
    assert_equal(recorded(), before)


globals()[COMMAND.replace("-", "_")]()
