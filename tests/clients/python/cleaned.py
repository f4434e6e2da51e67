"""The topic of tests/scenarios/cleaned_topic.sh, and its readers in Python. Each prints "OFFSET KEY" lines.

cleaned.py write BOOTSTRAP TOPIC        returns when the topic is cleaned, with the records that must remain
cleaned.py confluent|kafka-python BOOTSTRAP TOPIC COUNT
"""

import sys
import time
from contextlib import closing
from itertools import islice

import confluent_kafka
import kafka
from confluent_kafka.admin import AdminClient, NewTopic

VALUE = bytes(50_000)
# Each part is larger than a compacted object, a segment of Kafka, and a default fetch.
KEYS = [
    *(f"first-{n}" for n in range(50)),
    *(f"hot-{n % 10}" for n in range(100)),
    *(f"middle-{n}" for n in range(50)),
    *(f"hot-{n % 10}" if n % 3 else f"between-{n}" for n in range(50)),
    *(f"last-{n}" for n in range(50)),
]


def write(bootstrap, topic):
    config = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0", "segment.bytes": str(1 << 20)}
    admin = AdminClient({"bootstrap.servers": bootstrap})
    admin.create_topics([NewTopic(topic, 1, config=config)])[topic].result()
    producer = confluent_kafka.Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
    for offset, key in enumerate(KEYS):
        producer.produce(topic, VALUE, key)
        if offset % 10 == 9:
            producer.flush()
    latest = {key: offset for offset, key in enumerate(KEYS)}
    expected = sorted((offset, key) for key, offset in latest.items())
    while list(read_with_confluent(bootstrap, topic, len(expected))) != expected:
        time.sleep(0.5)
    return expected


def read_with_confluent(bootstrap, topic, count):
    config = {"bootstrap.servers": bootstrap, "group.id": "unused", "enable.auto.commit": False, "check.crcs": True}
    with closing(confluent_kafka.Consumer(config)) as consumer:
        consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
        for message in consumer.consume(int(count)):
            assert not message.error(), message.error()
            yield message.offset(), message.key().decode()


def read_with_kafka_python(bootstrap, topic, count):
    with closing(kafka.KafkaConsumer(bootstrap_servers=bootstrap, auto_offset_reset="earliest")) as consumer:
        consumer.assign([kafka.TopicPartition(topic, 0)])
        for record in islice(consumer, int(count)):
            yield record.offset, record.key.decode()


if __name__ == "__main__":
    commands = {"write": write, "confluent": read_with_confluent, "kafka-python": read_with_kafka_python}
    for line in commands[sys.argv[1]](*sys.argv[2:]):
        print(*line)
