"""A member of each group, with librdkafka. Members.java and franz/ do the same with other clients.

usage: members.py BOOTSTRAP TOPIC COUNT GROUP…

Each member reads COUNT records from the committed offsets on, prints "GROUP PARTITION OFFSET" for each, and commits with
leader epochs after each poll. A reset of the position is an error. A group whose name ends with -consumer uses KIP-848.
"""

import sys
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import Consumer, KafkaError, KafkaException

BOOTSTRAP, TOPIC, COUNT, *GROUPS = sys.argv[1:]
COORDINATOR_ERRORS = (KafkaError.NOT_COORDINATOR, KafkaError.COORDINATOR_NOT_AVAILABLE, KafkaError._WAIT_COORD,
                      KafkaError.COORDINATOR_LOAD_IN_PROGRESS, KafkaError._TRANSPORT)


def commit(consumer):
    while True:
        try:
            return consumer.commit(asynchronous=False)
        except KafkaException as error:
            if error.args[0].code() not in COORDINATOR_ERRORS:
                raise


def read(group):
    consumer = Consumer({"bootstrap.servers": BOOTSTRAP, "group.id": group, "enable.auto.commit": False,
                         "group.protocol": "consumer" if group.endswith("-consumer") else "classic",
                         "auto.offset.reset": "error"})
    consumer.subscribe([TOPIC])
    left = int(COUNT)
    while left:
        messages = consumer.consume(min(left, 500), 1)
        for message in messages:
            if message.error():
                raise KafkaException(message.error())
            sys.stdout.write(f"{group} {message.partition()} {message.offset()}\n")
        if messages:
            sys.stdout.flush()
            commit(consumer)
        left -= len(messages)
    consumer.close()


with ThreadPoolExecutor(len(GROUPS)) as threads:
    list(threads.map(read, GROUPS))
