"""A member of the group billing that commits nothing. Runs until it is killed. The argument is the address of a broker."""
import sys

from confluent_kafka import Consumer

member = Consumer({"bootstrap.servers": sys.argv[1], "group.id": "billing", "enable.auto.commit": False})
member.subscribe(["orders"])
while True:
    member.poll(1)
