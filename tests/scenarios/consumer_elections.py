"""The clients of consumer_elections.sh. Creates the file RUNNING when all consumers have records, and ends when it is deleted.

consumer_elections.py BOOTSTRAP RUNNING
"""

import sys
import time
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

CLUSTER = {"bootstrap.servers": sys.argv[1], "log_level": 0}
CONSUMER = {
    "group.id": "unused",
    "enable.auto.commit": False,
    "auto.offset.reset": "error",
    "topic.metadata.refresh.interval.ms": 30,
}
TOPICS = [f"topic-{n}" for n in range(18)]

admin = AdminClient(CLUSTER)
for created in admin.create_topics([NewTopic(topic, 1, 3) for topic in TOPICS]).values():
    created.result()
producer = Producer(CLUSTER | {"enable.idempotence": True})
# With a rack, a consumer fetches from one broker and validates its position at another.
zones = [f"az{n % 3 + 1}" for n in range(len(TOPICS) // 2)]
places = [{"client.id": f"app,zone={zone}"} for zone in zones] + [{"client.rack": zone} for zone in zones]
consumers = [Consumer(CLUSTER | CONSUMER | place) for place in places]
for consumer, topic in zip(consumers, TOPICS):
    consumer.assign([TopicPartition(topic, 0, 0)])
positions = dict.fromkeys(TOPICS, 0)
epochs = set()


def consume():
    for record in (record for consumer in consumers for record in consumer.consume(1000, 0)):
        assert not record.error(), record.error()
        assert record.offset() == positions[record.topic()], (record.topic(), record.offset(), positions)
        positions[record.topic()] += 1
        epochs.add((record.topic(), record.leader_epoch()))
    time.sleep(0.1)


def produce_while(condition):
    count = 0
    while condition():
        for topic in TOPICS:
            producer.produce(topic, b"value")
        producer.poll(0)
        count += 1
        consume()
    return count


running = Path(sys.argv[2])
produced = produce_while(lambda: not all(positions.values()))
running.touch()
produced += produce_while(running.exists)
deadline = time.monotonic() + 60
while min(positions.values()) < produced:
    assert time.monotonic() < deadline, (positions, produced)
    consume()
elections = len(epochs) - len(TOPICS)
assert elections > 0, "no partition got a new leader epoch"
print(f"{sum(positions.values())} records were read once, across {elections} changes of a leader epoch")
for consumer in consumers:
    consumer.close()
