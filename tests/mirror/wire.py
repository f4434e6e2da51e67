"""The requests whose raw responses the tests compare, and those that librdkafka lacks."""

import struct
from typing import NamedTuple

from kafka_wire import Reader, compact, exchange, frame, string

FETCH, LIST_OFFSETS, METADATA, ELECT_LEADERS, ALTER_REASSIGNMENTS = 1, 2, 3, 43, 45
LATEST, EARLIEST = -1, -2
TIMEOUT_SECONDS = 30


class BrokerError(Exception):
    """Has an error code of Kafka."""


class Partition(NamedTuple):
    leader: int
    epoch: int
    replicas: list
    in_sync: list


class Batch(NamedTuple):
    offset: int
    length: int
    epoch: int
    magic: int
    crc: int
    attributes: int
    last_delta: int
    base_timestamp: int
    max_timestamp: int
    producer: int
    producer_epoch: int
    sequence: int
    records: int
    data: bytes

    @property
    def end(self):
        return self.offset + self.last_delta + 1


class Response(Reader):
    def check(self):
        if code := self.take("h"):
            raise BrokerError(code)

    def enter_partition(self):
        """Of a response that has only one."""
        self.take("i"), self.sized("h"), self.take("ii")
        self.check()


def one_partition(topic, index):
    return struct.pack(">i", 1) + string(topic) + struct.pack(">ii", 1, index)


def send(address, api, version, body):
    return Response(exchange(address, frame(api, version, body, "mirror-test"), TIMEOUT_SECONDS))


def metadata(address, topic):
    """The addresses of the brokers by id, and the partitions."""
    response = send(address, METADATA, 7, struct.pack(">i", 1) + string(topic) + b"\0")

    def broker():
        node, host, port, _ = response.take("i"), response.sized("h"), response.take("i"), response.sized("h")
        return node, f"{host.decode()}:{port}"

    def partition():
        _, index, leader, epoch = response.take("hiii")
        replicas, in_sync, _ = (response.array(lambda: response.take("i")) for _ in range(3))
        return index, Partition(leader, epoch, replicas, in_sync)

    response.take("i")
    brokers = dict(response.array(broker))
    response.sized("h"), response.take("ii")
    response.check()
    response.sized("h"), response.take("b")
    return brokers, [partition for _, partition in sorted(response.array(partition))]


def list_offset(address, topic, index, timestamp, committed):
    """The offset and its timestamp."""
    body = struct.pack(">ib", -1, committed) + one_partition(topic, index) + struct.pack(">iq", -1, timestamp)
    response = send(address, LIST_OFFSETS, 5, body)
    response.take("i")
    response.enter_partition()
    return response.take("qq")[::-1]


def fetch(address, topic, index, offset):
    """The complete batches of one response, with read_uncommitted."""
    body = struct.pack(">iiiibii", -1, 500, 1, 1 << 20, 0, 0, -1) + one_partition(topic, index)
    response = send(address, FETCH, 11, body + struct.pack(">iqqii", -1, offset, -1, 1 << 20, 0) + string(""))
    response.take("i"), response.check(), response.take("i")
    response.enter_partition()
    response.take("qqq"), response.array(lambda: response.take("qq")), response.take("i")
    return split_batches(response.sized("i"))


def split_batches(data):
    batches, at = [], 0
    while at + 12 <= len(data) and (end := at + 12 + struct.unpack_from(">i", data, at + 8)[0]) <= len(data):
        batches.append(Batch(*struct.unpack_from(">qiibIhiqqqhii", data, at), data[at:end]))
        at = end
    return batches


def prefer_leader(address, topic, index, replicas):
    """Orders the replicas, and elects the first. The caller checks the result."""
    compact_topic = b"\2" + compact(topic)
    partition = struct.pack(f">BiB{len(replicas)}i", 2, index, len(replicas) + 1, *replicas)
    send(address, ALTER_REASSIGNMENTS, 0, struct.pack(">Bi", 0, 20_000) + compact_topic + partition + b"\0\0\0")
    send(address, ELECT_LEADERS, 1, b"\0" + one_partition(topic, index) + struct.pack(">i", 20_000))
