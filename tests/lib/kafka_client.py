"""A minimal Kafka client for tests that need raw bytes: record batches, and the requests that librdkafka lacks or hides."""

import gzip
import socket
import struct
import time
from typing import NamedTuple

from kafka_wire import Reader, compact, exchange, frame, read_response, string, varint

PRODUCE, FETCH, LIST_OFFSETS, METADATA, CREATE_TOPICS, ELECT_LEADERS, ALTER_REASSIGNMENTS = 0, 1, 2, 3, 19, 43, 45
LATEST, EARLIEST = -1, -2
GZIP = 1
TIMEOUT_SECONDS = 30

POLY = 0x82F63B78
TABLE = []
for n in range(256):
    for _ in range(8):
        n = (n >> 1) ^ (POLY if n & 1 else 0)
    TABLE.append(n)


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


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc = TABLE[(crc ^ byte) & 0xFF] ^ (crc >> 8)
    return crc ^ 0xFFFFFFFF


def nullable(data):
    return varint(-1) if data is None else varint(len(data)) + data


def record(delta, value=b"value", key=b"key", time_delta=0, length=None):
    body = b"\0" + varint(time_delta) + varint(delta) + nullable(key) + nullable(value) + varint(0)
    return varint(len(body) if length is None else length) + body


def batch(records, attributes=0, count=None, **header):
    payload = b"".join(records)
    if attributes & 7 == GZIP:
        payload = gzip.compress(payload)
    return batch_around(payload, len(records) if count is None else count, attributes, **header)


def batch_around(payload, count, attributes=0, last=None, base=None, top=None, producer=(-1, -1, -1), magic=2, crc=0, first=0):
    """Adds the header. `payload` is not checked or compressed."""
    now = int(time.time() * 1000)
    base, top = now if base is None else base, now if top is None else top
    covered = struct.pack(">hiqqqhii", attributes, count - 1 if last is None else last, base, top, *producer, count) + payload
    body = struct.pack(">ibI", -1, magic, crc32c(covered) ^ crc) + covered
    return struct.pack(">qi", first, len(body)) + body


def split_batches(data):
    batches, at = [], 0
    while at + 12 <= len(data) and (end := at + 12 + struct.unpack_from(">i", data, at + 8)[0]) <= len(data):
        batches.append(Batch(*struct.unpack_from(">qiibIhiqqqhii", data, at), data[at:end]))
        at = end
    return batches


def produce_body(batches, acks=-1):
    """Body of Produce version 8. `batches` has a list of (partition, batch) by topic."""
    body = struct.pack(">hhii", -1, acks, 30_000, len(batches))
    for topic, partitions in batches.items():
        body += string(topic) + struct.pack(">i", len(partitions))
        body += b"".join(struct.pack(">ii", partition, len(data)) + data for partition, data in partitions)
    return body


def produce_results(response):
    """For each partition in a `Reader` of Produce version 8: the error code, and the indexes of rejected records."""

    def partition():
        _, error, *_ = response.take("ihqqq")
        rejected = response.array(lambda: (response.take("i"), response.string())[0])
        response.string()
        return error, rejected

    def topic():
        response.string()
        return response.array(partition)

    return [result for results in response.array(topic) for result in results]


def fetch_body(topic, offset, bytes_max, wait_ms):
    """Body of Fetch version 4 for partition 0 of a topic."""
    head = struct.pack(">iiiibi", -1, wait_ms, 1, bytes_max, 0, 1) + string(topic)
    return head + struct.pack(">iiqi", 1, 0, offset, bytes_max)


def one_partition(topic, index):
    return struct.pack(">i", 1) + string(topic) + struct.pack(">ii", 1, index)


def send(address, api, version, body, timeout=TIMEOUT_SECONDS):
    """On a new connection."""
    return Response(exchange(address, frame(api, version, body), timeout))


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


def prefer_leader(address, topic, index, replicas):
    """Orders the replicas, and elects the first. The caller checks the result."""
    compact_topic = b"\2" + compact(topic)
    partition = struct.pack(f">BiB{len(replicas)}i", 2, index, len(replicas) + 1, *replicas)
    send(address, ALTER_REASSIGNMENTS, 0, struct.pack(">Bi", 0, 20_000) + compact_topic + partition + b"\0\0\0")
    send(address, ELECT_LEADERS, 1, b"\0" + one_partition(topic, index) + struct.pack(">i", 20_000))


class Client:
    """Keeps its connection."""

    def __init__(self, address, source="", timeout=TIMEOUT_SECONDS):
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), timeout, (source, 0))

    def call(self, key, version, body):
        self.socket.sendall(frame(key, version, body))
        return read_response(self.socket)

    def create(self, topic, configs, partitions=1, replicas=1):
        name = topic.encode()
        body = struct.pack(">i", 1) + string(topic) + struct.pack(">ihii", partitions, replicas, 0, len(configs))
        for key, value in configs:
            body += string(key) + string(value)
        response = self.call(CREATE_TOPICS, 2, body + struct.pack(">i?", 30_000, False))
        return struct.unpack(">h", response[10 + len(name) : 12 + len(name)])[0]

    def produce(self, topic, records):
        """Produces to partition 0 and returns the error code."""
        [(error, _)] = produce_results(Reader(self.call(PRODUCE, 8, produce_body({topic: [(0, records)]}))))
        return error
