"""Measures the cluster of soak.sh every 30 seconds until its input is closed, and prints the report at the end.

usage: soak_samples.py CSV MILEPOST BOOTSTRAP S3_URL NAME=PID... METRICS_ADDRESS...
       soak_samples.py CSV

The credentials of the store are in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. With only the CSV file, prints its
report again.
"""

import csv
import hashlib
import hmac
import json
import os
import re
import select
import subprocess
import sys
import time
import urllib.parse
import urllib.request

from confluent_kafka.admin import AdminClient

INTERVAL_SECONDS = 30
BUCKET, REGION = "milepost", "us-east-1"
PREFIXES = ["wal", "data", "snap"]
# S3 Standard, us-east-1. DELETE is free.
PRICES = {"put": 0.005 / 1000, "list": 0.005 / 1000, "get": 0.0004 / 1000, "head": 0.0004 / 1000}
REPORT_ROWS = 12


def signed_get(url, query):
    """A GET of the bucket with a signature of version 4. `query` is sorted by name."""
    host = urllib.parse.urlsplit(url).netloc
    now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    scope = f"{now[:8]}/{REGION}/s3/aws4_request"
    encoded = urllib.parse.urlencode(query, quote_via=urllib.parse.quote, safe="")
    empty = hashlib.sha256(b"").hexdigest()
    headers = {"host": host, "x-amz-content-sha256": empty, "x-amz-date": now}
    names = ";".join(headers)
    lines = "".join(f"{name}:{value}\n" for name, value in headers.items())
    canonical = f"GET\n/{BUCKET}\n{encoded}\n{lines}\n{names}\n{empty}"
    signed = f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"
    key = ("AWS4" + os.environ["AWS_SECRET_ACCESS_KEY"]).encode()
    for part in [*scope.split("/"), signed]:
        key = hmac.new(key, part.encode(), hashlib.sha256).digest()
    credential = f"{os.environ['AWS_ACCESS_KEY_ID']}/{scope}"
    headers["authorization"] = (
        f"AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders={names}, Signature={key.hex()}"
    )
    with urllib.request.urlopen(urllib.request.Request(f"{url}/{BUCKET}?{encoded}", headers=headers), timeout=30) as r:
        return r.read().decode()


class Store:
    def __init__(self, url):
        self.url, self.own_lists = url, 0

    def objects(self):
        """The number and bytes of objects by prefix."""
        found, position = {prefix: [0, 0] for prefix in PREFIXES}, []
        while True:
            self.own_lists += 1
            page = signed_get(self.url, [*position, ("list-type", "2")])
            keys = re.findall(r"<Key>([^<]*)</Key>", page)
            for key, size in zip(keys, re.findall(r"<Size>(\d+)</Size>", page), strict=True):
                prefix = next((prefix for prefix in PREFIXES if f"/{prefix}/" in key), None)
                if prefix:
                    found[prefix][0] += 1
                    found[prefix][1] += int(size)
            token = re.search(r"<NextContinuationToken>([^<]*)<", page)
            if not token:
                return found
            position = [("continuation-token", token[1])]

    def requests(self):
        with urllib.request.urlopen(f"{self.url}/_milepost/stats", timeout=30) as response:
            requests = json.load(response)["requests"]
        requests["list"] = requests.get("list", 0) - self.own_lists
        return requests


def metrics(address):
    """The sum of all samples of each metric."""
    totals = {}
    with urllib.request.urlopen(f"http://{address}/metrics", timeout=30) as response:
        for line in response.read().decode().splitlines():
            if found := re.match(r"([a-z_]+)(?:\{.*\})? ([0-9.e+-]+)$", line):
                totals[found[1]] = totals.get(found[1], 0) + float(found[2])
    return totals


