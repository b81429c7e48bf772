"""Turns the results of the outage benchmark into Markdown tables and an SVG chart."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from statistics import median, median_high
from typing import Final

from lab.bench.support import table
from lab.bench.support.outage.measurement import OTHER, Result
from lab.bench.support.outage.scenarios import PRODUCTS, SCENARIOS
from lab.bench.support.table import spread
from lab.cluster.stacked import Role
from lab.harness.testbed import NGINX, RATE, TWO_TIERS

ROWS: Final = {
    "on that node, `Local`": ("l2-local",),
    "on that node": ("l2-cluster", "nic-cluster"),
    "on other nodes": ("l2-elsewhere", "l2-third", "nic-elsewhere", "nic-third"),
    "on that node, ingress controller": ("ingress",),
    "on that node, ingress controller, two tiers and DNS": (TWO_TIERS,),
    "on that node, nginx": (NGINX,),
    "on that node, direct server return": ("direct-l2-local",),
    "on that node, direct server return, ingress controller": ("direct-ingress",),
    "on that node, DNS, `Local`": ("dns",),
    "BGP, `Local`": ("bgp-local", "routed-local"),
    "BGP": ("bgp-cluster", "routed-cluster"),
}
"""The table rows of a fault, by where the IP is, each with its targets. Of several targets, the worst in each run counts."""
_FURTHER_MEASURES: Final[dict[str, Callable[[Result], float | None]]] = {
    "longest wait (s)": lambda one: one.longest_wait_s,
    "UDP flows moved": lambda one: one.udp_moved,
    "UDP flows unanswered": lambda one: None if one.udp_moved is None else one.udp_silent,
    "broken for another reason": lambda one: one.breaks.get(OTHER),
    "error pages": lambda one: one.errors,
    "marked after (s)": lambda one: one.marked_s,
    "dropped by Traefik after (s)": lambda one: one.dropped_s,
}
"""Each gives None for a run that did not measure it."""
CHARTED: Final = {
    ("ingress-leader", TWO_TIERS): "the leading control plane node loses power (ingress controller, two tiers, DNS)",
    ("power", "l2-cluster"): "the announcing node loses power (layer 2, externalTrafficPolicy: Cluster)",
}
"""The chart shows the first of these scenarios and targets that was measured."""
TOLERANCE_S: Final = 0.5
SECONDS: Final = 80
LEFT, SECOND_WIDTH, PANEL_HEIGHT, BAR_HEIGHT = 60, 9, 105, 70

Cell = Sequence[Sequence[Result]]
"""The runs of one product in a row, each with the results of the row's targets."""


def runs(results: Sequence[Result], *key: str) -> list[Result]:
    """Return the runs of a product, scenario and target, in the order in which they were made."""
    return [one for one in results if (one.product, one.scenario, one.target) == key]


def tables(results: Sequence[Result]) -> str:
    """Return the tables of lasting and of passing faults, the host's load, and a line wherever MetalLB did better."""
    products = [one for one in PRODUCTS if any(result.product == one for result in results)]
    lines, worse = [], []
    for lasting in (True, False):
        events = {}
        for fault, ip, cells in _rows(results, lasting=lasting):
            events[f"{fault}; IP {ip}"] = {PRODUCTS[one]: _figures(cells[one]) for one in products}
            if _is_worse(cells["default"], cells["metallb"]):
                worse.append(f"Worse than MetalLB: {fault}, IP {ip}")
        lines.append(table.by_measure("lasting fault" if lasting else "passing fault", events))
    for product in products:
        loads = [one.load for one in results if one.product == product]
        lines.append(f"Load average, {PRODUCTS[product]}: median {median(loads):.1f}, highest {max(loads):.1f}")
    return "\n".join((*lines, *worse))


def _rows(results: Sequence[Result], *, lasting: bool) -> Iterator[tuple[str, str, dict[str, Cell]]]:
    def cell(product: str, name: str, targets: Sequence[str]) -> Cell:
        return list(zip(*filter(None, (runs(results, product, name, one) for one in targets)), strict=False))

    for name, scenario in SCENARIOS.items():
        for ip, targets in ROWS.items() if scenario.lasting == lasting else ():
            cells = {product: cell(product, name, targets) for product in PRODUCTS}
            if any(cells.values()):
                announces = scenario.role in {None, Role.LEADER}
                yield scenario.title, ip if announces else ip.replace("on that node", "on another node"), cells


