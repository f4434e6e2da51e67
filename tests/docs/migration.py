"""The cases of migration.sh. Usage: migration.py PAGE

The topic `orders` has a deleted beginning and an aborted transaction. A producer writes it until the promotion. The group `billing`
moves in step 3, and `audit` while the promotion waits for it. Both commit until they stop. Only Milepost has the topic `payroll`.
"""

import json
import os
import re
import subprocess
import sys
import threading
from concurrent.futures import Future
from itertools import count
from pathlib import Path

from clusters import (
    PROGRAM,
    QUIET,
    SECONDS_MAX,
    SOURCES,
    check,
    compare,
    describe,
    eventually,
    kafka,
    milepost,
    mirror,
    numbered,
    results,
    run,
    same,
    send,
    transact,
    wait_for,
)
from confluent_kafka import KafkaError, KafkaException, TopicCollection
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AdminClient,
    NewTopic,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)

PAGE = Path(sys.argv[1]).read_text().replace("kafka-1:9092", kafka.bootstrap).replace("milepost-1:9092", milepost.bootstrap)
PARTITIONS = 3
untyped = re.findall(r"^```sh\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
exports = "".join(re.findall(r"^export .*\n", PAGE, re.MULTILINE))
received = {"billing": [], "audit": []}
running, numbers, acknowledged = {}, count(3600), []


def acl(user, operation, name, resource="TOPIC", permission="ALLOW", pattern="LITERAL", host="*"):
    return resource, name, pattern, f"User:{user}", host, operation, permission


ACLS = {
    "shop": [acl("shop", "WRITE", "orders", pattern="PREFIXED")],
    "billing": [acl("billing", "READ", "orders"), acl("billing", "READ", "billing", "GROUP")],
    "audit": [acl("audit", "READ", "*"), acl("audit", "READ", "*", "GROUP")],
    "operator": [acl("operator", "ALL", "*"), acl("operator", "DELETE", "o", permission="DENY", pattern="PREFIXED")],
    "remote": [acl("remote", "READ", "orders"), acl("remote", "ALL", "orders", permission="DENY", host="127.0.0.0/8")],
    "revoked-there": [acl("revoked-there", "READ", "orders")],
    "revoked-here": [acl("revoked-here", "READ", "orders")],
}


class Task:
    """Runs a function in a thread. Its first argument is the event that stops it."""

    def __init__(self, function, *arguments):
        self.stopped, self.outcome = threading.Event(), Future()
        threading.Thread(target=self.run, args=[function, arguments], daemon=True).start()

    def run(self, function, arguments):
        try:
            self.outcome.set_result(function(self.stopped, *arguments))
        except Exception as error:  # noqa: BLE001
            self.outcome.set_exception(error)

    def stop(self):
        self.stopped.set()
        return self.outcome.result(SECONDS_MAX)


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


def login(cluster, user):
    return {"bootstrap.servers": os.environ[f"USERS_OF_{cluster.name.upper()}"], "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "SCRAM-SHA-256", "sasl.username": user, "sasl.password": f"password-of-{user}"}


def consume(stopped, cluster, group):
    consumer = cluster.consumer(group, isolation_level="read_committed", **login(cluster, group))
    consumer.subscribe(["orders"])
    while not stopped.is_set():
        messages = consumer.consume(50, 0.2)
        for message in messages:
            check(not message.error(), f"{group} receives {message.error()}")
            received[group].append((message.partition(), message.offset(), message.key()))
        if messages:
            consumer.commit(asynchronous=False)
    consumer.close()


def produce(stopped, cluster):
    producer = cluster.producer(compression_type="lz4", **login(cluster, "shop"))
    while not stopped.wait(0.2):
        records = numbered([next(numbers) for _ in range(30)], PARTITIONS)
        send(producer, "orders", records)
        acknowledged.extend(record["key"].encode() for record in records)


def wait_received(group, total):
    eventually(lambda: check(len(received[group]) >= total or running[group].outcome.done(), f"{group} stalls"), 0.05)


def advance(group):
    wait_received(group, len(received[group]) + 300)


def rights(cluster, topics):
    """What the brokers allow each user (KIP-430): (user, topic or group, operation)."""
    found = set()
    for user in ACLS:
        admin = AdminClient({**login(cluster, user), **QUIET})
        options = {"include_authorized_operations": True, "request_timeout": SECONDS_MAX}
        described = dict(admin.describe_topics(TopicCollection(topics), **options))
        for group in received:
            described |= admin.describe_consumer_groups([group], **options)
        for name, future in described.items():
            try:
                found |= {(user, name, operation.name) for operation in future.result().authorized_operations}
            except KafkaException as error:
                if error.args[0].code() not in (KafkaError.TOPIC_AUTHORIZATION_FAILED, KafkaError.GROUP_AUTHORIZATION_FAILED):
                    raise
    return found


def revoke(cluster, user):
    same(len(results(cluster.admin.delete_acls([AclBindingFilter(*ACLS[user][0])]))[0]), 1, f"the deleted ACLs of {user}")


def both_clusters_have_the_users():
    kafka.wait_ready()
    scram = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096)
    for cluster in (kafka, milepost):
        users = [UserScramCredentialUpsertion(user, scram, f"password-of-{user}".encode()) for user in ACLS]
        results(cluster.admin.alter_user_scram_credentials(users))
    results(kafka.admin.create_acls([AclBinding(*fields) for acls in ACLS.values() for fields in acls]))
    results(milepost.admin.create_topics([NewTopic("payroll", 1)]))


def applications_run_in_kafka():
    kafka.create("orders", PARTITIONS)
    kafka.create("customers")
    send(kafka.producer(compression_type="lz4"), "orders", numbered(range(3000), PARTITIONS))
    shop = kafka.producer(transactional_id="shop")
    transact(shop, "orders", numbered(range(3000, 3300), PARTITIONS), commit=False)
    transact(shop, "orders", numbered(range(3300, 3600), PARTITIONS))
    kafka.delete_records("orders", [100] * PARTITIONS)
    running["shop"] = Task(produce, kafka)
    for group in received:
        kafka.commit(group, "orders", [100] * PARTITIONS)
        running[group] = Task(consume, kafka, group)
        advance(group)


def the_topic_is_copied():
    [properties] = re.findall(r"^```properties\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
    (SOURCES / "old.properties").write_text(properties)
    type_block("mirror create")
    wait_for("orders", lambda topic: topic["state"] == "mirroring")
    same(list(describe()["topics"]), ["orders"], "the copied topics")
    type_block("mirror verify")


def the_consumers_move():
    advance("billing")
    running["billing"].stop()
    eventually(lambda: check('equal: group "billing"' in mirror("describe", "old"), "billing is not equal"), 0.1)
    same(milepost.committed("billing", "orders"), kafka.committed("billing", "orders"), "the offsets of an equal group")
    running["billing"] = Task(consume, milepost, "billing")
    advance("billing")
    wait_for("orders", lambda topic: topic["groups"] == {"billing": "local", "audit": "behind"})


def the_producers_move():
    running["shop"].stop()
    compare("orders")
    revoke(kafka, "revoked-there")
    promotion = Task(lambda _: type_block("mirror promote"))
    wait_for("orders", lambda topic: 'group "audit" has members at the source' in topic["waiting_for"])
    # These records make the group commit during the promotion.
    last = Task(produce, kafka)
    advance("audit")
    running["audit"].stop()
    last.stop()
    running["shop"] = Task(produce, milepost)
    check("orders is writable" in promotion.stop(), "the topic is not writable")
    revoke(milepost, "revoked-here")
    running["audit"] = Task(consume, milepost, "audit")
    advance("audit")


def nobody_has_more_rights():
    # The mirror copies ACLs before it creates a topic.
    kafka.create("orders-eu")
    wait_for("orders-eu", lambda topic: topic["state"] == "mirroring")
    before, after = rights(kafka, ["orders", "orders-eu"]), rights(milepost, ["orders", "orders-eu", "payroll"])
    same(sorted(after), sorted(right for right in before if right[0] != "revoked-here"), "the rights in Milepost")
    return f"{len(ACLS)} users have {len(before)} rights in Kafka, and {len(after)} of them in Milepost"


def the_applications_return():
    for group in received:
        advance(group)
        running[group].stop()
    written = len(acknowledged)
    eventually(lambda: check(len(acknowledged) > written + 100, "the groups have no lag"))
    running["shop"].stop()
    type_block("mirror copy-back")
    records = kafka.read("orders")
    same(records, milepost.read("orders"), "the records")
    same(set(acknowledged) - {record[2] for record in records}, set(), "the lost records")
    for group, of_group in received.items():
        running[group] = Task(consume, kafka, group)
        wait_received(group, len(records))
        running[group].stop()
        same(sorted(of_group), [record[:3] for record in records], f"the records of {group}")
    return f"{len(received)} groups have received each of {len(records)} records once"


def the_topic_stays_without_the_mirror():
    type_block("mirror delete")
    same([report for report in json.loads(mirror("describe", "--json"))["mirrors"] if report["options"]], [], "the mirrors")
    same(milepost.read("orders"), kafka.read("orders"), "the records")


def all_commands_have_run():
    same(untyped, [], "the other blocks of the page")


run(
    both_clusters_have_the_users,
    applications_run_in_kafka,
    the_topic_is_copied,
    the_consumers_move,
    the_producers_move,
    nobody_has_more_rights,
    the_applications_return,
    the_topic_stays_without_the_mirror,
    all_commands_have_run,
)
