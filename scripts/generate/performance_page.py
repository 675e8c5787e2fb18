"""The generated parts of docs/performance.md: its results table and its charts."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from html import escape
from pathlib import Path
from typing import NamedTuple

from bench.catalog import BENCHMARKS, MAIN
from bench.harness.cpu import CPU_PER_JOB, CPU_PER_RUN
from bench.harness.receiver import EXACTLY_ONCE
from bench.report import NOT_MEASURED, format_limits, format_number, format_value
from bench.results import BARE, Results, judge, load_results, median_of
from bench.sustained import ARCHIVED, RATE

RESULTS = Path(__file__).parents[2] / "bench/results.json"
BEGIN, END = "<!-- Generated from bench/results.json by `make docs`. -->\n", "<!-- End of the generated part. -->\n"
CALLBACK_BENCHMARKS = ("realistic", "realistic-hosts", "burst", "burst-100k")
WIDTH, LABEL_WIDTH, BAR_WIDTH, ROW_HEIGHT = 820, 380, 240, 24
BLUE, ORANGE = "#2b6cb0", "#c05621"


class Bar(NamedTuple):
    """One row of a chart. A `value` of None is shown as not measured. `text` replaces the printed value."""

    label: str
    value: float | None
    color: str = BLUE
    text: str | None = None


def performance_files(docs: Path) -> dict[str, Callable[[], str]]:
    """Return the generator of each file, by its path in the `docs` directory."""
    return {
        "performance.md": lambda: fill_page((docs / "performance.md").read_text(), load_results(RESULTS)),
        "images/performance-targets.svg": lambda: targets_chart(load_results(RESULTS)),
        "images/performance-callbacks.svg": lambda: callbacks_chart(load_results(RESULTS)),
        "images/performance-cpu.svg": lambda: cpu_chart(load_results(RESULTS)),
    }


def fill_page(page: str, results: Results) -> str:
    """Replace the generated part of the page."""
    lines = []
    for heading, names in (("Main", MAIN), ("Other", [name for name in BENCHMARKS if name not in MAIN])):
        lines += ["", f"### {heading} benchmarks", "", "| Benchmark | Figure | Result | Must | Aim |", "|---" * 5 + "|"]
        lines += [row for name in names for row in _rows(results, name)]
    generated = "\n".join([*lines, "", *_sources(results), ""])
    return page.partition(BEGIN)[0] + BEGIN + generated + END + page.partition(END)[2]


def _rows(results: Results, name: str) -> Iterator[str]:
    benchmark, result = BENCHMARKS[name], results.get(name)
    title = f"`{name}`: {(result or benchmark).description}"
    if _is_older(results, name):
        title += f" (**older result**: {results[name].machine.get('horae')}, commit {results[name].commit})"
    if result is not None and result.error is not None:
        title += " (**did not finish**)"
    targets = dict(benchmark.targets)
    checks = [figure for figure in EXACTLY_ONCE if figure in targets and median_of(results, name, figure) is not None]
    is_clean = bool(checks) and not any(value for figure in checks for value in results[name].values(figure))
    extras = [
        figure for figure in (RATE, CPU_PER_RUN, CPU_PER_JOB, BARE) if median_of(results, name, figure) is not None
    ]
    for figure in dict.fromkeys([*targets, *extras]):
        if figure in EXACTLY_ONCE and (is_clean or figure not in checks):
            continue
        must, aim = format_limits(results, name, figure, targets[figure]) if figure in targets else ("", "")
        yield f"| {title} | {figure} | {format_value(result, figure)} | {must} | {aim} |".replace(
            "MISSED", "**missed**"
        )
        title = ""
    if is_clean:
        yield f"| {title} | {', '.join(checks)} | 0 | 0 met | |"


def _is_older(results: Results, name: str) -> bool:
    """Return whether a benchmark has a result that is not from the commit that was measured last."""
    return name in results and results[name].commit != list(results.values())[-1].commit


def _label(results: Results, name: str) -> str:
    return f"{name} (older)" if _is_older(results, name) else name


def _sources(results: Results) -> Iterator[str]:
    """Say where and on which commit each benchmark was measured."""
    names = defaultdict[str, list[str]](list)
    for name, result in results.items():
        machine = "; ".join(f"{key}: {value}" for key, value in result.machine.items())
        names[f"{result.date}; {machine}"].append(f"`{name}`")
    for source, measured in names.items():
        yield f"- {', '.join(measured)}: {source}"


def targets_chart(results: Results) -> str:
    """Chart each result as a multiple of its `must` limit, inverted for upper limits."""
    bars = [bar for name in BENCHMARKS for bar in _target_bars(results, name)]
    title = "Results against the required targets, scaled as in the table (longer is better; dashed line: target)"
    return _bar_chart(title, bars, mark=1, value_max=3)


def _target_bars(results: Results, name: str) -> Iterator[Bar]:
    """Yield a bar for each `must` limit. Pass-or-fail checks, such as counts of errors, appear only if they fail."""
    for figure, target in BENCHMARKS[name].targets.items():
        if target.must is None:
            continue
        verdict, value = judge(results, name, figure, target, target.must), median_of(results, name, figure)
        if (target.must == 0 or figure == ARCHIVED) and verdict.is_met is not False:
            continue
        label = f"{_label(results, name)}: {figure}"
        if value is None or verdict.limit is None:
            yield Bar(label, None)
            continue
        ratio = value / verdict.limit if target.is_minimum else verdict.limit / max(value, 1e-3)
        text = f"{format_number(value)} ({'≥' if target.is_minimum else '≤'} {format_number(verdict.limit)})"
        yield Bar(label, ratio, BLUE, text) if verdict.is_met else Bar(label, ratio, ORANGE, f"{text} missed")


def callbacks_chart(results: Results) -> str:
    bars = [Bar(_label(results, name), median_of(results, name, RATE)) for name in CALLBACK_BENCHMARKS]
    bare = Bar("bare client (one process, before burst)", median_of(results, "burst", BARE), "gray")
    return _bar_chart("Callbacks per second in a burst, from three nodes on one machine", [*bars, bare])


def cpu_chart(results: Results) -> str:
    bars = []
    for process in ("Raft", "node"):
        leader = median_of(results, "sustained", f"CPU per run, leader: {process} (µs)")
        followers = median_of(results, "sustained", f"CPU per run, followers: {process} (µs)")
        bars += [Bar(f"leader: {process}", leader), Bar(f"each follower: {process}", followers and followers / 2)]
    return _bar_chart("CPU time per run and process in the sustained benchmark, in µs", bars)


def _bar_chart(title: str, bars: Sequence[Bar], *, mark: float | None = None, value_max: float | None = None) -> str:
    """Return a horizontal bar chart, with a dashed line at `mark`. Bars beyond `value_max` end in an arrow."""
    longest = value_max or max([mark or 0.0, *(bar.value or 0.0 for bar in bars)]) or 1.0
    height = (len(bars) + 2) * ROW_HEIGHT
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" font-family="sans-serif" '
        'font-size="13">',
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="10" y="20" font-weight="bold">{escape(title)}</text>',
    ]
    for row, bar in enumerate(bars):
        parts += _chart_row(bar, round((row + 1.5) * ROW_HEIGHT), longest)
    if mark is not None:
        x = LABEL_WIDTH + round(BAR_WIDTH * mark / longest)
        parts.append(f'<path d="M{x} {ROW_HEIGHT + 6}V{height - 10}" stroke="black" stroke-dasharray="4 3"/>')
    return "\n".join([*parts, "</svg>\n"])


def _chart_row(bar: Bar, top: int, longest: float) -> Iterator[str]:
    width = round(BAR_WIDTH * min((bar.value or 0.0) / longest, 1.0))
    text = NOT_MEASURED if bar.value is None else bar.text or format_number(bar.value)
    end = LABEL_WIDTH + BAR_WIDTH
    yield f'<text x="{LABEL_WIDTH - 8}" y="{top + 13}" text-anchor="end">{escape(bar.label)}</text>'
    yield f'<rect x="{LABEL_WIDTH}" y="{top}" width="{width}" height="17" fill="{bar.color}"/>'
    if (bar.value or 0.0) > longest:
        yield f'<path d="M{end} {top}l8 8.5l-8 8.5z" fill="{bar.color}"/>'
    color = ORANGE if bar.color == ORANGE else "black"
    yield f'<text x="{end + 12}" y="{top + 13}" fill="{color}">{escape(text)}</text>'
