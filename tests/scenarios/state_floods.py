"""Adds replicated state of one kind until it is refused. See state_floods.sh.

usage: state_floods.py KIND MILEPOST LOG_DIRECTORY BOOTSTRAP METRICS_ADDRESS…
"""

import itertools
import re
import struct
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import urlopen

from kafka_client import PRODUCE, Client, batch, produce_body, produce_results, record
from kafka_wire import Reader, compact, string, unsigned_varint
from waiting import wait_until

KIND, MILEPOST, LOGS, BOOTSTRAP, *METRICS = sys.argv[1:]
NOT_LEADER, TIMED_OUT, LOADING, NOT_AVAILABLE, NOT_COORDINATOR, NOT_ENOUGH_REPLICAS, POLICY_VIOLATION = 6, 7, 14, 15, 16, 19, 44
NOT_CONTROLLER = 41
PARTITIONS = 1000
REFUSALS_MIN = 30
# Two for each broker. A request for another coordinator has no effect.
CLIENTS = [Client(address, timeout=120) for address in BOOTSTRAP.split(",") * 2]
ADDRESSES = dict(zip(CLIENTS, BOOTSTRAP.split(",") * 2, strict=True))
NUMBERS = itertools.count(1)


def array(items):
    items = list(items)
    return struct.pack(">i", len(items)) + b"".join(items)


def compact_array(items):
    """Adds the tagged fields of each item."""
    items = list(items)
    return unsigned_varint(len(items) + 1) + b"".join(item + b"\0" for item in items)


def names(n, count):
    return [f"{n}-{index}-".ljust(1000, "x") for index in range(count)]


def admin_code(response, code_at):
    """Of the first item, unless any item is refused with the message."""
    return POLICY_VIOLATION if MESSAGE.encode() in response else struct.unpack_from(">h", response, code_at)[0]


def produce(client, producer, partitions=PARTITIONS, sequence=0):
    records = batch([record(0)], producer=(producer, 0, sequence))
    response = client.call(PRODUCE, 8, produce_body({"t": [(index, records) for index in range(partitions)]}))
    code = max(error for error, _ in produce_results(Reader(response)))
    return code if code != NOT_ENOUGH_REPLICAS or b"no memory for more producers" in response else TIMED_OUT


def init_id(client, n, length=30_000):
    return Reader(client.call(22, 0, string(f"{n}-".ljust(length, "x")) + struct.pack(">i", 60_000))).take("ih")[1]


def commit(client, n, partitions=500):
    offsets = array(struct.pack(">iq", index, 1) + string("") for index in range(partitions))
    body = string(f"g{n}") + struct.pack(">i", -1) + string("") + struct.pack(">q", -1) + array([string("t") + offsets])
    return struct.unpack(">h", client.call(8, 2, body)[-2:])[0]


def join(client, n):
    protocols = array([string("p") + struct.pack(">i", 200_000) + bytes(200_000)])
    body = string(f"g{n}") + struct.pack(">ii", 1_800_000, 1_800_000) + string("") + string("other") + protocols
    return Reader(client.call(11, 3, body)).take("ih")[1]


def set_share_offsets(client, n):
    partitions = compact_array(struct.pack(">iq", index, 0) for index in range(PARTITIONS))
    response = client.call(91, 0, b"\0" + compact(f"{n}-".ljust(250, "x")) + compact_array([compact("t") + partitions]) + b"\0")
    last_partition = response.rfind(struct.pack(">i", PARTITIONS - 1))
    return struct.unpack_from(">h", response, 5)[0] or struct.unpack_from(">h", response, last_partition + 4)[0]


def create_topic(client, n, partitions=PARTITIONS):
    body = array([string(f"t{n}") + struct.pack(">ihii", partitions, 3, 0, 0)]) + struct.pack(">i?", 100_000, False)
    return admin_code(client.call(19, 2, body), 8 + len(string(f"t{n}")))


def set_configs(client, n):
    config = array([string("consumer.session.timeout.ms") + b"\0" + string("50000")])
    return admin_code(client.call(44, 0, array(b"\x20" + string(name) + config for name in names(n, 300)) + b"\0"), 8)


def set_quotas(client, n):
    limit = array([string("producer_byte_rate") + struct.pack(">d?", 1e6, False)])
    entities = (array(string(part) + string(name) for part in ("user", "client-id")) for name in names(n, 300))
    return admin_code(client.call(49, 0, array(entity + limit for entity in entities) + b"\0"), 8)


def create_users(client, n):
    credential = struct.pack(">bi", 1, 4096) + compact(bytes(1000)) + compact(bytes(32))
    response = client.call(51, 0, b"\0\1" + compact_array(compact(name) + credential for name in names(n, 300)) + b"\0")
    return admin_code(response, 9 + 1000)


