"""Compares Milepost with warm Apache Kafka in an emulated cloud, in about 45 minutes. Needs root, cc, ip and openssl.

Each run is saved when it ends. A repeated command measures only the runs that are missing for this binary and these settings.
The runs of one command share a cluster. For a new cluster in each run, use --runs 1, then 2, then 3.
"""

import argparse
import hashlib
import json
import os
import sys
import time
from collections.abc import Iterator
from dataclasses import asdict, replace
from pathlib import Path

import cloud
import measure
from comparison_report import format_comparison
from processes import Cluster, pause_load, start_cluster, start_load
from report import Row, publish
from workloads import HIGHEST_RATE, PARTS, STEADY, Workload

# A storage class, and after the dash how the store is reached, if not with TLS.
SYSTEMS = ["regional", "journal", "kafka", "regional-http", "regional-loopback"]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="run.sh compare", description=__doc__)
    add = parser.add_argument
    add("parts", nargs="*", default=list(PARTS), help=f"{', '.join(PARTS)} (default: all)")
    add("--systems", type=lambda text: text.split(","), default=SYSTEMS[:3], help=f"{','.join(SYSTEMS)} (default: the first three)")
    add("--runs", type=int, default=3, help="runs of each row (default: %(default)s)")
    add("--seconds", type=float, default=20, help="measured time of a run; warm-ups scale with it (default: %(default)s)")
    add("--loads", type=lambda text: [float(load) for load in text.split(",")], default="15,0.1",
        help="MB/s of the part `steady` (default: %(default)s)")
    add("--rate-max", type=float, default=HIGHEST_RATE.mb_per_second, help="limits all loads, in MB/s (default: %(default)s)")
    add("--warm-up-max", type=float, default=measure.WARM_UP_SECONDS_MAX,
        help="limits Kafka's warm-up, in seconds; after the first part a fifth of it (default: %(default)s)")
    add("--store-latency", default=cloud.STORE_LATENCY, help="arguments of examples/s3_server.rs (default: %(default)s)")
    add("--out", type=Path, required=True, help="directory for the saved runs and report.md")
    args = parser.parse_intermixed_args()
    if unknown := (set(args.parts) - set(PARTS)) | (set(args.systems) - set(SYSTEMS)):
        parser.error(f"no such part or system: {', '.join(unknown)}")
    if min(args.runs, args.seconds, args.rate_max, args.warm_up_max, *args.loads) <= 0:
        parser.error("runs, times and loads must be positive")
    return args


def loads_by_row(part: Workload, args: argparse.Namespace) -> dict[str, float]:
    loads = [min(load, args.rate_max) for load in (args.loads if part is STEADY else [part.mb_per_second])]
    return {f"{part.name}, {load:g} MB/s offered": load for load in loads}


def measure_part(cluster: Cluster, system: str, part: Workload, missing: list[str], is_first: bool,
                 args: argparse.Namespace) -> Iterator[Row]:
    """`missing` has the name of the row for each run."""
    loads = loads_by_row(part, args)
    storage = f" milepost.storage.class={system.partition('-')[0]}" if cluster.store else ""
    workload = replace(part, mb_per_second=max(loads.values()), configs=part.configs + storage)
    # Until compaction has caught up with a new load.
    settle_seconds = min(1.5 * args.seconds, 60)
    with start_load(cluster, workload) as results:
        if cluster.store:
            time.sleep(settle_seconds)
            warm_up = {}
        elif is_first:
            warm_up = measure.warm_until_level(cluster, results, args.warm_up_max)
        else:
            warm_up = measure.warm_until_level(cluster, results, args.warm_up_max / 5, windows_max=4)
        for number, name in enumerate(missing, 1):
            if loads[name] != workload.mb_per_second:
                workload = replace(workload, mb_per_second=loads[name])
                pause_load(results)
                results(loads[name])
                time.sleep(settle_seconds)
            figures = measure.observe(cluster, workload, results, args.seconds)
            figures["nothing_consumed"] = not figures["consumed_bytes"]
            if number == len(missing):
                end = pause_load(results)
                figures |= {"errors": end["errors"], "reordered": end["reordered"], "never_read": max(end["unread"], 0)}
            yield Row(name, system, figures | warm_up)


def saved_runs(system: str, binary: Path, args: argparse.Namespace) -> Path:
    """Kafka's file does not depend on the binary, so two binaries share its runs."""
    if system == "kafka":
        inputs = [args.warm_up_max, os.environ.get("KAFKA_PROPERTIES")]
    else:
        settings = sorted(item for item in os.environ.items() if item[0].startswith("MILEPOST_"))
        inputs = [hashlib.sha256(binary.read_bytes()).hexdigest(), args.store_latency, settings]
    digest = hashlib.sha256(repr([args.seconds, PARTS, inputs]).encode()).hexdigest()
    return Path(args.out, f"{system}-{digest[:8]}.jsonl")


def measure_system(system: str, emulated: cloud.Cloud, args: argparse.Namespace) -> list[Row]:
    path = saved_runs(system, emulated.binary, args)
    path.touch()
    rows = [Row(**json.loads(line)) for line in path.read_text().splitlines()]
    print(f"{path} has {len(rows)} runs", file=sys.stderr)
    saved = [row.workload for row in rows]
    missing = {}
    for part in (PARTS[name] for name in args.parts):
        if names := [name for name in loads_by_row(part, args) for _ in range(args.runs - saved.count(name))]:
            missing[part] = names
    if not missing:
        return rows
    settings = emulated.settings(system.partition("-")[2] or "tls", args.store_latency)
    with start_cluster("Kafka" if system == "kafka" else "Milepost", STEADY, **settings) as cluster, path.open("a") as file:
        for position, (part, names) in enumerate(missing.items()):
            for row in measure_part(cluster, system, part, names, position == 0, args):
                print(json.dumps(asdict(row)), file=file, flush=True)
                print(f"{system}, {row.workload}: {row.figures['cpu_per_gb']:.1f} CPU-s per GB", file=sys.stderr)
                rows.append(row)
    return rows


def main() -> None:
    args = parse_arguments()
    emulated = cloud.enter(args.out / "cloud")
    runs = [row for system in args.systems for row in measure_system(system, emulated, args)]
    rows = [row for part in args.parts for name in loads_by_row(PARTS[part], args) for row in runs if row.workload == name]
    publish(args.out / "report", rows, format_comparison(rows))


if __name__ == "__main__":
    main()
