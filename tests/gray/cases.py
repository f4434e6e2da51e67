"""The faults. Each is a function of the cluster and the victim, and lasts until `cluster.healed` is set."""

import random
import resource
import signal
import socket
import struct
import subprocess
import sys
from dataclasses import dataclass, replace
from pathlib import Path

import attempts
import outages
import overloaded_loops
import undo
from clocks import recover_from_future_times, wrong_clock
from cluster import KAFKA, PEER, STORE, ZONES, host, spawn, zone_of
from confluent_kafka import Producer
from dead_letters import dead_letters, share_reads_hang
from kafka_wire import frame, string
from overload import falling_link, reconnect_storm, saturated_link
from undo_agreement import undo_agrees
from waiting import wait_until

YEAR = 365 * 86400


@dataclass
class Case:
    fault: object
    # What `health` must say of the impaired broker. With `None`, no broker may be impaired at any time. Empty for no check.
    cause: str | None
    brokers: int = 3
    # Otherwise the victim leads a shard in another zone.
    hits_controller: bool = False
    store: str = "s3"
    # Only a timeout shows such a fault to clients. They get timeouts of 10 s instead of their defaults.
    hides_broker: bool = False
    # The longest time for an operation after the recovery. `None` if no cluster could work during the fault.
    seconds_max: float | None = 5
    seconds: int = 42
    terms_max: int = 9
    has_java: bool = False
    # Brokers call each other by names, whose addresses can change.
    has_names: bool = False
    # Otherwise the fault is a function of the cluster alone, with its own clients and checks.
    has_load: bool = True


def no_store(cluster, *brokers):
    cluster.drop(brokers, [0], f"tcp dport {STORE}")


def slow_store(cluster, victim):
    cluster.store_delay = lambda address: 3 * (address == host(victim))


def erratic_store(cluster, _):
    rng = random.Random(1)
    cluster.store_delay = lambda _: 3 * (rng.random() < 0.15)


def follow_runbook(cluster, victim):
    """With the automatic move turned off, a drain moves the clients."""
    cluster.must("config set milepost.impaired.avoid=false")
    cluster.expire_keys(victim)
    wait_until(lambda: "is impaired" in cluster.problems(), "the report of health", 30)
    assert cluster.leader_zones(zone_of(victim)) == {zone_of(victim)}
    cluster.must(f"brokers drain {victim}")
    cluster.healed.wait()
    cluster.must("config unset milepost.impaired.avoid")
    cluster.must(f"brokers drain {victim} --cancel")


def cut_between_followers(cluster, victim):
    other, cluster.witness = cluster.witness, cluster.controller
    cluster.cut([victim], [other])


def pause(cluster, brokers, stopped, running):
    def cycle(n):
        rng = random.Random(n)
        while not cluster.healed.wait(running * rng.uniform(0.8, 1.2)):
            cluster.processes[n].send_signal(signal.SIGSTOP)
            cluster.healed.wait(stopped * rng.uniform(0.8, 1.2))
            cluster.processes[n].send_signal(signal.SIGCONT)

    for thread in [spawn(cycle, n) for n in brokers]:
        thread.join()


def flap(cluster, victim):
    while not cluster.healed.is_set():
        cluster.cut([victim], [0, *cluster.others(victim)])
        cluster.healed.wait(5)
        cluster.reconnect()
        cluster.healed.wait(5)
    moves = 1 + 2 * len(cluster.logged("broker no longer impaired"))
    assert moves <= 3
    return f"{moves} moves of clients"


def no_descriptors(cluster, victim):
    pid = cluster.processes[victim].pid
    limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (3, limits[1]))
    cluster.healed.wait()
    resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)


def stop_without_store(cluster, victim):
    no_store(cluster, victim)
    cluster.healed.wait(10)
    cluster.stop_brokers(victim, how=signal.SIGTERM)
    cluster.healed.wait()
    cluster.reconnect()
    cluster.restart(victim)


def drop_store_connections(cluster, _):
    """As a NAT gateway that has forgotten them."""
    sockets = subprocess.check_output(["ss", "-Htn", f"dport = {STORE}"], text=True)
    ports = {line.split()[3].split(":")[1] for line in sockets.splitlines()}
    cluster.drop(cluster.all, [0], f"tcp dport {STORE} tcp sport {{ {','.join(ports)} }}")


def change_addresses(cluster, brokers):
    cluster.stop_brokers(*brokers)
    cluster.drop(cluster.all, brokers, f"tcp dport {PEER}")
    for n in brokers:
        cluster.start_broker(n, peer_address=f"127.0.1.{n}")


def isolate_coordinator(cluster):
    """For some seconds it does not know that it is replaced. Errors from its outdated state would be fatal for a producer."""
    not_coordinator, invalid_producer_id_mapping = 16, 49

    def end_transaction(n):
        with socket.create_connection((host(n), KAFKA), 20) as connection:
            connection.sendall(frame(26, 1, string("t") + struct.pack(">qh?", 1, 0, True)))
            return struct.unpack(">12xh", connection.recv(14))[0]

    Producer(cluster.client(ZONES[0], transactional_id="t")).init_transactions(30)
    (coordinator,) = (n for n in cluster.all if end_transaction(n) == invalid_producer_id_mapping)
    cluster.cut([coordinator], cluster.others(coordinator))
    assert end_transaction(coordinator) == not_coordinator


