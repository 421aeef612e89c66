"""Latency against load as SVG: a panel each for p50 and p99, on the same logarithmic axes."""

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from results import TITLES, Point, Results

COLOURS = {"ringfence": "#0072b2", "kafka": "#e69f00", "kafka-synced": "#b2182b"}
LIMIT_STROKE = 'stroke="#555" stroke-dasharray="5 4"'
WIDTH, HEIGHT, TOP, BOTTOM, PANEL = 800, 380, 65, 290, 320


@dataclass(frozen=True)
class Axis:
    ticks: list[float]
    start: float
    end: float

    def place(self, value: float) -> float:
        span = math.log(self.ticks[-1] / self.ticks[0])
        share = math.log(value / self.ticks[0]) / span if span else 0.5
        return round(self.start + share * (self.end - self.start), 1)


def chart(results: Results) -> str:
    points = [results.limit(), *(point for system in results.systems() for _, point in _curve(results, system))]
    y = Axis(_ticks(min(it.p50_ms for it in points), max(it.p99_ms for it in points)), BOTTOM, TOP)
    title = f"From producer to consumer, with three replicas {results.round_trip_ms:g} ms apart"
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" font-family="sans-serif" font-size="13">',
        f'<title>{title}</title><rect width="{WIDTH}" height="{HEIGHT}" fill="white"/>',
        f'<g font-size="15" font-weight="bold">{_text(WIDTH / 2, 24, title)}</g>',
        *_panel(results, "p50", lambda point: point.p50_ms, 55, y),
        *_panel(results, "p99", lambda point: point.p99_ms, 450, y),
        *_legend(results),
        "</svg>\n",
    ]
    return "\n".join(parts)


def _curve(results: Results, system: str) -> list[tuple[int, Point]]:
    return [(rate, point) for rate in results.rates() if not (point := results.point(system, rate)).flaw]


def _ticks(low: float, high: float) -> list[float]:
    steps = [digit * 10.0**power for power in range(-3, 7) for digit in (1, 2, 5)]
    first, last = max(it for it in steps if it <= low), min(it for it in steps if it >= high)
    return [step for step in steps if first <= step <= last]


def _panel(results: Results, name: str, value: Callable[[Point], float], left: float, y: Axis) -> Iterator[str]:
    x = Axis([*results.rates()], left + 15, left + PANEL - 15)
    yield _text(left + PANEL / 2, TOP - 12, f"{name} in ms (log scale)")
    yield _text(left + PANEL / 2, BOTTOM + 40, "1 KB records per second")
    yield from (_text(x.place(rate), BOTTOM + 20, f"{rate:,}") for rate in x.ticks)
    for tick in y.ticks:
        yield _rule(left, y.place(tick), PANEL, 'stroke="#ddd"')
        yield _text(left - 6, y.place(tick) + 4, f"{tick:g}", "end")
    yield _rule(left, y.place(value(results.limit())), PANEL, LIMIT_STROKE)
    for system in results.systems():
        dots = [(x.place(rate), y.place(value(point))) for rate, point in _curve(results, system)]
        line = " ".join(f"{cx},{cy}" for cx, cy in dots)
        yield f'<polyline points="{line}" fill="none" {_stroke(system)}/>'
        yield from (f'<circle cx="{cx}" cy="{cy}" r="3.5" fill="{COLOURS[system]}"/>' for cx, cy in dots)


def _legend(results: Results) -> Iterator[str]:
    entries = [(TITLES[system], _stroke(system)) for system in results.systems()]
    for index, (title, stroke) in enumerate([*entries, ("One round trip and one sync", LIMIT_STROKE)]):
        yield _rule(55 + 168 * index, HEIGHT - 22, 24, stroke)
        yield _text(85 + 168 * index, HEIGHT - 18, title, "start")


def _stroke(system: str) -> str:
    return f'stroke="{COLOURS[system]}" stroke-width="2"'


def _rule(x: float, y: float, length: float, stroke: str) -> str:
    return f'<path d="M{x:g} {y:g}h{length:g}" {stroke}/>'


def _text(x: float, y: float, text: str, anchor: str = "middle") -> str:
    return f'<text x="{x:g}" y="{y:g}" text-anchor="{anchor}">{text}</text>'
