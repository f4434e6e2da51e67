"""A burst of records or of connections slows its clients down, and ends."""

import asyncio
import os
import resource
import signal
import struct
import time

from cluster import KAFKA, host, zone_of
from confluent_kafka import Producer
from kafka_wire import frame, string
from waiting import wait_until

VICTIM = 3
LINK_BYTES_PER_SECOND = 1_000_000
RECORD = os.urandom(100_000)
RECORDS = 400
CLIENTS = 10_000


def saturated_link(cluster):
    """Four producers with default settings offer ten times the capacity for four seconds."""
    cluster.must("topics create bulk --partitions 4")
    producers = [Producer(cluster.client(zone_of(VICTIM))) for _ in range(4)]
    for producer in producers:
        wait_until(lambda p=producer: p.list_topics("bulk", 20).topics["bulk"].partitions[0].leader == VICTIM, "the leader", 60)
    cluster.limit_links(LINK_BYTES_PER_SECOND)
    errors, began = [], time.monotonic()
    for number in range(RECORDS):
        producers[number % 4].produce("bulk", RECORD, partition=number % 4, on_delivery=lambda error, _: errors.append(error))
        time.sleep(0.01)
    wait_until(lambda: f"saturated, or the store throttles, on broker {VICTIM}" in cluster.problems(), "the report of health", 30, pause=2)
    deadline = began + 3 * RECORDS * len(RECORD) / LINK_BYTES_PER_SECOND
    for producer in producers:
        producer.flush(max(0, deadline - time.monotonic()))
    assert errors == [None] * RECORDS, f"{errors.count(None)} records were acknowledged"
    assert not cluster.logged("broker impaired")
    wait_until(lambda: "saturated" not in cluster.problems(), "the end of the report", 30, pause=2)


def falling_link(cluster):
    """The link falls to an eighth of the load. Most requests in the broker exceed their timeout, and must not delay their retries."""
    cluster.must("topics create bulk --partitions 1")
    producer, acknowledged = Producer(cluster.client(zone_of(VICTIM), request_timeout_ms=10_000)), []
    wait_until(lambda: producer.list_topics("bulk", 20).topics["bulk"].partitions[0].leader == VICTIM, "the leader", 60)

    def send(seconds):
        began = time.monotonic()
        for number in range(seconds * 300):
            producer.poll(max(0, began + number / 300 - time.monotonic()))
            producer.produce("bulk", RECORD[:10_000], on_delivery=lambda error, _: acknowledged.append(not error))

    send(8)
    cluster.limit_links(400_000)
    send(25)
    acknowledged.clear()
    send(15)
    assert sum(acknowledged) >= 150, f"{sum(acknowledged)} records were acknowledged, and the link carries 600"
    assert len(cluster.logged("broker impaired")) <= 1


async def stay_connected(served):
    """As a stock client: ApiVersions, then Metadata. After a failure, it starts again."""
    api_versions, metadata = frame(18, 0, b""), frame(3, 1, struct.pack(">i", 1) + string("bulk"))
    while True:
        writer = None
        try:
            async with asyncio.timeout(30):
                reader, writer = await asyncio.open_connection(host(VICTIM), KAFKA)
                for request in api_versions, metadata:
                    writer.write(request)
                    await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
            served[asyncio.current_task()] = time.monotonic()
            await reader.read()
        except (OSError, asyncio.IncompleteReadError):
            await asyncio.sleep(0.1)
        finally:
            served.pop(asyncio.current_task(), None)
            if writer:
                writer.close()


def reconnect_storm(cluster):
    """A pause ends the service epoch of a broker, so all its clients connect again at once."""
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    cluster.must("topics create bulk --partitions 12")
    served = {}

    async def wait_for_all(since):
        while sum(at > since for at in served.values()) < CLIENTS:
            assert time.monotonic() < since + 30, f"{len(served)} clients are connected"
            await asyncio.sleep(0.2)

    async def storm():
        clients = [asyncio.create_task(stay_connected(served)) for _ in range(CLIENTS)]
        await wait_for_all(time.monotonic())
        cluster.processes[VICTIM].send_signal(signal.SIGSTOP)
        await asyncio.sleep(10)
        cluster.processes[VICTIM].send_signal(signal.SIGCONT)
        await wait_for_all(time.monotonic())
        assert not any(client.done() for client in clients)

    asyncio.run(storm())
    # The pause may impair its broker.
    assert set(cluster.logged(r"broker impaired.*peer=(\d+)")) <= {str(VICTIM)}
