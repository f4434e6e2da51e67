"""Runs the faults on one system after the other, and prints the table. See run.sh."""

import collections
import contextlib
import json
import math
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from time import monotonic, sleep

from clients import COMMANDS, PADDING_BYTES, RECORDS_PER_SECOND, Client
from confluent_kafka import Producer
from counts import count, longest_stall
from systems import LINK_BYTES_PER_SECOND, Kafka, Milepost, tc
from waiting import wait_until

# Longer than the request timeouts of all clients. That of librdkafka is 60 s.
FROZEN_SECONDS = 70
CUT_OFF_SECONDS = 45
KILLED_SECONDS = 15
BURST_SECONDS = 20
# The load of a burst, as a multiple of the capacity.
BURST_FACTOR = 3
# Longer than the election timeouts of both systems.
SLOW_SYNC_MS = 2000
SLOW_BEFORE_CRASH_SECONDS = 10
SLOW_AFTER_CRASH_SECONDS = 60
# Longer than Java's delivery.timeout.ms.
OUTAGE_SECONDS = 150
RECOVERY_SECONDS_MAX = 180

# The cells of the table, by fault and client, and then by column.
Results = dict[tuple[str, str], dict[str, float]]


def frozen(cluster: Milepost, victim: int, _: list[Client]) -> None:
    cluster.processes[victim].send_signal(signal.SIGSTOP)
    sleep(FROZEN_SECONDS)
    cluster.processes[victim].send_signal(signal.SIGCONT)


def cut_off(cluster: Milepost, victim: int, _: list[Client]) -> None:
    cluster.cut([victim], cluster.others(victim))
    sleep(CUT_OFF_SECONDS)
    cluster.reconnect()


def killed(cluster: Milepost, victim: int, _: list[Client]) -> None:
    cluster.stop_brokers(victim)
    sleep(KILLED_SECONDS)
    cluster.start_broker(victim)
    cluster.wait_for_ready(victim)


def rolling_restart(cluster: Milepost, _victim: int, _: list[Client]) -> None:
    for n in cluster.all:
        cluster.restart(n, how=signal.SIGTERM)
        sleep(5)


def burst(cluster: Milepost, _victim: int, clients: list[Client]) -> None:
    """There are as many zones as brokers. The limit stays until the clients have ended."""
    cluster.limit_links()
    for client in clients:
        client.pipelined_padding = BURST_FACTOR * LINK_BYTES_PER_SECOND // (len(clients) * RECORDS_PER_SECOND)
    sleep(BURST_SECONDS)
    for client in clients:
        client.pipelined_padding = PADDING_BYTES


def slow_disk_and_crash(cluster: Milepost, victim: int, _: list[Client]) -> None:
    """After the crash, each commit and each election needs the slow disk."""
    slow = cluster.others(victim, cluster.controller())[0]
    cluster.shim(slow, sync_ms=SLOW_SYNC_MS)
    sleep(SLOW_BEFORE_CRASH_SECONDS)
    cluster.stop_brokers(victim)
    sleep(SLOW_AFTER_CRASH_SECONDS)
    cluster.shim(slow)
    cluster.start_broker(victim)
    cluster.wait_for_ready(victim)


def outage(cluster: Milepost, _victim: int, _: list[Client]) -> None:
    cluster.stop_storage_for(OUTAGE_SECONDS)


FAULTS = {fault.__name__: fault for fault in (frozen, cut_off, killed, rolling_restart, burst, slow_disk_and_crash, outage)}


def note(text: str) -> None:
    print(time.strftime("%T"), text, file=sys.stderr, flush=True)


def wait_at_most(seconds: float, is_done: Callable[[], bool]) -> None:
    """A cluster that does not recover is a result."""
    deadline = monotonic() + seconds
    while not is_done() and monotonic() < deadline:
        sleep(1)


