"""Writes small batches as fast as the brokers accept them. After SIGTERM, prints the number of records.

usage: bulk.py BOOTSTRAP ZONE
"""

import signal
import sys
import threading

from confluent_kafka import Producer

stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
producer = Producer({"bootstrap.servers": sys.argv[1], "client.id": f"bulk,zone={sys.argv[2]}", "batch.num.messages": 4,
                     "queue.buffering.max.messages": 20000})
count = 0
while not stop.is_set():
    try:
        producer.produce("bulk", bytes(200), partition=count // 4 % 12)
        count += 1
    except BufferError:
        producer.poll(0.05)
print(count - len(producer))
