"""A producer for benches/sustained, where timed_clients.py describes its records and its output.

timed.py confluent|kafka-python BOOTSTRAP TOPIC RECORDS_PER_SECOND SECONDS [NAME=VALUE...]

Only confluent takes settings. With the setting `transaction=N` it commits transactions of N records in a loop.
"""

import json
import os
import sys
import time
from functools import partial

samples = []


def now():
    return time.time_ns() // 1000


def on_result(sent, error, _message=None):
    if error:
        print(error, file=sys.stderr, flush=True)
        os._exit(1)
    samples.append((sent, now()))


def value(sent):
    return sent.to_bytes(8, "big").ljust(1000)


def pace(send, wait, rate, seconds):
    """Ends the process, without waiting for the queued records."""
    start, count = time.monotonic(), 0
    while (elapsed := time.monotonic() - start) < seconds:
        if count <= elapsed * rate:
            send(now())
            count += 1
        else:
            wait(0.001)
    print(json.dumps(samples), flush=True)
    os._exit(0)


def confluent(bootstrap, topic, rate, seconds, *settings):
    from confluent_kafka import Producer

    config = {"bootstrap.servers": bootstrap, "client.id": topic} | dict(setting.split("=", 1) for setting in settings)
    transaction = int(config.pop("transaction", 0))
    producer = Producer(config | ({"transactional.id": topic} if transaction else {}))
    producer.list_topics(topic, 30)

    def send(sent):
        producer.produce(topic, value(sent), os.urandom(4), on_delivery=partial(on_result, sent))
        producer.poll(0)

    def commit(began):
        producer.begin_transaction()
        for _ in range(transaction):
            producer.produce(topic, value(now()), os.urandom(4))
        producer.commit_transaction(60)
        on_result(began, None)

    if transaction:
        producer.init_transactions(60)
        pace(commit, producer.poll, float("inf"), seconds)
    else:
        # Waits for the producer id.
        producer.produce(topic, value(now()))
        producer.flush(60)
        pace(send, producer.poll, rate, seconds)


def kafka_python(bootstrap, topic, rate, seconds):
    from kafka import KafkaProducer

    producer = KafkaProducer(bootstrap_servers=bootstrap, client_id=topic)
    producer.send(topic, value(now())).get(60)

    def send(sent):
        producer.send(topic, value(sent), os.urandom(4)).add_callback(on_result, sent, None).add_errback(on_result, sent)

    pace(send, time.sleep, rate, seconds)


def main(client, bootstrap, topic, rate, seconds, *settings):
    {"confluent": confluent, "kafka-python": kafka_python}[client](bootstrap, topic, float(rate), float(seconds), *settings)


main(*sys.argv[1:])