def _lost_s(cell: Cell) -> list[float]:
    """Return the seconds lost in each run; infinity if it did not recover."""
    return [max(one.lost_s if one.recovered else math.inf for one in run) for run in cell]


def _broken(cell: Cell) -> list[int]:
    return [max(one.broken for one in run) for run in cell]


def _is_worse(ours: Cell, theirs: Cell) -> bool:
    return bool(ours and theirs) and (
        median_high(_broken(ours)) > median_high(_broken(theirs))
        or median_high(_lost_s(ours)) > median_high(_lost_s(theirs)) + TOLERANCE_S
    )


def text_of(cell: Cell) -> str:
    """Return a cell's figures in one line."""
    return ", ".join(f"{measure}: {figure}" for measure, figure in _figures(cell).items())


def _figures(cell: Cell) -> dict[str, str]:
    """Return what the runs have measured, by the heading of its column."""
    if not cell:
        return {"seconds lost": table.NOT_RUN}
    lost_s = _lost_s(cell)
    recovered = median_high(lost_s) < math.inf
    figures = {
        "seconds lost": spread(lost_s) if recovered else f"{_failing_percent(cell):.0f} % keep failing",
        "connections broken": spread(_broken(cell)),
    }
    for measure, read in _FURTHER_MEASURES.items():
        if values := _worst(cell, read):
            figures[measure] = spread(values)
    if predictions := _predictions(cell):
        figures["`what-if` said"] = " or ".join(predictions)
    return figures


def _predictions(cell: Cell) -> list[str]:
    """Return the different answers that `lbctl what-if` gave before the runs."""
    answers = set()
    for run in cell:
        for result in run:
            if isinstance(result.predicted, str):
                answers.add(result.predicted.replace("_", " "))
            elif result.predicted is not None:
                answers.add(f"{result.predicted:g} s")
    return sorted(answers)


def _worst(cell: Cell, figure: Callable[[Result], float | None]) -> list[float]:
    """Return the highest value of a figure in each run that measured it."""
    measured = ([value for value in map(figure, run) if value is not None] for run in cell)
    return [max(values) for values in measured if values]


def _failing_percent(cell: Cell, last_s: float = 8) -> float:
    """Return the share of new connections that failed at the end of the runs that did not recover."""
    failures = [one.failed_at for run in cell for one in run if not one.recovered]
    return min(100, 100 * median(sum(at > times[-1] - last_s for at in times) for times in failures) / (last_s * RATE))


def chart(results: Sequence[Result]) -> str:
    """Return the failed connections of each second after a power cut: a panel for the median run of each product."""
    measured = {(one.scenario, one.target) for one in results}
    shown = max(CHARTED, key=lambda key: key in measured)
    parts = [_text(LEFT, 20, f"Failed connections after {CHARTED[shown]}")]
    base, width = 30, SECONDS * SECOND_WIDTH
    for product, title in PRODUCTS.items():
        if not (product_runs := runs(results, product, *shown)):
            continue
        run, base = sorted(product_runs, key=lambda one: one.lost_s)[len(product_runs) // 2], base + PANEL_HEIGHT
        parts.append(f'<g font-weight="bold">{_text(LEFT, base - BAR_HEIGHT - 8, f"{title}: {run.lost_s:g} s lost")}</g>')
        for y, label in ((base, "0"), (base - BAR_HEIGHT, "100 %")):
            parts += [f'<path d="M{LEFT} {y}h{width}" stroke="#ccc"/>', _text(LEFT - 6, y + 4, label, "end")]
        failed = Counter(int(at) for at in run.failed_at if at < SECONDS)
        bars = (f"M{LEFT + (at + 0.5) * SECOND_WIDTH} {base}v-{BAR_HEIGHT * min(1, n / RATE):.0f}" for at, n in failed.items())
        parts.append(f'<path d="{"".join(bars)}" stroke="#c62828" stroke-width="{SECOND_WIDTH - 1}"/>')
    parts += [_text(LEFT + at * SECOND_WIDTH, base + 18, f"{at} s", "middle") for at in range(0, SECONDS + 1, 10)]
    size = f'width="{LEFT + width + 30}" height="{base + 30}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13">'
    return "\n".join((head, f'<rect {size} fill="white"/>', *parts, "</svg>", ""))


def _text(x: int, y: int, text: str, anchor: str = "start") -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}">{text}</text>'