def create_acls(client, n):
    acls = (b"\2" + string(name) + b"\3" + string("User:a") + string("*") + b"\3\3" for name in names(n, 300))
    return admin_code(client.call(30, 1, array(acls)), 8)


# The request, the error code of its refusal, and the name in the message.
ADD, REFUSAL, NAME = {
    "producers": (produce, NOT_ENOUGH_REPLICAS, "producers"),
    "transactional_ids": (init_id, NOT_AVAILABLE, "transactional ids"),
    "groups": (commit, NOT_AVAILABLE, "groups and offsets"),
    "members": (join, NOT_AVAILABLE, "members of groups"),
    "share_partitions": (set_share_offsets, NOT_AVAILABLE, "share partitions"),
    "topics": (create_topic, POLICY_VIOLATION, "topics and partitions"),
    "configs": (set_configs, POLICY_VIOLATION, "configs"),
    "quotas": (set_quotas, POLICY_VIOLATION, "quotas"),
    "users": (create_users, POLICY_VIOLATION, "users"),
    "acls": (create_acls, POLICY_VIOLATION, "ACLs"),
}[KIND]
MESSAGE = f"no memory for more {NAME}"


def scrape():
    return [urlopen(f"http://{address}/metrics", timeout=60).read().decode() for address in METRICS]


def metric(text, name):
    """The sum of all series."""
    return sum(map(float, re.findall(rf"(?m)^milepost_{name}(?:{{.*}})? (\S+)", text)))


def used_percent():
    return round(100 * max(metric(text, "state_bytes") / metric(text, "state_limit_bytes") for text in scrape()))


def attempt(client, request):
    """Connects again like a stock client: on a busy machine, a broker that misses heartbeats closes its connections."""
    try:
        return request(client)
    except ConnectionError:
        client.socket = Client(ADDRESSES[client], timeout=120).socket
        return TIMED_OUT


def flood(pool, count):
    """Each client sends this many requests. Returns the number of refusals."""
    shares = pool.map(lambda client: [attempt(client, lambda of: ADD(of, next(NUMBERS))) for _ in range(count)], CLIENTS)
    codes = list(itertools.chain.from_iterable(shares))
    assert set(codes) <= {0, REFUSAL, NOT_LEADER, NOT_CONTROLLER, TIMED_OUT, LOADING, NOT_COORDINATOR}, codes
    return codes.count(REFUSAL)


def find_coordinators(client):
    return max(Reader(client.call(10, 1, string("x") + key_type)).take("ih")[1] for key_type in (b"\0", b"\1"))


def succeeds(what, request):
    wait_until(lambda: any(attempt(client, request) == 0 for client in CLIENTS[:3]), what, 60)


def use_existing_clients(sequence):
    succeeds("the existing producer", lambda client: produce(client, 0, 1, sequence))
    succeeds("the existing group", lambda client: commit(client, 0, 1))
    succeeds("the existing transactional id", lambda client: init_id(client, 0, 1))


def health():
    return subprocess.run([MILEPOST, "health", "--bootstrap", BOOTSTRAP], capture_output=True, text=True, check=False)


def main():
    assert CLIENTS[0].create("t", [], PARTITIONS, 3) == 0
    succeeds("the coordinators", find_coordinators)
    use_existing_clients(0)
    assert "replicated state" not in health().stdout
    with ThreadPoolExecutor(len(CLIENTS)) as pool:
        # A step adds up to 6 %.
        count, percent = 1, 0
        while percent <= 82:
            assert flood(pool, count) == 0, f"refused from {percent} % on"
            before, percent = percent, used_percent()
            count *= 2 if percent - before < 2 and percent < 40 else 1
        warned = wait_until(health, "a warning", 30, accept=lambda result: "replicated state is nearly full" in result.stdout)
        assert warned.returncode == 1 and KIND.replace("_", " ") in warned.stdout, warned.stdout
        assert not any(metric(text, "state_refusals_total") for text in scrape())
        refusals = 0
        while refusals < REFUSALS_MIN:
            refusals += flood(pool, count)
            assert used_percent() < 125, "the flood is not refused"
    assert any(MESSAGE in log.read_text() for log in Path(LOGS).glob("broker*")), "no log names the kind"
    use_existing_clients(1)
    if KIND == "groups":
        succeeds("a new transactional id", lambda client: init_id(client, 1, 1))
    else:
        succeeds("a new group", lambda client: commit(client, -1, 1))
    print(f"health warned at {percent} %; after {next(NUMBERS)} requests the state takes {used_percent()} % of its memory")


main()