def run_clients(cluster: Milepost, fault: str, victim: int, topics: list[str]) -> dict[Client, float]:
    """Returns the longest stall of each client, which is infinite if the client has not recovered.

    Each fault has new clients, because old ones may still avoid the previous victim.
    """
    with contextlib.ExitStack() as stack:
        clients = []
        for name in COMMANDS:
            clients.append(Client(name, cluster.client(None)["bootstrap.servers"], topics, cluster.directory / f"{fault}-{name}.log"))
            stack.callback(clients[-1].process.kill)
        wait_until(lambda: all(client.works_since(0) for client in clients), "the clients", 90)
        sleep(3)
        note(f"{fault} begins")
        began = monotonic()
        FAULTS[fault](cluster, victim, clients)
        note(f"{fault} ends")
        healed = monotonic()
        sleep(5)
        wait_at_most(RECOVERY_SECONDS_MAX, lambda: all(client.works_since(healed) for client in clients))
        for client in clients:
            client.stopping.set()
        wait_at_most(healed + RECOVERY_SECONDS_MAX - monotonic(), lambda: all(client.has_all_results() for client in clients))
        for client in clients:
            history = {"began": began, "records": [vars(record) for record in client.records]}
            (cluster.directory / f"{fault}-{client.name}.json").write_text(json.dumps(history))
        return {client: longest_stall(client.records, began, monotonic()) if client.works_since(healed) else math.inf for client in clients}


def read_log(cluster: Milepost, topics: list[str]) -> dict[str, list[int]]:
    """The numbers of each client's records. A last record with acks=all moves the high watermark behind all others."""
    producer = Producer(cluster.client("az1"))
    for topic in topics:
        producer.produce(topic, "end:0")
    assert producer.flush(60) == 0, "the last records"
    log = collections.defaultdict(list)
    for message in cluster.read("az1", [(topic, 0) for topic in topics]):
        client, number = message.value().decode().split(":")
        log[client].append(int(number))
    return log


def run_fault(cluster: Milepost, fault: str, victim: int) -> Results:
    topics = [f"{fault.replace('_', '-')}-{n}" for n in cluster.all]
    for topic, leader in zip(topics, cluster.all, strict=True):
        cluster.create_topic(topic, leader)
    cluster.wait_until_healthy()
    stalls = run_clients(cluster, fault, victim, topics)
    if fault == "burst":
        tc("qdisc del dev lo root")
    cluster.wait_until_healthy()
    log = read_log(cluster, topics)
    results: Results = {}
    for client, stall in stalls.items():
        results[fault, client.name] = {**count(client.records, log[client.name]), "longest stall (s)": round(stall, 1)}
        errors = collections.Counter(re.sub(r"\d+", "N", record.error) for record in client.records if record.error)
        pending = sum(record.is_pending() for record in client.records)
        note(f"  {client.name}: {len(client.records)} records, {pending} without a result, {results[fault, client.name]}, {dict(errors)}")
    return results


def run_day(system: str) -> Results:
    directory = Path(os.environ["TEST_DIR"]).resolve() / system
    directory.mkdir()
    cluster = {"Milepost": Milepost, "Kafka": Kafka}[system](directory)
    results: Results = {}
    try:
        cluster.start()
        for turn, fault in enumerate(sys.argv[1:] or FAULTS):
            controller = cluster.controller()
            # Victims alternate: Milepost avoids a broker for five minutes after a second fault.
            victim = cluster.others(controller)[turn % 2]
            note(f"{system}: controller {controller}, victim {victim}")
            results |= run_fault(cluster, fault, victim)
    finally:
        cluster.stop()
    return results


def print_table(days: dict[str, Results]) -> None:
    first = next(iter(days.values()))
    columns = list(next(iter(first.values())))
    print(f"Each cell has {' / '.join(days)}.\n")
    print("| fault | client |", " | ".join(columns), "|")
    print("|---|---|" + "--:|" * len(columns))
    for fault, client in first:
        cells = (" / ".join(str(day[fault, client][column]).replace("inf", "no end") for day in days.values()) for column in columns)
        print(f"| {fault.replace('_', ' ')} | {client} |", " | ".join(cells), "|")


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    # With the 64 KiB of loopback, the queue of a limited link would hold only three packets.
    subprocess.run(["ip", "link", "set", "lo", "up", "mtu", "1500", "gso_max_size", "8192"], check=True)
    days = {system: run_day(system) for system in os.environ.get("SYSTEMS", "Milepost Kafka").split()}
    print_table(days)
    broken = [row for row, cells in days.get("Milepost", {}).items() if cells["lost"] or cells["old attempts"]]
    assert not broken, f"Milepost has lost records or stored old attempts: {broken}"


main()
