"""Draws latency and dollars against load as SVG. All axes are logarithmic."""

from collections.abc import Iterator
from math import ceil, floor, log10

from report import Row

PANELS = {"produced_p50": "Acknowledged, p50 (ms)", "consumed_p50": "Consumed, p50 (ms)", "dollars_per_month": "Dollars per month"}
COLORS = {"regional": "#0b6bcb", "zonal": "#56b4e9", "journal": "#009e73", "auto": "#111111", "early": "#cc79a7", "kafka": "#b45309"}
WIDTH, HEIGHT, TOP, MARGIN = 240, 240, 64, 60
# A system that acknowledged less of the load was overloaded, and is not drawn at that load.
KEPT_UP_SHARE = 0.9


def position(value: float, ticks: list[float]) -> float:
    return log10(value / ticks[0]) / (log10(ticks[-1] / ticks[0]) or 1)


def panel(rows: list[Row], key: str, left: int) -> Iterator[str]:
    points = [(row.system, row.figures["offered"], max(row.figures[key], 1)) for row in rows]
    loads, exponents = sorted({load for _, load, _ in points}), [log10(value) for _, _, value in points]
    ticks = [10.0**exponent for exponent in range(floor(min(exponents, default=0)), ceil(max(exponents, default=0)) + 1)]

    def x(load: float) -> int:
        return round(left + WIDTH * position(load, loads))

    def y(value: float) -> int:
        return round(TOP + HEIGHT * (1 - position(value, ticks)))

    yield f'<text x="{left}" y="{TOP - 14}" font-weight="bold">{PANELS[key]}</text>'
    yield f'<text x="{left + WIDTH // 2}" y="{TOP + HEIGHT + 38}" text-anchor="middle">MB/s</text>'
    for tick in ticks:
        yield f'<path d="M{left} {y(tick)}h{WIDTH}" stroke="#ddd"/>'
        yield f'<text x="{left - 7}" y="{y(tick) + 4}" text-anchor="end">{tick:,.0f}</text>'
    yield from (f'<text x="{x(load)}" y="{TOP + HEIGHT + 20}" text-anchor="middle">{load:g}</text>' for load in loads)
    for system, color in COLORS.items():
        line = [(x(load), y(value)) for name, load, value in points if name == system]
        # `auto` lies on the line of another class.
        dashes, path = "4" if system == "auto" else "none", " ".join(f"{cx},{cy}" for cx, cy in line)
        yield f'<polyline points="{path}" fill="none" stroke="{color}" stroke-width="2" stroke-dasharray="{dashes}"/>'
        yield from (f'<circle cx="{cx}" cy="{cy}" r="3" fill="{color}"/>' for cx, cy in line)


def draw(rows: list[Row]) -> str:
    rows = [row for row in rows if row.figures["mb_per_second"] >= KEPT_UP_SHARE * row.figures["offered"]]
    size = f'width="{len(PANELS) * (WIDTH + MARGIN) + 20}" height="{TOP + HEIGHT + 50}"'
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13">', f'<rect {size} fill="white"/>']
    for n, system in enumerate(dict.fromkeys(row.system for row in rows)):
        label = {"kafka": "Apache Kafka", "early": "early, acks=1"}.get(system, system)
        parts.append(f'<text x="{MARGIN + 135 * n}" y="20" fill="{COLORS[system]}" font-weight="bold">● {label}</text>')
    for n, key in enumerate(PANELS):
        parts += panel(rows, key, MARGIN + n * (WIDTH + MARGIN))
    return "\n".join([*parts, "</svg>\n"])
