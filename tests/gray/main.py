"""Runs one case of cases.py. Without an argument, prints the names of the short ones."""

import os
import re
import signal
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from time import monotonic, sleep

from cases import CASES
from cluster import ZONES, Cluster, zone_of
from load import Load
from waiting import wait_until

RECOVERY_SECONDS = 30


def choose_victim(cluster, shards):
    cluster.controller = shards[0]["leader"]
    leader = next(s["leader"] for s in shards if s["partitions"] and zone_of(s["leader"]) != zone_of(cluster.controller))
    cluster.witness = next(n for n in cluster.all if zone_of(n) not in (zone_of(cluster.controller), zone_of(leader)))
    return cluster.controller if cluster.case.hits_controller else leader


def check_recovery(case, load, began, ended, notes):
    """Operations that began during the fault must be quick from 30 s after its start on."""
    operations = [(name, of) for name, all_ in load.with_reads().items() for of in all_ if of.start < ended and of.end > began]
    slow = {name: round(of.end - began, 1) for name, of in operations if of.end - of.start > (case.seconds_max or 5)}
    longest = max(of.end - of.start for _, of in operations)
    notes.append(f"recovered after {max(slow.values(), default=0)} s, longest operation {longest:.1f} s")
    limit = RECOVERY_SECONDS + (0 if case.seconds_max else ended - began)
    late = {name: end for name, end in slow.items() if end > limit}
    assert not late, f"slow until: {late}"
    if not case.seconds_max:
        longest = {kind: max(of.end - of.start for name, of in operations if name[1] == kind) for kind in ("commit", "read")}
        notes.append(", ".join(f"longest {kind} {seconds:.1f} s" for kind, seconds in longest.items()))
        assert max(longest.values()) < RECOVERY_SECONDS, "groups have stopped"


def run(case, cluster, notes):
    load = Load(cluster)
    wait_until(load.has_started, "clients", 90)
    before = cluster.shards()
    victim = choose_victim(cluster, before)
    notes.append(f"victim {victim}, leaders {[shard['leader'] for shard in before]}")
    leaders = cluster.leaders(zone_of(victim))
    load.add_new_clients()

    began = monotonic()
    fault = ThreadPoolExecutor().submit(case.fault, cluster, victim)
    sleep(RECOVERY_SECONDS)
    problems = cluster.problems()
    sleep(max(0, began + int(os.environ.get("FAULT_SECONDS", case.seconds)) - monotonic()))
    cluster.healed.set()
    ended = monotonic()
    notes += filter(None, [fault.result()])
    cluster.heal()
    notes.append(f"health: {problems}")

    wait_until(lambda: not load.errors and load.unfinished(ended), "all operations", 70, accept=lambda names: not names)
    terms = sum(new["term"] - old["term"] for old, new in zip(before, cluster.shards(), strict=False))
    notes.append(f"{terms} new terms")
    assert not load.errors, load.errors
    check_recovery(case, load, began, ended, notes)
    assert terms <= case.terms_max
    if case.cause:
        assert re.search(f"is impaired: [^.]*({case.cause})", problems), "health does not name the cause"
    impaired = {zone_of(int(broker)) for broker in cluster.logged(r"broker impaired.*peer=(\d+)")}
    assert case.cause == "" or len(impaired) == bool(case.cause), f"brokers were impaired in {impaired}"

    wait_until(lambda: all(cluster.leader_zones(zone) == {zone} for zone in ZONES), "leaders in each zone", 70, pause=2)
    wait_until(lambda: "impaired" not in cluster.problems(), "the return of the broker", 70, pause=2)
    wait_until(lambda: cluster.leaders(zone_of(victim)) >= leaders, "the former leaders", 30, pause=2)
    load.stop.set()
    for writer in load.writers:
        writer.join(100)
    assert not load.errors, load.errors
    load.check_records()
    cluster.must(f"audit --store {cluster.store}")
    notes.append(f"{len(load.acknowledged) + len(load.committed)} records")


def main(name):
    directory = Path(os.environ["TEST_DIR"]).resolve() / name
    directory.mkdir()
    os.dup2(os.open(directory / "clients.log", os.O_WRONLY | os.O_CREAT), sys.stderr.fileno())
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    cluster, notes = Cluster(directory, CASES[name]), []
    try:
        cluster.start()
        if cluster.case.has_load:
            run(cluster.case, cluster, notes)
        else:
            cluster.case.fault(cluster)
    finally:
        has_failed = sys.exception() is not None
        print(f"{'FAILED' if has_failed else 'passed'}: {name}: {'; '.join(notes)}", flush=True)
        if has_failed:
            print(traceback.format_exc(limit=-2), flush=True)
        cluster.stop()
        # The clients would wait for their brokers.
        os._exit(has_failed)


if len(sys.argv) > 1:
    main(sys.argv[1])
print(*(name for name, case in CASES.items() if case.seconds < 600))
