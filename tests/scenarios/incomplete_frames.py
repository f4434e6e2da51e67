"""Measures the latency of a normal client while others send incomplete frames, or many large ones.

usage: incomplete_frames.py stall HOST:PORT SECONDS      1,000 loopback addresses send parts of frames
       incomplete_frames.py large HOST:PORT ADDRESSES   30 Produce requests of 100 MiB at once, from this number of addresses

Exits with 1 if a request of the normal client or one of the large requests fails.
"""

import asyncio
import multiprocessing
import os
import struct
import sys
import threading
import time

from kafka_client import Client, batch, record
from kafka_wire import Reader, frame, read_response, string
from waiting import wait_until

MIB = 1 << 20
ADDRESSES = [f"127.1.{n // 250}.{n % 250 + 1}" for n in range(1000)]
LARGE_REQUESTS, LARGE_PARTITIONS = 30, 100
# The broker may close a connection after 5 s. Each address connects at most this often.
RECONNECT_SECONDS = 1


class NormalClient:
    """A group member that also produces. Records the duration of each request."""

    def __init__(self, address):
        self.address, self.client, self.seconds = address, Client(address, timeout=120), {}
        self.has_failed = False
        self.topic = self.group = f"normal-{os.getpid()}"
        wait_for(lambda: self.client.create(self.topic, []), "creating a topic", {0, 36})
        wait_for(self.produce, "the first record")
        wait_for(self.join, "joining a group")

    def join(self):
        self.client.call(10, 0, string(self.group))
        protocol = struct.pack(">i", 1) + string("range") + struct.pack(">i", 0)
        body = string(self.group) + struct.pack(">i", 30_000) + string("") + string("consumer") + protocol
        response = Reader(self.client.call(11, 0, body))
        code, generation = response.take("hi")
        if code:
            return code
        # Skip the protocol and the leader; the third string is the member id.
        _, _, member = response.string(), response.string(), response.string()
        self.membership = string(self.group) + struct.pack(">i", generation) + string(member)
        return struct.unpack_from(">h", self.client.call(14, 0, self.membership + struct.pack(">i", 0)))[0]

    def api_versions(self):
        return struct.unpack_from(">h", Client(self.address, timeout=120).call(18, 0, b""))[0]

    def heartbeat(self):
        return struct.unpack_from(">h", self.client.call(12, 0, self.membership))[0]

    def produce(self):
        return self.client.produce(self.topic, batch([record(0, b"x" * 1000)]))

    def run(self, is_over):
        """Sends requests until is_over() and returns the median and maximum latency of each kind."""
        seconds = {"ApiVersions": [], "Heartbeat": [], "Produce": []}
        errors = []
        while not is_over():
            for name, request in zip(seconds, (self.api_versions, self.heartbeat, self.produce)):
                began = time.monotonic()
                code = request()
                seconds[name].append(time.monotonic() - began)
                if code:
                    self.has_failed = True
                    errors.append(f"{name}: error {code}")
                    # The member was removed from the group.
                    wait_for(self.join, "joining a group again")
            time.sleep(0.05)
        each = (f"{name} {sorted(of)[len(of) // 2] * 1000:.0f}/{max(of) * 1000:.0f}" for name, of in seconds.items())
        return f"{len(seconds['Produce'])} rounds, median/worst in ms: " + ", ".join([*each, *errors])


def wait_for(request, name, wanted=frozenset({0})):
    wait_until(request, name, 60, 0.1, accept=lambda code: code in wanted)


