"""Steps of offsets_topic.sh: offsets_topic.py BOOTSTRAP DIRECTORY (change ROUND | fetch_nothing | compare READER | deny)"""

import json
import sys
from pathlib import Path

from confluent_kafka import (
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
    admin,
)
from waiting import wait_until

CONFIG = {"bootstrap.servers": sys.argv[1]}
ADMIN = admin.AdminClient(CONFIG)


def results(futures):
    return [future.result(90) for future in futures.values()]


def change(number):
    """Commits of all kinds, a deleted group, and a topic that is replaced by one with the same name."""
    n = int(number)
    if n > 0:
        results(ADMIN.delete_topics(["replaced"]))
        results(ADMIN.delete_consumer_groups([f"simple-{n - 1}-0"]))
    results(ADMIN.create_topics([admin.NewTopic(name, 4) for name in (f"t{n}", "replaced")]))
    offsets = [TopicPartition(f"t{n}", 0, 7, "méta"), TopicPartition("t0", 1, n), TopicPartition("replaced", n % 2, n)]
    member = Consumer(CONFIG | {"group.id": f"classic-{n}", "enable.auto.commit": False})
    member.subscribe([f"t{n}"])
    wait_until(lambda: member.poll(0.2) is None and member.assignment(), "an assignment", 90)
    for group in "always", *(f"simple-{n}-{index}" for index in range(20)):
        results(ADMIN.alter_consumer_group_offsets([ConsumerGroupTopicPartitions(group, offsets)]))
    producer = Producer(CONFIG | {"transactional.id": "x"})
    producer.init_transactions(90)
    for partition, end in (2, producer.commit_transaction), (3, producer.abort_transaction):
        producer.begin_transaction()
        producer.send_offsets_to_transaction([TopicPartition(f"t{n}", partition, 9)], member.consumer_group_metadata(), 90)
        end(90)
    member.close()


def fetch_nothing():
    consumer = Consumer(CONFIG | {"group.id": "monitor", "enable.auto.commit": False, "enable.partition.eof": True})
    consumer.assign([TopicPartition("__consumer_offsets", partition, 0) for partition in range(50)])
    assert [message.error().code() for message in consumer.consume(50, 90)] == [KafkaError._PARTITION_EOF] * 50
    consumer.close()


def latest_values(path):
    """The formatters write JSON objects without a separator."""
    text, values = path.read_text().strip(), {}
    while text:
        record, end = json.JSONDecoder().raw_decode(text)
        text = text[end:].lstrip()
        values[tuple(record["key"]["data"].values())] = record["value"] and record["value"]["data"]
    return {key: value for key, value in values.items() if value}


def compare(reader):
    def is_equal():
        try:
            listed = ADMIN.list_consumer_groups().result(90).valid
            fetched = [results(ADMIN.list_consumer_group_offsets([ConsumerGroupTopicPartitions(of.group_id)]))[0] for of in listed]
            described = results(ADMIN.describe_consumer_groups([of.group_id for of in listed if not of.is_simple_consumer_group]))
            offsets, groups = (latest_values(Path(sys.argv[2], f"{reader}.{kind}")) for kind in ("Offsets", "GroupMetadata"))
        except (KafkaException, ValueError) as error:
            print(error)
            return False
        expected = {(of.group_id, p.topic, p.partition, p.offset, p.metadata or "") for of in fetched for p in of.topic_partitions}
        expected |= {(of.group_id, *(member.member_id for member in of.members)) for of in described}
        # confluent-kafka commits the end of its C string too, and drops it when it reads.
        found = {(*key, value["offset"], value["metadata"].removesuffix("\0")) for key, value in offsets.items()}
        found |= {(*key, *(member["memberId"] for member in value["members"])) for key, value in groups.items()}
        print(f"{reader}: {len(offsets)} offsets and {len(groups)} groups; differences: {sorted(found ^ expected)[:2]}")
        return found == expected and ("classic-0", "t0", 2, 9, "") in found

    wait_until(is_equal, "equal offsets and members", 180, pause=5)


def deny():
    """With an ACL for Describe alone, the topic is no longer open to everybody."""
    results(ADMIN.create_acls([admin.AclBinding("topic", "__consumer_offsets", "literal", "User:*", "*", "describe", "allow")]))
    consumer = Consumer(CONFIG | {"group.id": "denied"})
    consumer.assign([TopicPartition("__consumer_offsets", partition, 0) for partition in range(50)])
    assert consumer.poll(60).error().code() == KafkaError.TOPIC_AUTHORIZATION_FAILED


{"change": change, "fetch_nothing": fetch_nothing, "compare": compare, "deny": deny}[sys.argv[3]](*sys.argv[4:])