def process(pid):
    """Resident MB, and CPU seconds since the start."""
    with open(f"/proc/{pid}/statm") as statm, open(f"/proc/{pid}/stat") as stat:
        pages = int(statm.read().split()[1])
        fields = stat.read().rsplit(")", 1)[1].split()
    return pages * 4096 / 1e6, (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def pointers(milepost, bootstrap):
    """The batch pointers and extents of the topics of the load, and of those of the history."""
    found = {"load": 0, "history": 0}
    for topic in AdminClient({"bootstrap.servers": bootstrap}).list_topics(timeout=30).topics:
        status = subprocess.run(
            [milepost, "topics", "describe", topic, "--json", "--bootstrap", bootstrap],
            capture_output=True,
            text=True,
            timeout=60,
        )
        if status.returncode == 0:
            kind = "history" if topic.startswith("history") else "load"
            found[kind] += sum(partition["pointers"] for partition in json.loads(status.stdout)["partitions"])
    return found


def sample(began, milepost, bootstrap, store, processes, addresses):
    row = {"seconds": round(time.monotonic() - began)}
    for name, pid in processes.items():
        resident, cpu = process(pid)
        row[f"rss_mb_{name}"], row[f"cpu_s_{name}"] = round(resident, 1), round(cpu, 1)
    for prefix, (count, size) in store.objects().items():
        row[f"{prefix}_objects"], row[f"{prefix}_mb"] = count, round(size / 1e6, 2)
    for kind, count in pointers(milepost, bootstrap).items():
        row[f"pointers_{kind}"] = count
    brokers = [metrics(address) for address in addresses]
    total = lambda name: sum(broker.get(f"milepost_{name}", 0) for broker in brokers)
    row["groups"] = int(total("groups"))
    row["producer_state_mb"] = round(max(b.get("milepost_producer_state_bytes", 0) for b in brokers) / 1e6, 1)
    row["rejects_new_producers"] = int(total("rejects_new_producers"))
    row["record_puts"] = int(total("upload_objects_total"))
    row["batches"] = int(total("upload_batches_total"))
    requests = store.requests()
    for operation in ["put", "get", "head", "list", "delete"]:
        row[operation] = requests.get(operation, 0)
    return row


def measure(path, milepost, bootstrap, store, processes, addresses):
    began, file = time.monotonic(), None
    while True:
        try:
            row = sample(began, milepost, bootstrap, store, processes, addresses)
        except (OSError, subprocess.SubprocessError) as error:
            print(f"sample failed: {error}", file=sys.stderr, flush=True)
        else:
            if file is None:
                file = open(path, "w", newline="")
                writer = csv.DictWriter(file, row)
                writer.writeheader()
            writer.writerow(row)
            file.flush()
        wait = INTERVAL_SECONDS - (time.monotonic() - began) % INTERVAL_SECONDS
        if select.select([sys.stdin], [], [], wait)[0]:
            return


def report(path):
    """Prints about 12 rows over time, and the price of the requests."""
    with open(path) as file:
        rows = [{name: float(value) for name, value in row.items()} for row in csv.DictReader(file)]
    shown = [name for name in rows[0] if name not in ("seconds", "record_puts", "batches") and name not in PRICES]
    step = max(1, round((len(rows) - 1) / (REPORT_ROWS - 1)))
    print(" ".join(["min"] + shown))
    for row in rows[::step]:
        print(" ".join([f"{row['seconds'] / 60:.0f}"] + [f"{row[name]:g}" for name in shown]))
    first, last = rows[0], rows[-1]
    grown = {name: last[name] - first[name] for name in first}
    seconds = grown["seconds"]
    print(f"{grown['batches'] / seconds:.0f} batches per second, {grown['record_puts'] / seconds:.1f} objects per second")
    print(f"PUTs of records: {grown['record_puts']:.0f}, ${grown['record_puts'] * PRICES['put']:.4f}")
    others = {name: grown[name] - (grown["record_puts"] if name == "put" else 0) for name in PRICES}
    price = sum(count * PRICES[name] for name, count in others.items())
    listed = ", ".join(f"{name} {count:.0f}" for name, count in others.items())
    print(f"all other requests: {listed}, delete {grown['delete']:.0f}, ${price:.4f}")


def main():
    path, *rest = sys.argv[1:]
    if rest:
        milepost, bootstrap, url, *others = rest
        processes = dict(other.split("=") for other in others if "=" in other)
        addresses = [other for other in others if "=" not in other]
        measure(path, milepost, bootstrap, Store(url), processes, addresses)
    report(path)


if __name__ == "__main__":
    main()