def roll(cluster, _):
    for n in cluster.all:
        cluster.restart(n, how=signal.SIGTERM)


def saturate(cluster, _):
    cluster.must("topics create bulk --partitions 12 --config retention.ms=30000")
    for zone in ZONES:
        command = [sys.executable, Path(__file__).with_name("bulk.py"), cluster.client(zone)["bootstrap.servers"], zone]
        cluster.processes[zone] = subprocess.Popen(command, stdout=subprocess.PIPE)
    cluster.healed.wait()
    for zone in ZONES:
        cluster.processes[zone].terminate()
    return f"{sum(int(cluster.processes[zone].stdout.read()) for zone in ZONES)} bulk records"


def elect_on_slow_disks(cluster, victim):
    for n in cluster.all:
        cluster.shim(n, sync_ms=400)
    cluster.processes[victim].kill()
    cluster.healed.wait()
    cluster.start_broker(victim)


CASES = {
    "store": Case(no_store, "object store"),
    "key": Case(lambda c, v: c.expire_keys(v), "object store"),
    "store_slow": Case(slow_store, "object store", store="relay"),
    "store_erratic": Case(erratic_store, None, store="relay", seconds_max=30),
    "store_zone": Case(lambda c, v: no_store(c, *[n for n in c.all if zone_of(n) == zone_of(v)]), "object store", brokers=6),
    "store_all": Case(lambda c, _: no_store(c, *c.all), None, seconds_max=None),
    "runbook": Case(follow_runbook, "object store", hits_controller=True),
    "isolated": Case(lambda c, v: c.cut([v], c.others(v)), "not responded"),
    "isolated_coordinator": Case(isolate_coordinator, None, has_load=False),
    "no_inbound": Case(lambda c, v: c.drop(c.others(v), [v], f"tcp dport {PEER}"), "not responded"),
    "no_outbound": Case(lambda c, v: c.drop([v], c.others(v), f"tcp dport {PEER}"), "calls between"),
    "link": Case(cut_between_followers, "calls between"),
    "link_to_controller": Case(lambda c, v: c.cut([v], [c.controller]), "not responded"),
    "no_network": Case(lambda c, v: c.cut([v], [0, *c.others(v)]), "not responded", hides_broker=True),
    "flap": Case(flap, "not responded|calls between", hides_broker=True),
    "disk_hangs": Case(lambda c, v: c.shim(v, sync_ms=10**7), "disk"),
    "disk_slow": Case(lambda c, v: c.shim(v, sync_ms=1000), "disk"),
    "disk_slow_all": Case(elect_on_slow_disks, None, seconds_max=20),
    "pauses": Case(lambda c, v: pause(c, [v], 0.9, 0.1), "pauses", hits_controller=True),
    "short_pauses_all": Case(lambda c, _: pause(c, c.all, 0.4, 0.2), None, seconds_max=20),
    "long_pauses_all": Case(lambda c, _: pause(c, c.all, 0.9, 0.3), None, seconds_max=30),
    "tiny_pauses_all": Case(lambda c, _: pause(c, c.all, 0.08, 0.02), None, seconds_max=20),
    "loss_all": Case(lambda c, _: c.drop([0, *c.all], [0, *c.all], "numgen random mod 100 < 5"), None, seconds_max=20),
    "store_connections": Case(drop_store_connections, None),
    "store_then_stop": Case(stop_without_store, "", hits_controller=True),
    "descriptors": Case(no_descriptors, "descriptor", hides_broker=True),
    "new_address": Case(lambda c, v: change_addresses(c, [v]), None, hits_controller=True, has_names=True),
    "new_address_all": Case(lambda c, _: change_addresses(c, c.all), None, has_names=True),
    "rolling_restart": Case(roll, None, terms_max=30),
    "saturation": Case(saturate, None, seconds_max=120, seconds=1200),
    "long_outage": Case(outages.restart_in_turn, "", seconds_max=None, seconds=660, terms_max=30),
    "future_times": Case(recover_from_future_times, None, brokers=1, has_load=False),
    "clock_ahead": Case(wrong_clock(YEAR), "clock", hits_controller=True),
    "clock_behind": Case(wrong_clock(-YEAR), "clock"),
    "clock_directory": Case(wrong_clock(YEAR), "clock", store="file"),
}
for name in "store", "key", "store_slow", "isolated", "no_network", "disk_hangs", "disk_slow":
    CASES[f"{name}_controller"] = replace(CASES[name], hits_controller=True)
for name in "store", "isolated", "link", "link_to_controller":
    CASES[f"{name}_six"] = replace(CASES[name], brokers=6)
for name in "store", "store_controller", "key", "store_slow_controller", "isolated", "isolated_controller", "no_outbound":
    CASES[f"{name}_java"] = replace(CASES[name], has_java=True, seconds=130)
CASES["long_flap"] = replace(CASES["flap"], seconds=600)
for steps in *attempts.SCENARIOS, *outages.SCENARIOS, *undo.SCENARIOS, dead_letters, share_reads_hang, saturated_link, reconnect_storm:
    CASES[steps.__name__] = Case(steps, None, store="relay", has_load=False)
for steps in *overloaded_loops.SCENARIOS, falling_link, undo_agrees:
    CASES[steps.__name__] = Case(steps, None, store="relay", has_load=False)
