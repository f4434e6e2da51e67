"""The clients of migration.sh. Usage: migration.py fill|mirror|move KAFKA MILEPOST

The topic `orders` has a deleted beginning and an aborted transaction, so its offsets differ between the clusters.
The group `billing` has read all of it when it moves. The group `reports` has stopped in the middle.
"""

import sys
import time

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

STEP, KAFKA, MILEPOST = sys.argv[1:]
TOPICS = {
    "orders": (3, {"retention.ms": "2592000000"}),
    "customers": (2, {"cleanup.policy": "compact"}),
}
PARTITIONS = range(TOPICS["orders"][0])
DELETED, REPORTS_OFFSET = 100, 5000
SECONDS_MAX = 300


def check(condition, message):
    if not condition:
        sys.exit(f"FAILED: {message}")


def wait_until(what, condition):
    started = time.monotonic()
    while not condition():
        check(time.monotonic() - started < SECONDS_MAX, f"timed out: {what}")
        time.sleep(1)
    print(f"{what} after {time.monotonic() - started:.0f} s", flush=True)


def write(producer, topic, numbers):
    for n in numbers:
        producer.produce(topic, key=f"key-{n}", value=None if n % 1000 == 999 else f"{n:0100}",
                         partition=n % TOPICS[topic][0], headers={"n": str(n)}, timestamp=int(time.time() * 1000) - n)
    check(producer.flush(60) == 0, "records were not acknowledged")


def new_producer(cluster, **configs):
    return Producer({"bootstrap.servers": cluster, "enable.idempotence": True, "compression.type": "lz4", **configs})


def new_consumer(cluster, group):
    return Consumer({"bootstrap.servers": cluster, "group.id": group, "enable.auto.commit": False,
                     "auto.offset.reset": "earliest", "enable.partition.eof": True, "isolation.level": "read_committed"})


def wait_for_coordinator(consumer, topic):
    """A new Kafka cluster creates its offsets topic on first use, which can take longer than librdkafka retries."""
    deadline = time.monotonic() + 120
    while True:
        try:
            return consumer.committed([TopicPartition(topic, 0)], 60)
        except KafkaException as error:
            if error.args[0].code() != KafkaError.NOT_COORDINATOR or time.monotonic() > deadline:
                raise


def read(cluster, topic, group="unused", commit=False):
    """The records of each partition, from the offset of the group on, without their offsets."""
    consumer = new_consumer(cluster, group)
    records = {partition: [] for partition in range(TOPICS[topic][0])}
    wait_for_coordinator(consumer, topic)
    consumer.assign([TopicPartition(topic, partition) for partition in records])
    remaining = set(records)
    while remaining:
        message = consumer.poll(60)
        check(message is not None, f"no response for {topic}")
        if not message.error():
            records[message.partition()].append((message.key(), message.value(), message.headers(), message.timestamp()))
        elif message.error().code() == KafkaError._PARTITION_EOF:
            remaining.discard(message.partition())
        else:
            raise KafkaException(message.error())
    if commit:
        consumer.commit(asynchronous=False)
    consumer.close()
    return records


def count(records):
    return sum(map(len, records.values()))


def offsets(cluster, group):
    """For each partition of `orders`: the committed offset, negative if there is none, and the end offset."""
    consumer = new_consumer(cluster, group)
    committed = consumer.committed([TopicPartition("orders", partition) for partition in PARTITIONS], 60)
    result = [(partition.offset, consumer.get_watermark_offsets(partition, 60)[1]) for partition in committed]
    consumer.close()
    return result


def fill():
    admin = AdminClient({"bootstrap.servers": KAFKA})
    topics = [NewTopic(name, partitions, config=configs) for name, (partitions, configs) in TOPICS.items()]
    for created in admin.create_topics(topics).values():
        created.result()
    producer = new_producer(KAFKA)
    write(producer, "customers", range(1000))
    write(producer, "orders", range(9000))
    transactional = new_producer(KAFKA, **{"transactional.id": "shop"})
    transactional.init_transactions(120)
    for numbers, end in [(range(9000, 9300), transactional.abort_transaction),
                         (range(9300, 9600), transactional.commit_transaction)]:
        transactional.begin_transaction()
        write(transactional, "orders", numbers)
        end()
    write(producer, "orders", range(9600, 30000))
    for deleted in admin.delete_records([TopicPartition("orders", partition, DELETED) for partition in PARTITIONS]).values():
        deleted.result()
    read(KAFKA, "orders", "billing", commit=True)
    reports = new_consumer(KAFKA, "reports")
    reports.commit(offsets=[TopicPartition("orders", partition, REPORTS_OFFSET) for partition in PARTITIONS], asynchronous=False)
    reports.close()


def mirror():
    admin = AdminClient({"bootstrap.servers": MILEPOST})
    wait_until("the topics exist", lambda: TOPICS.keys() <= admin.list_topics(timeout=60).topics.keys())
    producer = new_producer(KAFKA)
    for first in range(30000, 33000, 300):
        write(producer, "orders", range(first, first + 300))
        time.sleep(0.5)
    # The producer has stopped. `billing` reads the rest and stops too.
    read(KAFKA, "orders", "billing", commit=True)
    for topic, (partitions, configs) in TOPICS.items():
        expected = read(KAFKA, topic)
        wait_until(f"{topic}: {count(expected)} records copied", lambda: count(read(MILEPOST, topic)) >= count(expected))
        check(read(MILEPOST, topic) == expected, f"{topic}: order, keys, values, headers or timestamps differ")
        check(len(admin.list_topics(topic, 60).topics[topic].partitions) == partitions, f"{topic}: partitions differ")
        [described] = admin.describe_configs([ConfigResource("topic", topic)]).values()
        check({name: described.result()[name].value for name in configs} == configs, f"{topic}: configs differ")
    wait_until("billing has no lag", lambda: all(committed == end for committed, end in offsets(MILEPOST, "billing")))
    wait_until("reports has offsets", lambda: all(committed >= 0 for committed, _ in offsets(MILEPOST, "reports")))


def move():
    print("end offsets of orders:", *([end for _, end in offsets(cluster, "billing")] for cluster in (KAFKA, MILEPOST)))
    unread, delivered = read(KAFKA, "orders", "reports"), read(MILEPOST, "orders", "reports")
    for partition in PARTITIONS:
        check(delivered[partition][-len(unread[partition]):] == unread[partition], "reports would miss records")
    print(f"reports: lag {count(unread)}, 0 records missed, {count(delivered) - count(unread)} read again")
    write(new_producer(MILEPOST), "orders", range(33000, 33300))
    keys = sorted(record[0] for records in read(MILEPOST, "orders", "billing").values() for record in records)
    check(keys == [f"key-{n}".encode() for n in range(33000, 33300)], "billing does not read exactly the new records")
    print("billing: lag 0, 0 records missed, 0 read again")


{"fill": fill, "mirror": mirror, "move": move}[STEP]()