async def send_parts(address, parts, ends, count):
    """From each source address, sends a part of a frame, waits until the connection is closed, and connects again."""
    host, port = address.rsplit(":", 1)

    async def one(number, source):
        await asyncio.sleep(number / len(ADDRESSES))
        while time.monotonic() < ends:
            began = time.monotonic()
            try:
                reader, writer = await asyncio.open_connection(host, int(port), local_addr=(source, 0))
                with count.get_lock():
                    count.value += 1
                writer.write(parts[number % len(parts)])
                await asyncio.wait_for(reader.read(1), ends - time.monotonic())
                writer.transport.abort()
            except (OSError, asyncio.TimeoutError):
                pass
            await asyncio.sleep(RECONNECT_SECONDS - min(RECONNECT_SECONDS, time.monotonic() - began))

    await asyncio.gather(*(one(number, source) for number, source in enumerate(ADDRESSES)))


def run_load(*arguments):
    asyncio.run(send_parts(*arguments))


def stall(address, seconds):
    normal, seconds = NormalClient(address), float(seconds)
    quiet = time.monotonic() + 15
    print("no other client:", normal.run(lambda: time.monotonic() > quiet), flush=True)
    produce = frame(0, 8, b"")[4:]
    kinds = {
        "100 MiB frames that stop after 12 bytes": [(struct.pack(">i", 100 * MIB) + produce)[:12]],
        "frames of 60 KiB and 1 MiB that stop one byte before the end": [
            struct.pack(">i", size) + produce + bytes(size - len(produce) - 1) for size in (60 << 10, MIB)
        ],
    }
    for kind, parts in kinds.items():
        count, ends = multiprocessing.Value("i", 0), time.monotonic() + seconds
        load = multiprocessing.Process(target=run_load, args=(address, parts, ends, count))
        load.start()
        line = normal.run(lambda: time.monotonic() > ends)
        load.join()
        if load.exitcode or not count.value:
            sys.exit("the incomplete frames were not sent")
        print(f"{kind}, {count.value} from {len(ADDRESSES)} addresses: {line}", flush=True)
    if normal.has_failed:
        sys.exit("requests of the normal client failed")


def large(address, addresses):
    normal, topic = NormalClient(address), f"large-{os.getpid()}"
    wait_for(lambda: normal.client.create(topic, [], LARGE_PARTITIONS), "creating a topic", {0, 36})
    wait_for(lambda: normal.client.produce(topic, batch([record(0)])), "the first record")
    # One batch for each partition, 100 MiB in total.
    records = batch([record(0, os.urandom(MIB - 200))])
    partitions = b"".join(struct.pack(">ii", n, len(records)) + records for n in range(LARGE_PARTITIONS))
    body = struct.pack(">hhii", -1, -1, 120_000, 1) + string(topic) + struct.pack(">i", LARGE_PARTITIONS) + partitions
    request, seconds, failed = frame(0, 8, body), [], []
    began = time.monotonic()

    def send(source):
        try:
            client = Client(address, source, timeout=300)
            client.socket.sendall(request)
            response = read_response(client.socket)
            # 36 bytes per partition without an error message, starting with its index and the error code.
            codes = {struct.unpack_from(">h", response, 10 + len(topic) + 36 * n + 4)[0] for n in range(LARGE_PARTITIONS)}
            failed.extend(codes - {0})
        except OSError as error:
            failed.append(error)
        seconds.append(time.monotonic() - began)

    sources = [ADDRESSES[n % int(addresses)] for n in range(LARGE_REQUESTS)]
    threads = [threading.Thread(target=send, args=(source,)) for source in sources]
    for thread in threads:
        thread.start()
    line = normal.run(lambda: len(seconds) == LARGE_REQUESTS)
    print(f"{LARGE_REQUESTS} requests of {len(request) / MIB:.1f} MiB from {addresses} addresses:", end=" ")
    print(f"{LARGE_REQUESTS - len(failed)} succeeded, the first after {min(seconds):.1f} s, the last after {max(seconds):.1f} s")
    print(f"  the normal client: {line}", flush=True)
    if failed or normal.has_failed:
        sys.exit(f"failed: {failed}")


# The process of the load imports this file.
if __name__ == "__main__":
    {"stall": stall, "large": large}[sys.argv[1]](*sys.argv[2:])
