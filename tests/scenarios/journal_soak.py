"""The clients of journal_soak.sh. They write until SIGTERM. Then the topic must have each record once, in order.

usage: journal_soak.py BOOTSTRAP TRANSACTION_TIMEOUT_SECONDS
"""

import sys
import time

import numbered_records as numbered

TOPIC, PARTITIONS = "soak", 1000
# These have the open transaction, and a reader at their end.
FIRST_PARTITIONS = 10


def main(bootstrap, timeout_seconds):
    numbered.create_topic(bootstrap, TOPIC, PARTITIONS, {})
    configs = {zone: numbered.client_config(bootstrap, zone) for zone in numbered.ZONES}
    writers = [numbered.Writer(zone, TOPIC, PARTITIONS, config | {"enable.idempotence": True}) for zone, config in configs.items()]
    transactional = {"transactional.id": TOPIC, "transaction.timeout.ms": int(timeout_seconds) * 1000}
    transaction = numbered.Writer("transaction", TOPIC, FIRST_PARTITIONS, configs["az2"] | transactional)
    transaction.producer.init_transactions(numbered.WAIT_SECONDS_MAX)
    transaction.producer.begin_transaction()
    last_read = 0
    with numbered.open_reader(TOPIC, FIRST_PARTITIONS, configs["az1"] | {"isolation.level": "read_uncommitted"}) as reader:
        for tick, _ in enumerate(numbered.ticks_until_sigterm(0.25)):
            for writer in writers if tick % 4 else [*writers, transaction]:
                writer.send()
            for message in reader.consume(100, 0):
                assert not message.error(), message.error()
                last_read = time.time()
    assert time.time() - last_read < 30, "the reader gets no new records"
    writers.append(transaction)
    counts = {writer.name: writer.finish() for writer in writers}
    transaction.producer.commit_transaction(numbered.WAIT_SECONDS_MAX)
    # The markers follow the response.
    time.sleep(5)
    numbers = numbered.read_all(bootstrap, TOPIC, PARTITIONS)
    for writer in writers:
        for partition, times in enumerate(writer.acknowledged):
            found = numbers[writer.name, partition]
            assert found == list(range(len(times))), f"{writer.name} wrote {len(times)} records to {partition}, which has {found}"
    print(f"records written and read: {counts}")


main(*sys.argv[1:])
