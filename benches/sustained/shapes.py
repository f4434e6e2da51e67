"""Measures consumers that are behind, and applications that were not tuned. Each backlog and each load gets a new cluster."""

import argparse
import json
import sys
from collections.abc import Iterator
from dataclasses import asdict, replace
from pathlib import Path

import cloud
from processes import Jvm, start_cluster
from read_shapes import (
    READ_SHAPES,
    STORE_LATENCY,
    WARM_UP,
    Backlog,
    ReadShape,
    measure_reads,
)
from report import Row, publish, tables
from workloads import Workload
from write_shapes import WRITE_SHAPES, measure_writes

TABLES = [
    {
        "seconds": "{read_seconds:.2f}",
        "GETs": "{gets:.0f}",
        "GETs in flight, computed": "{gets_in_flight:.0f}",
        "MB loaded": "{loaded_mb:.0f}",
        "loaded per byte": "{loaded_per_byte:.2f}",
        "cents for requests": "{cents:.3f}",
        "MB of memory": "{memory_mb:.0f}",
    },
    {
        "MB/s": "{mb_per_second:.3g}",
        "in the worst 5 s": "{worst_mb_per_second:.2f}",
        "acknowledged, p50 ms": "{produced_p50:.1f}",
        "CPU-s per GB": "{cpu_per_gb:.0f}",
        "cores": "{broker_cores:.2f}",
        "chunks per request": "{chunks_per_request:.2f}",
        "$ per GB": "{dollars_per_gb:.4f}",
        "machine busy, %": "{busy_percent:.0f}",
    },
]


def parse_arguments() -> argparse.Namespace:
    reads = "; ".join(f"{name}: {shape.description}" for name, shape in READ_SHAPES.items())
    parser = argparse.ArgumentParser(prog="run.sh shapes", description=__doc__, epilog=reads)
    add, names = parser.add_argument, [*READ_SHAPES, *WRITE_SHAPES]
    add("shapes", nargs="*", default=names, help=f"{', '.join(names)} (default: all)")
    add("--kafka", action="store_true", help="measure Apache Kafka instead. It is not restarted, and keeps its page cache")
    add("--cloud", action="store_true", help=cloud.HELP)
    add("--brokers", type=int, default=3, help="of the reads, in three zones (default: %(default)s)")
    add("--refused-gets", type=float, default=0, metavar="SHARE", help="during the reads, the store refuses this share with 503")
    add("--seconds", type=float, default=20, help="measured time of a load (default: %(default)s)")
    add("--out", type=Path, required=True, help="directory for the results")
    args = parser.parse_intermixed_args()
    if unknown := set(args.shapes) - set(names):
        parser.error(f"no such shape: {', '.join(unknown)}")
    if args.brokers < 3 or args.seconds <= 0 or not 0 <= args.refused_gets < 1:
        parser.error("there must be three brokers or more, a positive time, and a share below 1")
    return args


def run_reads(system: str, emulated: cloud.Cloud | None, args: argparse.Namespace) -> Iterator[Row]:
    by_backlog: dict[Backlog, dict[str, ReadShape]] = {}
    for name in filter(READ_SHAPES.__contains__, args.shapes):
        by_backlog.setdefault(READ_SHAPES[name].backlog, {})[name] = READ_SHAPES[name]
    if not by_backlog:
        return
    store = emulated.settings(latency=STORE_LATENCY) if emulated else {"CLUSTER_S3_ARGS": STORE_LATENCY}
    with Jvm("-Xmx3g", source="Backlog.java") as jvm:
        for backlog, shapes in [(WARM_UP.backlog, {"": WARM_UP}), *by_backlog.items()]:
            with start_cluster(system, Workload("reads", 1, brokers=args.brokers), **store, **backlog.settings) as cluster:
                for name, figures in zip(shapes, measure_reads(jvm, cluster, list(shapes.values()), args.refused_gets), strict=True):
                    if name:
                        yield Row(f"{name}: {shapes[name].description}", system, figures)


def run_writes(system: str, emulated: cloud.Cloud | None, args: argparse.Namespace) -> Iterator[Row]:
    for workload, classes in (WRITE_SHAPES[name] for name in args.shapes if name in WRITE_SHAPES):
        for label in [system] if args.kafka else classes:
            configs = workload.configs + ("" if args.kafka else f" milepost.storage.class={label}")
            with start_cluster(system, workload, **(emulated.settings() if emulated else {})) as cluster:
                yield Row(workload.name, label, measure_writes(cluster, replace(workload, configs=configs), args.seconds))


def main() -> None:
    args = parse_arguments()
    emulated = cloud.enter(args.out / "cloud") if args.cloud else None
    rows = []
    for run in run_reads, run_writes:
        for row in run("Kafka" if args.kafka else "Milepost", emulated, args):
            print(json.dumps(asdict(row)), file=sys.stderr)
            rows.append(row)
    publish(args.out / "report", rows, tables(rows, TABLES))


if __name__ == "__main__":
    main()
