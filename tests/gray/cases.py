"""The faults. Each is a function of the cluster and the victim, and lasts until `cluster.healed` is set."""

import random
import signal
from dataclasses import dataclass, replace

from clocks import wrong_clock
from cluster import PEER, STORE, host, spawn, zone_of
from waiting import wait_until

YEAR = 365 * 86400


@dataclass
class Case:
    fault: object
    # What `health` must say of the impaired broker. With `None`, no broker may be impaired at any time.
    cause: str | None
    brokers: int = 3
    # Otherwise the victim leads a shard in another zone.
    hits_controller: bool = False
    store: str = "s3"
    # Only a timeout shows such a fault to clients. They get timeouts of 10 s instead of their defaults.
    hides_broker: bool = False
    # The longest time for an operation after the recovery. `None` if no cluster could work during the fault.
    seconds_max: float | None = 5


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
    "clock_ahead": Case(wrong_clock(YEAR), "clock", hits_controller=True),
    "clock_behind": Case(wrong_clock(-YEAR), "clock"),
    "clock_directory": Case(wrong_clock(YEAR), "clock", store="file"),
}
for name in "store", "key", "store_slow", "isolated", "disk_hangs":
    CASES[f"{name}_controller"] = replace(CASES[name], hits_controller=True)
for name in "store", "isolated", "link", "link_to_controller":
    CASES[f"{name}_six"] = replace(CASES[name], brokers=6)
