"""Measures the latency of an ordinary client before and during attacks by other connections.

usage: hostile_connections.py PLAINTEXT_HOST:PORT SSL_HOST:PORT CA_FILE SECONDS

The ordinary client sends one Produce request after the other (acks=all) over TLS. The others come from three other
addresses, and connect again when the broker closes them. Exits with 1 if a request of the ordinary client fails.
"""

import asyncio
import contextlib
import multiprocessing
import ssl
import struct
import sys
import time

from kafka_client import Client, batch, fetch_body, record
from kafka_wire import frame

MIB = 1 << 20
SOURCES = ["127.0.0.2", "127.0.0.3", "127.0.0.4"]
TOPIC, EMPTY_TOPIC = "ordinary", "empty"
RECONNECT_SECONDS = 1
REQUEST = frame(0, 8, bytes(1000))
REQUEST_OF_100_MIB = struct.pack(">i", 100 * MIB) + REQUEST[4:12]
# Fetches that wait for 24 days, each with a client id of 30 KB.
LONG_POLLS = frame(1, 4, fetch_body(EMPTY_TOPIC, 0, MIB, 2**31 - 1), client_id="x" * 30_000) * 2


def client_hello():
    """The first message of a TLS handshake."""
    sent = ssl.MemoryBIO()
    connection = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), sent, server_hostname="localhost")
    with contextlib.suppress(ssl.SSLWantReadError):
        connection.do_handshake()
    return sent.read()


HELLO = client_hello()
# The number of connections, the bytes that they send to each kind of listener, and how many of these per second.
ATTACKS = {
    "TLS handshakes that never finish": (10_000, {"SSL": HELLO}, MIB),
    "one byte per second": (1_000, {"PLAINTEXT": REQUEST, "SSL": HELLO}, 1),
    "TLS to PLAINTEXT, and the reverse": (1_000, {"PLAINTEXT": HELLO, "SSL": REQUEST}, MIB),
    "12 bytes of a frame of 100 MiB": (100, {"PLAINTEXT": REQUEST_OF_100_MIB}, MIB),
    "long polls of 30 KB": (6_000, {"PLAINTEXT": LONG_POLLS}, MIB),
}


async def send(source, address, data, bytes_per_second, opened):
    """Returns when the broker has closed the connection."""
    host, port = address.rsplit(":", 1)
    reader, writer = await asyncio.open_connection(host, int(port), local_addr=(source, 0))
    opened.value += 1
    closed = asyncio.ensure_future(reader.read())
    try:
        for start in range(0, len(data), bytes_per_second):
            writer.write(data[start : start + bytes_per_second])
            if (await asyncio.wait([closed], timeout=1))[0]:
                break
        await closed
    finally:
        closed.cancel()
        writer.transport.abort()


async def attack(addresses, name, opened):
    connections, data, bytes_per_second = ATTACKS[name]

    async def one(number):
        listener = list(data)[number % len(data)]
        while True:
            with contextlib.suppress(OSError):
                await send(SOURCES[number % len(SOURCES)], addresses[listener], data[listener], bytes_per_second, opened)
            await asyncio.sleep(RECONNECT_SECONDS)

    await asyncio.gather(*(one(number) for number in range(connections)))


def run_attack(*arguments):
    asyncio.run(attack(*arguments))


def connect(address, ca):
    client = Client(address, timeout=120)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(ca)
    client.socket = context.wrap_socket(client.socket, server_hostname=address.rsplit(":", 1)[0])
    return client


def measure(client, seconds):
    """Returns the median, the 99th percentile and the maximum in ms."""
    taken, ends = [], time.monotonic() + seconds
    while time.monotonic() < ends:
        began = time.monotonic()
        code = client.produce(TOPIC, batch([record(0, b"x" * 1000)]))
        taken.append((time.monotonic() - began) * 1000)
        if code:
            sys.exit(f"a request of the ordinary client failed with error {code}")
        time.sleep(0.01)
    taken.sort()
    return "".join(f"{taken[int(len(taken) * part)]:>8.0f}" for part in (0.5, 0.99)) + f"{taken[-1]:>8.0f}"


def main(plaintext, encrypted, ca, seconds):
    client = connect(encrypted, ca)
    if code := client.create(TOPIC, []) or client.create(EMPTY_TOPIC, []):
        sys.exit(f"creating a topic: error {code}")
    # The topic has no leader yet.
    while client.produce(TOPIC, batch([record(0)])) in (3, 5, 6):
        time.sleep(0.1)
    print("Produce of an ordinary client, in ms", f"{'before':>26}{'during':>24}")
    print(f"{'connections':<38}{'opened':>8}" + f"{'p50':>8}{'p99':>8}{'worst':>8}" * 2, flush=True)
    addresses = {"PLAINTEXT": plaintext, "SSL": encrypted}
    for name, (connections, _, _) in ATTACKS.items():
        before = measure(client, float(seconds))
        opened = multiprocessing.Value("i", 0)
        attacker = multiprocessing.Process(target=run_attack, args=(addresses, name, opened), daemon=True)
        attacker.start()
        during = measure(client, float(seconds))
        attacker.kill()
        attacker.join()
        print(f"{f'{connections} {name}':<38}{opened.value:>8}{before}{during}", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
