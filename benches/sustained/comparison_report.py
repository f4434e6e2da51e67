"""The report of compare.py: the median and the range of the runs of each row."""

from statistics import median

from processes import Figures
from report import Row, tables
from workloads import HIGHEST_RATE

BUSY_PERCENT_MAX = 70


def spread(name: str, decimals: int = 1) -> str:
    return f"{{{name}:.{decimals}f}} ({{{name}_min:.{decimals}f}} to {{{name}_max:.{decimals}f}})"


USAGE = {
    "MB/s consumed": spread("consumed_mb_per_second", 3),
    "CPU-s per GB": spread("cpu_per_gb"),
    "machine busy, %": spread("busy_percent", 0),
    "MB of memory": "{memory_mb:.0f}",
    "PUTs per second": "{puts_per_second:.0f}",
    "compacted per byte": "{compacted_per_byte:.2f}",
    "warm-up, s": "{warm_up_seconds:.0f}",
    "runs": "{runs:.0f}",
}
LATENCY = {
    "acknowledged, p50 ms": spread("produced_p50"),
    "acknowledged, p99 ms": spread("produced_p99"),
    "consumed, p50 ms": spread("consumed_p50"),
    "consumed, p99 ms": spread("consumed_p99"),
}
CORES = {
    "CPU-s per GB of the brokers": spread("cpu_per_gb"),
    "cores of the brokers": "{broker_cores:.2f}",
    "cores of clients, store and kernel": "{other_cores:.2f}",
    "MB/s consumed": spread("consumed_mb_per_second", 0),
}
SHARE = {"bytes that share consumers receive per byte of record": spread("received_per_byte", 2)}


def summarize(runs: list[Figures]) -> Figures:
    figures: Figures = {"runs": len(runs)}
    for name in {name for run in runs for name in run}:
        values = [run[name] for run in runs if name in run]
        figures |= {name: median(values), f"{name}_min": min(values), f"{name}_max": max(values)}
    return figures


def is_comparable(row: Row, rows: list[Row]) -> bool:
    """Whether the machine had spare CPU time in all runs of this row, and of a row of the other product if there is one."""
    others = [other.figures["busy_percent_max"] for other in rows
              if other.workload == row.workload and (other.system == "kafka") != (row.system == "kafka")]
    return max(row.figures["busy_percent_max"], min(others, default=0)) < BUSY_PERCENT_MAX


def note(text: str, rows: list[Row]) -> str:
    return f"{text}: {'; '.join(f'{row.workload} ({row.system})' for row in rows)}.\n\n" if rows else ""


def format_comparison(runs: list[Row]) -> str:
    by_row: dict[tuple[str, str], list[Figures]] = {}
    for run in runs:
        by_row.setdefault((run.workload, run.system), []).append(run.figures)
    rows = [Row(workload, system, summarize(figures)) for (workload, system), figures in by_row.items()]
    highest = [row for row in rows if row.workload.startswith(HIGHEST_RATE.name)]
    paced = [row for row in rows if row not in highest]
    compared = [row for row in paced if is_comparable(row, paced)]
    too_busy = [row for row in paced if row not in compared]
    sections = {
        "Warm-up": note("**CPU per GB was not level** at its end", [row for row in rows if row.figures.get("is_level_min") == 0]),
        "Fixed loads": tables(paced, [USAGE, SHARE]),
        "Latency": tables(compared, [LATENCY]) + note(f"Left out, at least {BUSY_PERCENT_MAX} % busy for either system", too_busy),
        "At the highest rate, which the store and the clients limit too": tables(highest, [CORES]),
    }
    return "Median (lowest to highest) of the runs.\n\n" + "".join(f"## {title}\n\n{text}" for title, text in sections.items() if text)
