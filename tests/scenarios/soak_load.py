"""The load of soak.sh: one Produce request per broker and interval with a batch for each partition, new idempotent
producers, and new consumer groups.

usage: soak_load.py SECONDS BROKER...

Writes to topics that expire and to a compacted one. At the end it reads the compacted topic, which must have the last
acknowledged value of each key, and checks that no expired record is left. Exits with 1 after a violation.
"""

import asyncio
import collections
import itertools
import json
import struct
import sys
import time
import uuid

from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from kafka_client import PRODUCE, batch, produce_body, produce_results, record
from kafka_wire import Reader, compact, frame, read_response_async, string

INTERVAL_SECONDS = 0.25
# Partitions and retention time in seconds.
EXPIRING = {"expiring-a": (50, 180), "expiring-b": (45, 300)}
COMPACTED, COMPACTED_PARTITIONS = "compacted", 5
KEYS_PER_BROKER, RECORDS_PER_BATCH = 2000, 4
# Each new producer writes to this many partitions.
NEW_PRODUCERS_PER_REQUEST, PRODUCER_PARTITIONS = 2, 5
GROUPS_PER_SECOND = 20
# Retention checks, compaction and settling add to the retention time. Objects of level 1 expire as a whole.
EXPIRY_SLACK_SECONDS = 180
VALUE = b"v" * 80
KEYLESS = record(0, VALUE, key=None)

OFFSET_COMMIT, FIND_COORDINATOR, JOIN_GROUP, LEAVE_GROUP, SYNC_GROUP = 8, 10, 11, 13, 14
INIT_PRODUCER_ID, CONSUMER_GROUP_HEARTBEAT = 22, 68

counts = collections.Counter()


class Connection:
    """Sends requests without waiting for earlier responses."""

    def __init__(self, address):
        self.host, port = address.rsplit(":", 1)
        self.port, self.writer, self.waiting = int(port), None, collections.deque()
        self.lock = asyncio.Lock()

    async def call(self, key, version, body, is_flexible=False):
        async with self.lock:
            if self.writer is None:
                reader, self.writer = await asyncio.open_connection(self.host, self.port)
                self.waiting = collections.deque()
                self.receiver = asyncio.create_task(self.receive(reader, self.writer, self.waiting))
        response = asyncio.get_running_loop().create_future()
        self.waiting.append(response)
        self.writer.write(frame(key, version, (b"\0" if is_flexible else b"") + body, "soak"))
        return Reader(await asyncio.wait_for(response, 60))

    async def receive(self, reader, writer, waiting):
        """Responses have the order of the requests."""
        try:
            while True:
                data = await read_response_async(reader.readexactly)
                response = waiting.popleft()
                if not response.done():
                    response.set_result(data)
        except (OSError, asyncio.IncompleteReadError) as error:
            if self.writer is writer:
                self.writer = None
            writer.close()
            for response in waiting:
                if not response.done():
                    response.set_exception(ConnectionError(str(error)))


async def attempt(kind, work):
    """Counts the result of a request or a sequence of them."""
    try:
        error = await work
    except (OSError, asyncio.TimeoutError) as failure:
        error = type(failure).__name__
    counts[kind if not error else f"{kind} failed: {error}"] += 1
    return error


async def new_producer(connection):
    response = await connection.call(INIT_PRODUCER_ID, 1, struct.pack(">hi", -1, 60_000))
    response.take("i")
    if error := response.take("h"):
        raise ConnectionError(f"InitProducerId returned {error}")
    return response.take("q"), response.take("h")


async def produce(connection, batches):
    """`batches` has a list of (partition, batch) by topic. Returns the first error."""
    results = produce_results(await connection.call(PRODUCE, 8, produce_body(batches)))
    counts["batches"] += len(results)
    return next((error for error, _ in results if error), 0)


