"""The steps of restore_upgraded.sh.

usage: restore_upgraded.py PLAINTEXT SASL fill|describe old|new
       restore_upgraded.py PLAINTEXT SASL search DIRECTORY present|absent

`fill` creates topics, a group and a user whose names begin with `old` or `new`. `describe` prints their state.
"""

import contextlib
import struct
import sys
from pathlib import Path

import kafka
from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    Producer,
    TopicCollection,
    TopicPartition,
)
from confluent_kafka import admin as api
from kafka_client import Client
from kafka_wire import string
from password_search import ITERATIONS, derive, log_in, set_configs, spellings

PLAINTEXT, SASL, COMMAND, *ARGUMENTS = sys.argv[1:]
BOOTSTRAP = {"bootstrap.servers": PLAINTEXT}
MECHANISM, SALT = "SCRAM-SHA-512", b"salt-of-both-users"
BROKER_CONFIGS = {"old": ("log.retention.ms", "31536000000"), "new": ("message.max.bytes", "2000000")}
PARTITIONS = range(3)
BROKER, DESCRIBE_CLIENT_QUOTAS, ALTER_CLIENT_QUOTAS = 4, 48, 49
QUOTA = string("producer_byte_rate") + struct.pack(">d", 1234567)
ONE = struct.pack(">i", 1)


def results(futures):
    return [future.result() for future in futures.values()]


def password(age):
    return f"password-of-the-{age}-user"


def group(age):
    """Unlike librdkafka, this client follows a coordinator that moves during a call."""
    return kafka.KafkaConsumer(bootstrap_servers=PLAINTEXT, group_id=f"{age}-group", enable_auto_commit=False)


def write_records(topic):
    producer = Producer(BOOTSTRAP | {"transactional.id": topic, "compression.type": "zstd"})
    producer.init_transactions(60)
    for end in [producer.commit_transaction, producer.abort_transaction, producer.commit_transaction]:
        producer.begin_transaction()
        for n in range(150):
            producer.produce(topic, f"{end.__name__} {n}", str(n), n % len(PARTITIONS), headers={"n": str(n)})
        assert producer.flush(60) == 0
        end(60)


def fill(age):
    admin, raw, topic = api.AdminClient(BOOTSTRAP), Client(PLAINTEXT.split(",")[0]), f"{age}-orders"
    configs = {"max.message.bytes": "123456", "message.timestamp.type": "LogAppendTime"}
    names = [topic, f"{age}-hidden", f"{age}-deleted"]
    results(admin.create_topics([api.NewTopic(name, len(PARTITIONS), config=configs) for name in names]))
    write_records(topic)
    member = group(age)
    member.commit({kafka.TopicPartition(topic, p): kafka.OffsetAndMetadata(20 + p, f"note {p}", -1) for p in PARTITIONS})
    member.close()
    results(admin.delete_records([TopicPartition(topic, 1, 7)]))
    results(admin.delete_topics([f"{age}-deleted"]))
    assert set_configs(raw, [(BROKER, "", *BROKER_CONFIGS[age])]) == 0
    # librdkafka has no calls for quotas.
    response = raw.call(ALTER_CLIENT_QUOTAS, 0, ONE + ONE + string("user") + string(age) + ONE + QUOTA + b"\0\0")
    assert response[8:10] == b"\0\0", response
    rules = [(age, "PREFIXED", "ALLOW"), (f"{age}-hidden", "LITERAL", "DENY")]
    acls = [api.AclBinding("TOPIC", name, kind, f"User:{age}", "*", "ALL", effect) for name, kind, effect in rules]
    results(admin.create_acls(acls))
    info = api.ScramCredentialInfo(api.ScramMechanism.SCRAM_SHA_512, ITERATIONS)
    user = api.UserScramCredentialUpsertion(age, info, password(age).encode(), SALT)
    results(admin.alter_user_scram_credentials([user]))


def describe_records(age):
    topic, member = f"{age}-orders", group(age)
    reader = Consumer(BOOTSTRAP | {"group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True})
    for partition in PARTITIONS:
        committed = member.committed(kafka.TopicPartition(topic, partition), metadata=True)
        print("group", committed.offset, committed.metadata)
        reader.assign([TopicPartition(topic, partition, OFFSET_BEGINNING)])
        while not (m := reader.poll(60)).error():
            print(partition, m.offset(), m.leader_epoch(), m.timestamp(), m.key(), m.value(), m.headers())
        assert m.error().code() == KafkaError._PARTITION_EOF, m.error()
    reader.close()
    member.close()


def describe_user(admin, age):
    acls = admin.describe_acls(api.AclBindingFilter("ANY", None, "ANY", f"User:{age}", None, "ANY", "ANY")).result()
    print(*sorted(map(str, acls)), sep="\n")
    request = ONE + string("user") + b"\0" + string(age) + b"\1"
    assert QUOTA in Client(PLAINTEXT.split(",")[0]).call(DESCRIBE_CLIENT_QUOTAS, 0, request), "the quota is missing"
    for address in SASL.split(","):
        assert log_in(address, MECHANISM, age, password(age).encode()) == 0, f"no login at {address}"
    login = {"sasl.mechanism": MECHANISM, "sasl.username": age, "sasl.password": password(age)}
    user = api.AdminClient({"bootstrap.servers": SASL, "security.protocol": "SASL_PLAINTEXT"} | login)
    assert list(user.list_topics(timeout=60).topics) == [f"{age}-orders"], "the ACLs are not enforced"


def describe(age):
    admin = api.AdminClient(BOOTSTRAP)
    cluster = admin.list_topics(timeout=60)
    print("cluster", cluster.cluster_id)
    for topic in results(admin.describe_topics(TopicCollection(sorted(t for t in cluster.topics if t.startswith(age))))):
        (configs,) = results(admin.describe_configs([api.ConfigResource("TOPIC", topic.name)]))
        own = [c for c in configs.values() if api.ConfigSource(c.source) == api.ConfigSource.DYNAMIC_TOPIC_CONFIG]
        print(topic.name, topic.topic_id, [len(p.replicas) for p in topic.partitions], sorted(map(str, own)))
    (configs,) = results(admin.describe_configs([api.ConfigResource("BROKER", "1")]))
    name, value = BROKER_CONFIGS[age]
    assert configs[name].value == value, configs[name]
    describe_records(age)
    describe_user(admin, age)


def search(directory, expected):
    files = []
    for path in filter(Path.is_file, Path(directory).rglob("*")):
        # Garbage collection runs.
        with contextlib.suppress(FileNotFoundError):
            files.append(path.read_bytes())
    for age in ["old", "new"]:
        secret = password(age).encode()
        # The topic shows that the search can read the root shard.
        values = derive(MECHANISM, secret, SALT) | {"password": secret, "salt": SALT, "topic": f"{age}-hidden".encode()}
        found = {name for name, value in values.items() if any(s in data for s in spellings(value) for data in files)}
        due = {"topic", "salt", "stored key", "server key"} if expected == "present" else {"topic"}
        assert found == due, f"{directory} has {found} of '{age}', not {due}"


{"fill": fill, "describe": describe, "search": search}[COMMAND](*ARGUMENTS)
