"""Compares the storage classes with Apache Kafka. Fails if a client gets an error."""

import argparse
import sys
from fnmatch import fnmatch
from pathlib import Path

import cloud
from cases import CASES
from client_table import format_table, measure_table
from load_chart import draw
from load_sweep import COLUMNS, LOADS, sweep
from report import publish, tables
from systems import TOPIC_CONFIGS


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="run.sh latency", description=__doc__)
    parser.add_argument("part", choices=["table", "chart"])
    parser.add_argument("rows", nargs="*", help=f"for the chart, loads in MB/s (default: {LOADS}); for the table, names or "
                        f"patterns such as 'light-*' (default: {', '.join(case.name for case in CASES)})")
    parser.add_argument("--systems", type=lambda text: text.split(","), default=",".join(TOPIC_CONFIGS), help="default: %(default)s")
    parser.add_argument("--seconds", type=float, default=5.2,
                        help="measured time of each row (default: %(default)s; with less, the console has no time for its advice)")
    parser.add_argument("--cloud", action="store_true", help=f"for the table: {cloud.HELP}")
    parser.add_argument("--out", type=Path, required=True, help="directory for the results")
    args = parser.parse_intermixed_args()
    unknown = set(args.systems) - set(TOPIC_CONFIGS)
    if args.part == "table":
        unknown |= {pattern for pattern in args.rows if not any(fnmatch(case.name, pattern) for case in CASES)}
    elif args.cloud:
        parser.error("--cloud is only for the table")
    if unknown:
        parser.error(f"no such row or system: {', '.join(unknown)}")
    return args


def main() -> None:
    args = parse_arguments()
    args.out.mkdir(parents=True, exist_ok=True)
    if args.part == "table":
        cases = [case for case in CASES if any(fnmatch(case.name, pattern) for pattern in args.rows or ["*"])]
        emulated = cloud.enter(args.out / "cloud") if args.cloud else None
        rows = measure_table(cases, args.systems, args.seconds, emulated) or sys.exit("these rows do not run on these systems")
        text = format_table(rows, args.cloud)
    else:
        rows = [row for system in args.systems for row in sweep(system, list(map(float, args.rows)) or LOADS, args.seconds)]
        text = tables(sorted(rows, key=lambda row: row.figures["offered"]), COLUMNS)
        (args.out / "chart.svg").write_text(draw(rows))
    publish(args.out / args.part, rows, text)


if __name__ == "__main__":
    main()