class Broker:
    """The producers of one broker."""

    def __init__(self, number, address):
        self.number, self.connection = number, Connection(address)
        self.partitions = [(topic, p) for topic, (count, _) in EXPIRING.items() for p in range(count)]
        self.turn, self.key = 0, 0
        self.sent = itertools.count(1)
        # By key, the last acknowledged value and those without a result after it.
        self.acknowledged, self.unknown = {}, collections.defaultdict(set)

    async def write(self):
        """One interval: new producers write to some partitions, one without a producer id to the others."""
        new, turn = NEW_PRODUCERS_PER_REQUEST * PRODUCER_PARTITIONS, self.turn
        self.turn = (turn + new) % len(self.partitions)
        ordered = self.partitions[turn:] + self.partitions[:turn]
        requests = []
        for first in range(0, new, PRODUCER_PARTITIONS):
            requests.append(self.write_as_new(ordered[first : first + PRODUCER_PARTITIONS]))
        batches = collections.defaultdict(list)
        for topic, partition in ordered[new:]:
            batches[topic].append((partition, batch([KEYLESS])))
        requests.append(attempt("requests", produce(self.connection, batches)))
        requests.append(self.write_compacted())
        await asyncio.gather(*requests)

    async def write_as_new(self, partitions):
        async def work():
            producer = (*await new_producer(self.connection), 0)
            batches = collections.defaultdict(list)
            for topic, partition in partitions:
                batches[topic].append((partition, batch([KEYLESS], producer=producer)))
            return await produce(self.connection, batches)

        await attempt("producers", work())

    async def write_compacted(self):
        batches, written = [], {}
        first, self.key = self.key, self.key + RECORDS_PER_BATCH
        for partition in range(COMPACTED_PARTITIONS):
            records = []
            for turn in range(first, self.key):
                turn %= KEYS_PER_BROKER // COMPACTED_PARTITIONS
                key = f"{self.number}-{turn * COMPACTED_PARTITIONS + partition}"
                written[key] = next(self.sent)
                records.append(record(len(records), b"%d " % written[key] + VALUE, key.encode()))
            batches.append((partition, batch(records)))
        for key, value in written.items():
            self.unknown[key].add(value)
        if not await attempt("requests", produce(self.connection, {COMPACTED: batches})):
            for key, value in written.items():
                self.acknowledged[key] = max(value, self.acknowledged.get(key, 0))
                self.unknown[key] = {other for other in self.unknown[key] if other > value}


class Groups:
    """Groups that commit one offset and end, alternately with the classic protocol and with that of KIP-848."""

    def __init__(self, addresses):
        self.connections = {address: Connection(address) for address in addresses}
        self.any = self.connections[addresses[0]]

    async def run(self, number):
        group = f"soak-{number}"
        response = await self.any.call(FIND_COORDINATOR, 1, string(group) + b"\0")
        response.take("i")
        if error := response.take("h"):
            return error
        response.string(), response.take("i")
        address = f"{response.string()}:{response.take('i')}"
        return await (self.classic if number % 2 else self.consumer)(self.connections[address], group)

    async def classic(self, coordinator, group):
        protocol = struct.pack(">i", 1) + string("range") + struct.pack(">i", 0)
        times = struct.pack(">ii", 10_000, 10_000)
        join = string(group) + times + string("") + string("consumer") + protocol
        response = await coordinator.call(JOIN_GROUP, 3, join)
        response.take("i")
        if error := response.take("h"):
            return error
        generation = response.take("i")
        response.string(), response.string()
        member = response.string()
        of_member = string(group) + struct.pack(">i", generation) + string(member)
        assignment = struct.pack(">i", 1) + string(member) + struct.pack(">i", 0)
        response = await coordinator.call(SYNC_GROUP, 2, of_member + assignment)
        response.take("i")
        if error := response.take("h"):
            return error
        offsets = struct.pack(">i", 1) + string(COMPACTED) + struct.pack(">iiqh", 1, 0, 1, -1)
        response = await coordinator.call(OFFSET_COMMIT, 5, of_member + offsets)
        response.take("q"), response.string(), response.take("q")
        if error := response.take("h"):
            return error
        response = await coordinator.call(LEAVE_GROUP, 2, string(group) + string(member))
        response.take("i")
        return response.take("h")

    async def consumer(self, coordinator, group):
        member = str(uuid.uuid4())
        head = compact(group) + compact(member)
        # Instance, rack, rebalance timeout, topics, pattern, assignor, partitions, tagged fields.
        join = struct.pack(">ihi", 0, 0, 10_000) + b"\x02" + compact(COMPACTED) + b"\0\0\x01\0"
        response = await coordinator.call(CONSUMER_GROUP_HEARTBEAT, 1, head + join, True)
        response.at += 5
        if error := response.take("h"):
            return error
        response.compact_string(), response.compact_string()
        epoch = response.take("i")
        offsets = b"\0\x02" + compact(COMPACTED) + b"\x02" + struct.pack(">iqi", 0, 1, -1) + b"\0\0\0\0"
        commit = compact(group) + struct.pack(">i", epoch) + compact(member) + offsets
        response = await coordinator.call(OFFSET_COMMIT, 9, commit, True)
        response.at += 6
        response.compact_string(), response.take("B"), response.take("i")
        if error := response.take("h"):
            return error
        leave = struct.pack(">ihi", -1, 0, -1) + b"\0\0\0\0\0"
        response = await coordinator.call(CONSUMER_GROUP_HEARTBEAT, 1, head + leave, True)
        response.at += 5
        return response.take("h")


