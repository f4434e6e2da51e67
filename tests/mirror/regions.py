"""The cases of regions.sh."""

import json
import random
import subprocess
import sys
import threading
from itertools import count
from pathlib import Path

from clusters import (
    PROGRAM,
    SECONDS_MAX,
    check,
    eventually,
    output,
    run,
    same,
    shell,
    spawn,
)
from clusters import kafka as a
from clusters import milepost as b
from recorder import TOPICS, Recorder

PARTITIONS, SOURCE_OF = 3, {a: "b", b: "a"}


def mirror(cluster, *arguments):
    done = subprocess.run([PROGRAM, "mirror", *arguments, "--bootstrap", cluster.bootstrap], capture_output=True, text=True,
                          timeout=SECONDS_MAX, check=False)
    check(done.returncode == 0, f"{arguments} exits with {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout


def wait_for(cluster, condition):
    def attempt():
        [report] = json.loads(mirror(cluster, "describe", SOURCE_OF[cluster], "--json"))["mirrors"]
        check(condition(report), f"the mirror stays {report}")

    eventually(attempt, 1)


def is_following(prefix, topics):
    return lambda report: [t["state"] for t in report["topics"] if t["name"].startswith(prefix)] == ["mirroring"] * topics


def planned_switches_lose_and_repeat_nothing():
    a.wait_ready()
    recorder = Recorder(a, b, a)
    mirror(b, "create", "a", "--topics", ".*", "--groups", ".*")
    for active, passive in [(a, b), (b, a)]:
        wait_for(passive, is_following("history", TOPICS))
        recorder.stop()
        mirror(active, "demote", "--topics", "history.*")
        mirror(passive, "promote", SOURCE_OF[passive], "--topics", "history.*", "--quiet", "1s")
        mirror(active, "create", SOURCE_OF[active], "--topics", ".*", "--groups", ".*")
        recorder.move()
    wait_for(b, is_following("history", TOPICS))
    return recorder.check()


def write(stopped):
    producer, rng = a.producer(), random.Random(1)
    for number in count():
        producer.produce("orders", rng.randbytes(1000), str(number), number % PARTITIONS)
        producer.poll(0)
        if stopped.wait(0.005):
            return producer.purge()


def start_member(name, cluster, records):
    return spawn(name, sys.executable, "-B", Path(__file__).with_name("members.py"), cluster.bootstrap, "orders", records, "reader")


def positions(member):
    return {tuple(map(int, line.split()[1:])) for line in output(member).split("\n")[:-1]}


def after_the_loss_of_a_no_group_skips_a_record_that_b_has():
    a.create("orders", PARTITIONS)
    a.commit("reader", "orders", [0] * PARTITIONS)
    stopped, first = threading.Event(), start_member("in-a", a, 1_000_000)
    threading.Thread(target=write, args=[stopped], daemon=True).start()
    eventually(lambda: check(min(b.committed("reader", "orders")) > 100, "the offsets of the group are not copied"))
    # The group in A gets ahead of the records in B.
    mirror(b, "alter", "a", "--rate", "20KB")
    eventually(lambda: check(sum(a.committed("reader", "orders")) > sum(b.offsets("orders")) + 3000, "B does not lag"))
    shell("kill_source")
    stopped.set()
    first.kill()
    mirror(b, "promote", "a", "--topics", "orders", "--force")
    ends, committed, producer = b.offsets("orders"), b.committed("reader", "orders"), b.producer()
    for number in range(30):
        producer.produce("orders", "new", f"new-{number}", number % PARTITIONS)
    same(producer.flush(SECONDS_MAX), 0, "unacknowledged records")
    second = start_member("in-b", b, 1_000_000)
    eventually(lambda: same(b.committed("reader", "orders"), b.offsets("orders"), "the offsets of the group in B"))
    # A has used the offsets of the new records for other ones.
    read = {(index, offset) for index, offset in positions(first) if offset < ends[index]} | positions(second)
    same(sorted(read), [record[:2] for record in b.read("orders")], "the records that the group has read")
    return f"B has {sum(ends)} of at least {len(positions(first))} records; {sum(ends) - sum(committed)} are read again"


def a_returns_and_gets_the_log_of_b():
    shell("launch_milepost_source")
    eventually(lambda: mirror(a, "demote", "--topics", "orders"))
    wait_for(a, lambda report: any("has records that the source lacks" in problem for problem in report["problems"]))
    saved = {record[2] for record in a.read("orders")} - {record[2] for record in b.read("orders")}
    check(len(saved) >= 3000, f"A has only {len(saved)} additional records")
    mirror(a, "recopy", "b", "--topics", "orders")
    wait_for(a, is_following("orders", 1))
    eventually(lambda: same(a.read("orders"), b.read("orders"), "the records in A"))
    return f"{len(saved)} records saved"


run(planned_switches_lose_and_repeat_nothing, after_the_loss_of_a_no_group_skips_a_record_that_b_has, a_returns_and_gets_the_log_of_b)
