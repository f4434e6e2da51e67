"""The framing and the primitive types of the Kafka protocol.

In a flexible version, the tagged fields of a header count as the start of the body.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Awaitable, Callable
from typing import Any

CORRELATION_ID = struct.pack(">i", 1)


def string(text: str) -> bytes:
    data = text.encode()
    return struct.pack(">h", len(data)) + data


def compact(value: str | bytes) -> bytes:
    data = value.encode() if isinstance(value, str) else value
    return unsigned_varint(len(data) + 1) + data


def varint(n: int) -> bytes:
    return unsigned_varint((n << 1) ^ (n >> 63))


def unsigned_varint(n: int) -> bytes:
    out = b""
    while n > 0x7F:
        out += bytes([n & 0x7F | 0x80])
        n >>= 7
    return out + bytes([n])


class Reader:
    """Decodes the body of a response. A `form` is a format of `struct` without the byte order. Null is read as empty."""

    def __init__(self, data: bytes):
        self.data = data
        self.at = 0

    def take(self, form: str) -> Any:
        values = struct.unpack_from(">" + form, self.data, self.at)
        self.at += struct.calcsize(">" + form)
        return values if len(values) > 1 else values[0]

    def raw(self, length: int) -> bytes:
        return bytes(self.take(f"{max(length, 0)}s"))

    def sized(self, form: str) -> bytes:
        return self.raw(self.take(form))

    def string(self) -> str:
        return self.sized("h").decode()

    def compact_string(self) -> str:
        """Only lengths below 127 are supported."""
        return self.raw(self.take("B") - 1).decode()

    def array(self, item: Callable[[], Any]) -> list[Any]:
        return [item() for _ in range(self.take("i"))]


def frame(key: int, version: int, body: bytes, client_id: str = "raw") -> bytes:
    """Returns a request with its size and header."""
    header = struct.pack(">hh", key, version) + CORRELATION_ID + string(client_id)
    return struct.pack(">i", len(header) + len(body)) + header + body


def read_exactly(connection: socket.socket, count: int) -> bytes:
    data = b""
    while len(data) < count:
        piece = connection.recv(count - len(data))
        if not piece:
            raise ConnectionError("the broker closed the connection")
        data += piece
    return data


def read_response(connection: socket.socket) -> bytes:
    """Returns the body."""
    (size,) = struct.unpack(">i", read_exactly(connection, 4))
    return read_exactly(connection, size)[len(CORRELATION_ID) :]


async def read_response_async(read: Callable[[int], Awaitable[bytes]]) -> bytes:
    """Returns the body. `read` is like `StreamReader.readexactly`."""
    (size,) = struct.unpack(">i", await read(4))
    return (await read(size))[len(CORRELATION_ID) :]


def exchange(address: str, request: bytes, timeout: float) -> bytes:
    """Sends a frame on a new connection, and returns the body of the response."""
    host, port = address.rsplit(":", 1)
    with socket.create_connection((host, int(port)), timeout) as connection:
        connection.sendall(request)
        return read_response(connection)