async def at_rate(seconds, interval, start):
    """Calls `start` at fixed times, so that a slow response does not reduce the rate."""
    began, tasks = time.monotonic(), set()
    for number in range(int(seconds / interval)):
        await asyncio.sleep(max(0, began + number * interval - time.monotonic()))
        if len(tasks) > 200:
            counts["skipped because 200 are in progress"] += 1
            continue
        task = asyncio.create_task(start(number))
        tasks.add(task)
        task.add_done_callback(tasks.discard)
    await asyncio.gather(*tasks)


async def report(seconds):
    for minute in range(int(seconds / 60)):
        await asyncio.sleep(60)
        print(f"{minute + 1} min: {json.dumps(counts, sort_keys=True)}", flush=True)


async def load(seconds, addresses):
    brokers = [Broker(number, address) for number, address in enumerate(addresses)]
    groups = Groups(addresses)
    work = [at_rate(seconds, INTERVAL_SECONDS, lambda _, broker=broker: broker.write()) for broker in brokers]
    work.append(at_rate(seconds, 1 / GROUPS_PER_SECOND, lambda number: attempt("groups", groups.run(number))))
    await asyncio.gather(report(seconds), *work)
    return brokers


def create_topics(bootstrap):
    admin = AdminClient({"bootstrap.servers": bootstrap})
    topics = [
        NewTopic(name, partitions, config={"retention.ms": str(seconds * 1000)})
        for name, (partitions, seconds) in EXPIRING.items()
    ]
    topics.append(NewTopic(COMPACTED, COMPACTED_PARTITIONS, config={"cleanup.policy": "compact"}))
    for created in admin.create_topics(topics).values():
        created.result()


def read_partition(consumer, topic, partition, is_complete=True):
    """The records from the beginning to the current end, or only the first of them."""
    start, end = consumer.get_watermark_offsets(TopicPartition(topic, partition), timeout=30)
    consumer.assign([TopicPartition(topic, partition, start)])
    position, deadline = start, time.monotonic() + 60
    while position < end:
        for message in consumer.consume(1000 if is_complete else 1, timeout=1):
            if message.error():
                raise SystemExit(f"reading {topic}-{partition}: {message.error()}")
            yield message
            position = message.offset() + 1
            if not is_complete:
                return
        if consumer.get_watermark_offsets(TopicPartition(topic, partition), timeout=30)[0] >= end:
            return  # the records have expired in the meantime
        if time.monotonic() > deadline:
            raise SystemExit(f"{topic}-{partition}: no record between {position} and {end} within 60 s")


def check_topics(bootstrap, brokers):
    config = {"bootstrap.servers": bootstrap, "group.id": "soak-check", "enable.auto.commit": False}
    # The first record may expire before it is read.
    consumer, violations = Consumer(config | {"auto.offset.reset": "earliest"}), []
    found, records = {}, 0
    for partition in range(COMPACTED_PARTITIONS):
        for message in read_partition(consumer, COMPACTED, partition):
            found[message.key().decode()] = int(message.value().split()[0])
            records += 1
    for broker in brokers:
        for key, value in broker.acknowledged.items():
            if found.get(key) != value and found.get(key) not in broker.unknown[key]:
                violations.append(f"key {key}: {found.get(key)} instead of {value}")
    oldest = 0
    for topic, (partitions, seconds) in EXPIRING.items():
        for partition in range(partitions):
            for message in read_partition(consumer, topic, partition, is_complete=False):
                age = time.time() - message.timestamp()[1] / 1000 - seconds
                oldest = max(oldest, age)
                if age > EXPIRY_SLACK_SECONDS:
                    violations.append(f"{topic}-{partition}: a record expired {age:.0f} s ago")
    consumer.close()
    print(f"compacted topic: {len(found)} keys in {records} records; oldest record: {oldest:.0f} s after its expiry")
    for violation in violations[:20]:
        print(violation)
    return len(violations)


def main():
    seconds, addresses = float(sys.argv[1]), sys.argv[2:]
    bootstrap = ",".join(addresses)
    create_topics(bootstrap)
    brokers = asyncio.run(load(seconds, addresses))
    violations = check_topics(bootstrap, brokers)
    print(f"{violations} violations")
    sys.exit(violations > 0)


if __name__ == "__main__":
    main()
