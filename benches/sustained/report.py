"""The report of every benchmark: tables in Markdown, the figures in JSON, a chart, and the exit code."""

import json
import sys
from collections.abc import Callable, Iterable
from dataclasses import asdict, dataclass
from pathlib import Path

from processes import Figures


@dataclass
class Row:
    workload: str
    system: str
    figures: Figures


# A table has the rows with a figure for its first column.
TABLES = [
    {
        "acknowledged, p50 / p99 ms": "{produced_p50:.0f} / {produced_p99:.0f}",
        "consumed, p50 / p99 ms": "{consumed_p50:.0f} / {consumed_p99:.0f}",
        "MB/s": "{mb_per_second:.3g}",
        "CPU-s per GB": "{cpu_per_gb:.1f}",
        "machine busy, %": "{busy_percent:.0f}",
        "MB of memory": "{memory_mb:.0f}",
        "$ per GB": "{dollars_per_gb:.3f}",
    },
    {
        "written, read per byte": "{written_per_byte:.2f}, {read_per_byte:.2f}",
        "PUTs, GETs per second": "{puts_per_second:.0f}, {gets_per_second:.0f}",
        "$ per GB: counted, planned": "{dollars_per_gb:.4f}, {planned_dollars_per_gb:.4f}",
        "compacted, cleaned per byte": "{compacted_per_byte:.2f}, {cleaned_per_byte:.2f}",
        "busiest ÷ mean": "{busiest_per_mean:.1f}",
        "oldest pointer, s": "{first_age:.0f} → {last_age:.0f}",
        "MB of memory": "{first_memory_mb:.0f} → {last_memory_mb:.0f}",
    },
    {
        "MB replayed": "{replay_mb:.0f}",
        "MB/s": "{replay_mb_per_second:.0f}",
        "loaded per byte": "{loaded_per_byte:.2f}",
        "GETs per GB": "{gets_per_gb:.0f}",
    },
]

PANELS = [
    ("Acknowledged, p50 (ms)", "produced_p50", ".0f"),
    ("CPU seconds per GB", "cpu_per_gb", ".0f"),
    ("Dollars per GB", "dollars_per_gb", ".3f"),
]
COLORS = {"Milepost": "#0b6bcb", "Kafka": "#b45309"}
# A run fails if one of these figures is not 0.
FAULTS = ["errors", "reordered", "never_read", "nothing_consumed"]


def cell(template: str, row: Row) -> str:
    try:
        return template.format(**row.figures)
    except KeyError:
        return ""


def tables(rows: list[Row], layout: list[dict[str, str]] = TABLES) -> str:
    text = ""
    for columns in layout:
        body = [[row.workload, row.system, *(cell(template, row) for template in columns.values())] for row in rows]
        if body := [cells for cells in body if cells[2]]:
            lines = [["workload", "system", *columns], ["---"] * len(body[0]), *body]
            text += "".join(f"| {' | '.join(cells)} |\n" for cells in lines) + "\n"
    return text


def chart(rows: list[Row]) -> str:
    rows = [row for row in rows if "cpu_per_gb" in row.figures]
    names = list(dict.fromkeys(row.workload for row in rows))
    parts = [f'<text x="10" y="{70 + 44 * n}">{name}</text>' for n, name in enumerate(names)]
    for n, (system, color) in enumerate(COLORS.items()):
        parts.append(f'<text x="10" y="{18 + 16 * n}" fill="{color}" font-weight="bold">■ {system}</text>')
    for panel, (title, key, style) in enumerate(PANELS):
        x, shown = 150 + 230 * panel, [row for row in rows if key in row.figures]
        parts.append(f'<text x="{x}" y="34" font-weight="bold">{title}</text>')
        for row in shown:
            y = 50 + 44 * names.index(row.workload) + 16 * list(COLORS).index(row.system)
            width = 170 * row.figures[key] / max(other.figures[key] for other in shown)
            parts.append(f'<rect x="{x}" y="{y}" width="{width:.1f}" height="14" fill="{COLORS[row.system]}"/>')
            parts.append(f'<text x="{x + width + 5:.0f}" y="{y + 12}">{row.figures[key]:{style}}</text>')
    size = f'width="840" height="{50 + 44 * len(names)}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13">'
    return "\n".join([head, f'<rect {size} fill="white"/>', *parts, "</svg>\n"])


def publish(stem: Path, rows: list[Row], text: str, more_faults: Callable[[Row], Iterable[str]] = lambda _: []) -> None:
    """Writes `stem`.json and `stem`.md, prints the text, and exits."""
    stem.parent.mkdir(parents=True, exist_ok=True)
    stem.with_suffix(".json").write_text(json.dumps([asdict(row) for row in rows], indent=1))
    stem.with_suffix(".md").write_text(text)
    print(f"{text}The results are in {stem.parent}")
    failed = {f"FAILED: {row.system}, {row.workload}: {fault}"
              for row in rows for fault in [*filter(row.figures.get, FAULTS), *more_faults(row)]}
    sys.exit("\n".join(sorted(failed)) or None)
