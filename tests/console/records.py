"""Writes the records that login.js expects, and leaves a transaction open. The argument is the address of a broker."""
import sys

from confluent_kafka import Producer

MARKUP = '</code><img src=x onerror=alert(1)><script>alert(2)</script>'

producer = Producer({"bootstrap.servers": sys.argv[1], "message.max.bytes": 1_040_000, "enable.idempotence": True})
producer.produce("orders", '{"customer": "Zoë", "total": 12.5}', "order-1", 0, headers={"trace": "4bf92f35"})
producer.produce("orders", MARKUP, MARKUP, 0, headers={MARKUP: MARKUP})
producer.produce("orders", bytes(range(64)), b"\x00\xff", 0)
producer.produce("orders", (MARKUP * 20_000)[:1_000_000], "large-text", 0)
producer.produce("orders", bytes(range(250)) * 4000, "large-binary", 0)
producer.produce("orders", None, "order-1", 0)
assert producer.flush(60) == 0

stuck = Producer({"bootstrap.servers": sys.argv[1], "transactional.id": "<payroll-job>", "transaction.timeout.ms": 900_000})
stuck.init_transactions(60)
stuck.begin_transaction()
stuck.produce("orders", "uncommitted", partition=1)
assert stuck.flush(60) == 0
