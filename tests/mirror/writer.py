"""An idempotent producer, with librdkafka. Writer.java and franz/ do the same with other clients.

usage: writer.py BOOTSTRAP TOPIC NAME

It writes the values NAME-0, NAME-1, … to partition 0, and prints each when it is acknowledged. An error ends it.
"""

import sys
import time
from itertools import count

from confluent_kafka import Producer

BOOTSTRAP, TOPIC, NAME = sys.argv[1:]
producer = Producer({"bootstrap.servers": BOOTSTRAP, "enable.idempotence": True})
for number in count():
    errors = []
    producer.produce(TOPIC, f"{NAME}-{number}", partition=0, on_delivery=lambda error, _, errors=errors: errors.append(error))
    producer.flush()
    if errors != [None]:
        sys.exit(f"{errors}")
    print(f"{NAME}-{number}", flush=True)
    time.sleep(0.1)
