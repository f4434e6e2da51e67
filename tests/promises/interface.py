"""Part of interface.sh: lists what a program can use of a running cluster and its binary, one item per line."""

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request

from confluent_kafka import Consumer, Producer, TopicPartition
from json_fields import fields

BINARY, ADDRESSES, LAST_BROKER_PID, TASK, *FILES = sys.argv[1:]
CONSOLES = ADDRESSES.split(",")
SCREENS = ["zones", "topics", "topic?name=orders", "latency", "groups", "group?name=readers", "brokers"]
ROUTES = [
    *[
        "/",
        "/live",
        "/ready",
        "/metrics",
        "/metrics/cluster",
        "/assets/console.css",
        "/assets/console.js",
        "/assets/icon.svg",
    ],
    *[f"/{screen}" for screen in SCREENS],
    *[f"/api/v1/{path}" for path in ["overview", *SCREENS, "topics.csv", "openapi.yaml", "topics?page=1&search=ord"]],
    *[f"/api/v1/overview?window={window}" for window in ["5m", "1h", "24h"]],
    *[
        f"/api/v1/topics?sort={key}"
        for key in ["cost", "name", "received", "stored", "put", "get", "storage", "cross_zone"]
    ],
]
REPORTS = [
    *[
        "cluster",
        "topics list",
        "topics describe orders",
        "groups list",
        "groups describe readers",
        "brokers list",
    ],
    *["cost --seconds 1", "cost --mb-per-second 10", "config show", "config check", "finalize-upgrade --dry-run"],
    f"config show --bootstrap {os.environ['MILEPOST_BOOTSTRAP']}",
]
CHANGES = [
    *["topics create brief", "topics alter brief --partitions 2 --config retention.ms=1000000", "topics delete brief"],
    *["groups reset idle --to-earliest --execute", "brokers drain 2 --cancel"],
]
# The values of these labels are a fixed set.
ENUMERATED = {"class", "direction", "operation", "result", "stage"}


def run(*arguments):
    return subprocess.run([BINARY, *arguments], capture_output=True, text=True, check=False, timeout=120).stdout


def command_line(*command):
    name, text = " ".join(["milepost", *command]), run(*command, "--help")
    yield f"command {name}"
    for item in re.split(r"\n(?= {2,6}[-<\[])", text)[1:]:
        flag = re.match(r" +(?:(-\w), )?(--[\w-]+)( <)?", item)
        label = flag[2] if flag else item.split()[0].strip("<>[].")
        if flag:
            yield from (f"flag {name} {form}{' VALUE' if flag[3] else ''}" for form in flag.group(1, 2) if form)
        else:
            yield f"argument {name} {label}"
        yield from (f"variable {name} {variable}" for variable in re.findall(r"\[env: (\w+)=", item))
        values = re.findall(r"^ +- ([\w-]+)", item, re.MULTILINE) + "".join(
            re.findall(r"\[possible values: (.*?)\]", item)
        ).split(", ")
        yield from (f"value {name} {label} {value}" for value in values if value)
    commands = re.search(r"^Commands:\n((?:  .*\n)+)", text, re.MULTILINE)
    for subcommand in re.findall(r"^  (?!help )([\w-]+)", commands[1] if commands else "", re.MULTILINE):
        yield from command_line(*command, subcommand)


def json_of(commands):
    for command in commands:
        name = re.sub(r" 127\S+", "", command)
        yield from fields(f"field milepost {name}: ", json.loads(run(*command.split(), "--json") or "null"))


def metrics(text):
    yield from (f"metric {name} is {kind}" for name, kind in re.findall(r"^# TYPE (\w+) (\w+)", text, re.MULTILINE))
    for name, labels in re.findall(r"^(\w+)\{(.*)\} ", text, re.MULTILINE):
        for label, value in re.findall(r'(\w+)="(.*?)"', labels):
            yield f"metric {name} has {label}" + (f"={value}" if label in ENUMERATED else "")


def get(address, route):
    with (
        contextlib.suppress(urllib.error.URLError, ConnectionError),
        urllib.request.urlopen(f"http://{address}{route}") as response,
    ):
        return response.headers.get_content_type(), response.read().decode()
    return None, ""


def running_cluster():
    for route in ROUTES:
        kind, text = get(CONSOLES[0], route)
        yield f"route {route} is {kind}"
        if kind == "application/json":
            yield from fields(f"field {route.split('?')[0]}: ", json.loads(text))
        elif kind == "text/csv":
            yield from (
                f"column {n} of {route.split('?')[0]} is {name}"
                for n, name in enumerate(text.splitlines()[0].split(","))
            )
        elif route == "/metrics/cluster":
            yield from metrics(text)
    for address in CONSOLES:
        yield from metrics(get(address, "/metrics")[1])
    yield from json_of(REPORTS)


def use_cluster(started):
    """One producer names no zone, so that the console has advice. The group stays behind."""
    settings = {"bootstrap.servers": os.environ["MILEPOST_BOOTSTRAP"], "log_level": 0}
    producers = [Producer(settings | {"client.id": name}) for name in ["app,zone=az1", "app"]]
    reading = settings | {"client.id": "app,zone=az2", "auto.offset.reset": "earliest", "auto.commit.interval.ms": 500}
    idle, reader = (Consumer(reading | {"group.id": group}) for group in ["idle", "readers"])
    idle.commit(offsets=[TopicPartition("orders", 0, 1)], asynchronous=False)
    reader.subscribe(["orders"])
    while True:
        for producer in producers:
            for partition in range(3):
                producer.produce("orders", b"x" * 1000, partition=partition)
        if reader.poll(0.2) is not None:
            started.set()
        time.sleep(0.2)


def observe(found, is_complete, seconds):
    deadline = time.monotonic() + seconds
    while not is_complete() and time.monotonic() < deadline:
        found.update(running_cluster())
        time.sleep(1)


def offered(expected):
    """Observes a healthy cluster and then one with a dead broker, until `expected` has appeared."""
    found = set(command_line()) | {
        f"setting {setting['name']}" for setting in json.loads(run("config", "show", "--json"))
    }
    run("topics", "create", "orders", "--partitions", "3", "--config", "retention.ms=3600000")
    started = threading.Event()
    threading.Thread(target=use_cluster, args=[started], daemon=True).start()
    assert started.wait(120), "the group has read no record"
    found.update(json_of(CHANGES))
    # Items that appear only during a failure are marked, because the first phase must not wait for them.
    healthy = {item for item in expected if not item.startswith("failure: ")}
    observe(found, lambda: expected and healthy <= found, 90 if expected else 30)
    os.kill(int(LAST_BROKER_PID), signal.SIGKILL)
    failing, later = {item.removeprefix("failure: ") for item in expected - healthy}, set(found)
    observe(later, lambda: expected and failing <= later, 90 if expected else 30)
    if expected:
        return later | {f"failure: {item}" for item in later}
    return found | {f"failure: {item}" for item in later - found if not item.startswith("route")}


def main():
    if TASK == "record":
        items = sorted(offered(set()))
        with open(FILES[0], "w") as file:
            file.writelines(f"{item}\n" for item in items)
        return 0
    expected = set()
    for path in FILES:
        with open(path) as file:
            expected.update(file.read().splitlines())
    assert expected, "nothing is recorded"
    missing = sorted(expected - offered(expected))
    print(
        *(f"no longer offered: {item}\n" for item in missing),
        f"{len(expected) - len(missing)} of {len(expected)} items",
        sep="",
        flush=True,
    )
    return 1 if missing else 0


# librdkafka would wait for the killed broker.
os._exit(main())
