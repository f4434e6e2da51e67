"""Measures a broker's memory and the latency of one normal client while many other clients of one kind are connected.

usage: many_connections.py KIND HOST:PORT BROKER_PID SECONDS PEAK_MIB_MAX

kinds: offer   200 connections write as fast as the broker accepts
       idle    10,000 connections send one request and stay open
       slow    1,000 connections fetch megabytes, read them slowly, and connect again when they are closed

Exits with 1 if a request of the normal client fails, or if the broker uses more than PEAK_MIB_MAX.
"""

import asyncio
import os
import socket
import struct
import sys
import time

from kafka_client import Client, batch, fetch_body, produce_body, record
from kafka_wire import frame, read_response_async

MIB = 1 << 20
OFFERERS, PIPELINED = 200, 4
IDLERS = 10_000
READERS, TRICKLE_BYTES = 1_000, 2_048
READ_BATCHES = 128
TOPICS = {name: f"{name}-{os.getpid()}" for name in ("load", "normal")}


def megabyte():
    return batch([record(0, os.urandom(MIB - 200))])


class Broker:
    """Resource usage of the broker's process."""

    def __init__(self, pid):
        self.pid = pid

    def status(self, key):
        with open(f"/proc/{self.pid}/status") as lines:
            return next(int(line.split()[1]) // 1024 for line in lines if line.startswith(key + ":"))

    def cpu_seconds(self):
        with open(f"/proc/{self.pid}/stat") as stat:
            fields = stat.read().rsplit(") ", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def reset_peak(self):
        with open(f"/proc/{self.pid}/clear_refs", "w") as refs:
            refs.write("5")


class NormalClient:
    """A client that repeatedly produces a small batch and fetches it."""

    def __init__(self, address):
        self.client, self.offset = Client(address), 0
        self.produced, self.fetched = [], []

    def round(self):
        began = time.monotonic()
        code = self.client.produce(TOPICS["normal"], batch([record(0)]))
        if code:
            raise RuntimeError(f"produce: error {code}")
        acked = time.monotonic()
        while True:
            response = self.client.call(1, 4, fetch_body(TOPICS["normal"], self.offset, MIB, 500))
            name = len(TOPICS["normal"])
            code, records = struct.unpack_from(">h", response, 18 + name)[0], struct.unpack_from(">i", response, 40 + name)[0]
            if code:
                raise RuntimeError(f"fetch: error {code}")
            if records > 0:
                break
        self.offset += 1
        self.produced.append(acked - began)
        self.fetched.append(time.monotonic() - acked)

    def run(self, until):
        while not until.is_set():
            self.round()
            time.sleep(0.1)

    def line(self):
        def of(times):
            times = sorted(times)
            return f"p50 {times[len(times) // 2] * 1000:.0f} ms, worst {times[-1] * 1000:.0f} ms"

        return f"{len(self.produced)} rounds; produce {of(self.produced)}; fetch {of(self.fetched)}"


async def offer(host, port, ends, counts):
    request = frame(0, 8, produce_body({TOPICS["load"]: [(0, megabyte())]}))
    loop = asyncio.get_running_loop()

    # A StreamWriter would copy all unsent requests at once. The broker closes a connection whose frame stalls meanwhile.
    async def send(sock, window):
        while True:
            await window.acquire()
            await loop.sock_sendall(sock, request)

    async def receive(sock, size):
        data = b""
        while len(data) < size:
            piece = await loop.sock_recv(sock, size - len(data))
            if not piece:
                raise ConnectionError("the broker closed the connection")
            data += piece
        return data

    async def one():
        with socket.socket() as sock:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sock.setblocking(False)
            await loop.sock_connect(sock, (host, port))
            window = asyncio.Semaphore(PIPELINED)
            sender = asyncio.create_task(send(sock, window))
            while time.monotonic() < ends:
                response = await read_response_async(lambda size: receive(sock, size))
                window.release()
                code = struct.unpack_from(">h", response, 4 + 2 + len(TOPICS["load"]) + 8)[0]
                counts[f"responses with error code {code}"] = counts.get(f"responses with error code {code}", 0) + 1
            sender.cancel()
            await asyncio.wait([sender])

    await asyncio.gather(*(one() for _ in range(OFFERERS)))


async def idle(host, port, ends, counts):
    request = frame(18, 0, b"")
    writers = []

    async def one():
        reader, writer = await asyncio.open_connection(host, port)
        writer.write(request)
        await read_response_async(reader.readexactly)
        writers.append(writer)

    for start in range(0, IDLERS, 200):
        await asyncio.gather(*(one() for _ in range(min(200, IDLERS - start))))
    counts["open"] = len(writers)
    await asyncio.sleep(max(0, ends - time.monotonic()))
    for writer in writers:
        writer.transport.abort()


async def slow(host, port, ends, counts):
    loop = asyncio.get_running_loop()

    async def one(number):
        position = number
        while time.monotonic() < ends:
            sock = socket.socket()
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            sock.setblocking(False)
            try:
                await loop.sock_connect(sock, (host, port))
                await loop.sock_sendall(sock, frame(1, 4, fetch_body(TOPICS["load"], position % READ_BATCHES, 8 * MIB, 500)))
                while time.monotonic() < ends:
                    piece = await loop.sock_recv(sock, TRICKLE_BYTES)
                    if not piece:
                        break
                    counts["bytes read"] = counts.get("bytes read", 0) + len(piece)
                    await asyncio.sleep(1)
            except OSError:
                pass
            finally:
                sock.close()
            counts["closed by the broker"] = counts.get("closed by the broker", 0) + (time.monotonic() < ends)
            position += 37
            await asyncio.sleep(0.5)

    readers = [asyncio.create_task(one(number)) for number in range(READERS)]
    await asyncio.sleep(max(0, ends - time.monotonic()))
    for reader in readers:
        reader.cancel()
    await asyncio.gather(*readers, return_exceptions=True)


def prepare(kind, address):
    client = Client(address)
    for topic in TOPICS.values():
        code = client.create(topic, [("max.message.bytes", str(2 * MIB))])
        if code:
            sys.exit(f"creating {topic}: error {code}")
        while client.produce(topic, batch([record(0)])) == 3:
            time.sleep(0.1)
    if kind == "slow":
        records = megabyte()
        for _ in range(READ_BATCHES):
            code = client.produce(TOPICS["load"], records)
            if code:
                sys.exit(f"filling: error {code}")


async def main(kind, address, pid, seconds, peak_mib_max):
    host, port = address.rsplit(":", 1)
    broker, counts, until = Broker(int(pid)), {}, asyncio.Event()
    prepare(kind, address)
    normal = NormalClient(address)
    normal.offset = 1
    broker.reset_peak()
    before, cpu, began = broker.status("VmRSS"), broker.cpu_seconds(), time.monotonic()
    ends = began + float(seconds)
    running = asyncio.get_running_loop().run_in_executor(None, normal.run, until)
    try:
        await {"offer": offer, "idle": idle, "slow": slow}[kind](host, int(port), ends, counts)
    finally:
        until.set()
    during, peak, elapsed = broker.status("VmRSS"), broker.status("VmHWM"), time.monotonic() - began
    cpu = broker.cpu_seconds() - cpu
    await running
    await asyncio.sleep(5)
    print(f"{kind}: {', '.join(f'{count} {name}' for name, count in sorted(counts.items()))} in {elapsed:.0f} s")
    print(f"  broker: {before} MiB before, {during} at the end, peak {peak}, {broker.status('VmRSS')} five seconds after")
    print(f"  broker: {cpu:.1f} CPU-seconds, {100 * cpu / elapsed:.0f} % of a core")
    print(f"  the normal client: {normal.line()}", flush=True)
    if peak > int(peak_mib_max):
        sys.exit(f"{kind}: the broker used {peak} MiB, more than {peak_mib_max}")


asyncio.run(main(*sys.argv[1:]))
