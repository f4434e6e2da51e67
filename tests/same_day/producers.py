"""The producers of librdkafka. clients.py describes the input and the output."""

import functools
import os
import sys
import threading

from confluent_kafka import KafkaError, Message, Producer


def report(record_id: str, error: KafkaError | None, _: Message) -> None:
    os.write(sys.stdout.fileno(), f"{record_id} {error.name() if error else 'ok'}\n".encode())


def poll(producer: Producer) -> None:
    while True:
        producer.poll(1)


@functools.cache
def connect(client_id: str) -> Producer:
    producer = Producer({"bootstrap.servers": sys.argv[1], "client.id": client_id})
    threading.Thread(target=poll, args=[producer], daemon=True).start()
    return producer


for line in sys.stdin:
    client_id, topic, record_id, padding = line.split()
    connect(client_id).produce(topic, record_id + " " * int(padding), on_delivery=functools.partial(report, record_id))
