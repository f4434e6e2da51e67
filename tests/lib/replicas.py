"""Assigns the replicas of a topic with one partition, with the requests of kafka-topics and kafka-reassign-partitions.

usage: replicas.py HOST:PORT create|reassign TOPIC BROKER…
"""

import struct
import sys

from kafka_client import CREATE_TOPICS, Client
from kafka_wire import string

ALTER_PARTITION_REASSIGNMENTS = 45
TIMEOUT = struct.pack(">i", 30_000)

address, action, topic, *brokers = sys.argv[1:]
name, ids = topic.encode(), b"".join(struct.pack(">i", int(broker)) for broker in brokers)
if action == "create":
    body = struct.pack(">i", 1) + string(topic) + struct.pack(">ihiii", -1, -1, 1, 0, len(brokers)) + ids + bytes(4) + TIMEOUT + b"\0"
    error = Client(address).call(CREATE_TOPICS, 2, body).split(name, 1)[1]
else:
    # The first and the last three bytes are empty lists of tagged fields.
    body = b"\0" + TIMEOUT + bytes([2, len(name) + 1]) + name + b"\2" + bytes(4) + bytes([len(brokers) + 1]) + ids + bytes(3)
    error = Client(address).call(ALTER_PARTITION_REASSIGNMENTS, 0, body).split(name, 1)[1][5:]
assert error[:2] == bytes(2), error
