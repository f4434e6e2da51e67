"""A minimal Kafka client for tests that need to send raw bytes: record batches and a few requests."""

import gzip
import socket
import struct
import time

from kafka_wire import frame, read_response, string, varint

GZIP = 1
POLY = 0x82F63B78
TABLE = []
for n in range(256):
    for _ in range(8):
        n = (n >> 1) ^ (POLY if n & 1 else 0)
    TABLE.append(n)


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc = TABLE[(crc ^ byte) & 0xFF] ^ (crc >> 8)
    return crc ^ 0xFFFFFFFF


def record(delta, value=b"value", key=b"key", time_delta=0, length=None):
    key = varint(-1) if key is None else varint(len(key)) + key
    body = b"\0" + varint(time_delta) + varint(delta) + key + varint(len(value)) + value + varint(0)
    return varint(len(body) if length is None else length) + body


def batch(records, attributes=0, count=None, last=None, base=None, top=None, producer=(-1, -1, -1), magic=2, crc=0, first=0):
    now = int(time.time() * 1000)
    base, top = now if base is None else base, now if top is None else top
    count = len(records) if count is None else count
    payload = b"".join(records)
    if attributes & 7 == GZIP:
        payload = gzip.compress(payload)
    covered = struct.pack(">hiqqqhii", attributes, count - 1 if last is None else last, base, top, *producer, count)
    covered += payload
    body = struct.pack(">ibI", -1, magic, crc32c(covered) ^ crc) + covered
    return struct.pack(">qi", first, len(body)) + body


def produce_body(topic, records):
    """Body of Produce version 8 for partition 0 of a topic, with acks=all."""
    return struct.pack(">hhii", -1, -1, 30_000, 1) + string(topic) + struct.pack(">iii", 1, 0, len(records)) + records


def fetch_body(topic, offset, bytes_max, wait_ms):
    """Body of Fetch version 4 for partition 0 of a topic."""
    head = struct.pack(">iiiibi", -1, wait_ms, 1, bytes_max, 0, 1) + string(topic)
    return head + struct.pack(">iiqi", 1, 0, offset, bytes_max)


class Client:
    def __init__(self, address, source="", timeout=30):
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
        response = self.call(19, 2, body + struct.pack(">i?", 30_000, False))
        return struct.unpack(">h", response[10 + len(name) : 12 + len(name)])[0]

    def produce(self, topic, records):
        """Produces to partition 0 and returns the error code."""
        name = topic.encode()
        response = self.call(0, 8, produce_body(topic, records))
        return struct.unpack(">h", response[4 + 2 + len(name) + 4 + 4 : 4 + 2 + len(name) + 4 + 4 + 2])[0]
