"""Runs workloads on Milepost and Apache Kafka. Fails if a producer gets an error or is throttled, or if records are reordered."""

import argparse
import json
import sys
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path

import cloud
import measure
from processes import Cluster, start_cluster
from report import Row, chart, publish, tables
from workloads import COMPARED, OTHERS, Workload

WORKLOADS = {workload.name: workload for workload in COMPARED + OTHERS}
# From this length on, a run also fails if the age of the oldest write-ahead pointer or the memory grows.
LONG_SECONDS = 600


def run(system: str, cluster: Cluster, workload: Workload, warm_up: float, seconds: float) -> Iterator[Row]:
    method = {"backlog": measure.backlog, "ten-replays": measure.ten_replays}.get(workload.name, measure.steady)
    for name, figures in method(cluster, workload, warm_up, seconds):
        row = Row(name, system, figures)
        print(json.dumps(asdict(row)), file=sys.stderr)
        yield row


def run_all(workloads: list[Workload], args: argparse.Namespace) -> Iterator[Row]:
    emulated = cloud.enter(args.out / "cloud") if args.cloud else None

    def settings(workload: Workload) -> dict[str, str]:
        return emulated.settings(put_mb_per_second=workload.put_mb_per_second) if emulated else {}

    for workload in workloads:
        with start_cluster("Milepost", workload, **settings(workload)) as cluster:
            yield from run("Milepost", cluster, workload, args.warm_up, args.seconds)
    if compared := [workload for workload in workloads if workload in COMPARED and not args.no_kafka]:
        # One cluster for all workloads, so that its JVMs stay warm.
        warm_up = Workload("warm-up", 100)
        with start_cluster("Kafka", warm_up, **settings(warm_up)) as cluster:
            if emulated:
                measure.warm_kafka(cluster)
            list(measure.steady(cluster, warm_up, args.warm_up, 0))
            for workload in compared:
                yield from run("Kafka", cluster, workload, args.warm_up / 2, args.seconds)


def failures(row: Row, seconds: float) -> Iterator[str]:
    figures = row.figures
    if figures.get("throttled_shards"):
        yield "throttled_shards"
    if seconds >= LONG_SECONDS and "last_age" in figures:
        if figures["last_age"] > 1.5 * figures["first_age"] + measure.SAMPLE_SECONDS or figures["compacted_per_byte"] < 0.95:
            yield "compaction falls behind"
        if figures["last_memory_mb"] > 1.25 * figures["first_memory_mb"]:
            yield "the memory grows"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="See also `--help` after `compare`, `shapes`, `latency` and `direct-reads`.")
    parser.add_argument("workloads", nargs="*", help=f"{', '.join(WORKLOADS)} (default: the first {len(COMPARED)})")
    parser.add_argument("--seconds", type=float, default=42, help="measured time of each workload (default: 42)")
    parser.add_argument("--warm-up", type=float, default=40, help="seconds of load before that (default: 40)")
    parser.add_argument("--no-kafka", action="store_true", help="run only Milepost")
    parser.add_argument("--cloud", action="store_true", help=cloud.HELP)
    parser.add_argument("--out", type=Path, required=True, help="directory for the results")
    args = parser.parse_args()
    if unknown := set(args.workloads) - set(WORKLOADS):
        parser.error(f"no such workload: {', '.join(unknown)}; there are {', '.join(WORKLOADS)}")
    by_workload: dict[str, list[Row]] = {}
    for row in run_all([WORKLOADS[name] for name in args.workloads] or COMPARED, args):
        earlier = by_workload.setdefault(row.workload, [])
        if earlier and "kafka_dollars_per_gb" in earlier[0].figures and row.system == "Kafka":
            row.figures["dollars_per_gb"] = earlier[0].figures["kafka_dollars_per_gb"]
        earlier.append(row)
    rows = [row for rows in by_workload.values() for row in rows]
    args.out.mkdir(parents=True, exist_ok=True)
    (args.out / "chart.svg").write_text(chart(rows))
    publish(args.out / "report", rows, tables(rows), lambda row: failures(row, args.seconds))


if __name__ == "__main__":
    main()
