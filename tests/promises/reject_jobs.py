"""A share group rejects every fifth of 100 records, while its topic refuses dead letters."""

import sys

from confluent_kafka import AcknowledgeType, ShareConsumer
from confluent_kafka import admin as api
from waiting import wait_until

CLUSTER = {"bootstrap.servers": sys.argv[1]}
ADMIN = api.AdminClient(CLUSTER)
received = set()


def set_config(kind, name, key, value):
    entry = api.ConfigEntry(key, value, incremental_operation=api.AlterConfigOpType.SET)
    resource = api.ConfigResource(kind, name, incremental_configs=[entry])
    ADMIN.incremental_alter_configs([resource])[resource].result()


def acknowledge():
    for record in member.poll(1):
        received.add(record.offset())
        member.acknowledge(record, AcknowledgeType.ACCEPT if int(record.value()) % 5 else AcknowledgeType.REJECT)
    return len(received) == 100


set_config("GROUP", "workers", "share.auto.offset.reset", "earliest")
set_config("GROUP", "workers", "errors.deadletterqueue.topic.name", "dlq.jobs")
set_config("GROUP", "workers", "errors.deadletterqueue.copy.record.enable", "true")
set_config("TOPIC", "dlq.jobs", "errors.deadletterqueue.group.enable", "false")
member = ShareConsumer(CLUSTER | {"group.id": "workers", "share.acknowledgement.mode": "explicit"})
member.subscribe(["jobs"])
wait_until(acknowledge, "all records", 120)
member.commit_sync()
member.close()
