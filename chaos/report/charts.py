"""Start delay and resource usage charts."""

from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from operator import attrgetter
from xml.etree.ElementTree import Element

from chaos.checkers.progress import IDLE_S
from chaos.checkers.timing import start_delays
from chaos.history.events import PROCESS_NAMES, History, Sample
from chaos.report.elements import element
from chaos.report.scale import Scale, clock, duration, size, time_ticks
from chaos.report.timeline import node_class, nodes_of

WIDTH, HEIGHT = 460.0, 190.0
LEFT, RIGHT, TOP, BOTTOM = 62.0, 10.0, 10.0, 24.0
BOUNDS_S = (0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0)
"""Upper bounds of the histogram buckets. One more bucket holds larger values."""
POINTS_MAX = 400
"""Maximum number of points per chart line; more would not be visible."""


def delay_histogram(history: History) -> Element:
    counts = [0] * (len(BOUNDS_S) + 1)
    for _, late_s in start_delays(history):
        counts[bisect_right(BOUNDS_S, late_s)] += 1
    x = Scale(low=0, high=len(counts), start=LEFT, end=WIDTH - RIGHT)
    y = Scale(low=0, high=max(counts) or 1, start=HEIGHT - BOTTOM, end=TOP)
    bars = [
        element(
            "rect",
            element("title", f"{count} starts delayed by {_bound(number)}"),
            x=x.at(number) + 1,
            y=y.at(count),
            width=round(x.at(number + 1) - x.at(number) - 2, 1),
            height=round(y.at(0) - y.at(count), 1),
            class_="bar late" if number >= len(BOUNDS_S) or BOUNDS_S[number] > IDLE_S else "bar",
        )
        for number, count in enumerate(counts)
    ]
    labels = [
        element("text", duration(BOUNDS_S[number]), x=x.at(number + 1), y=HEIGHT - 8, class_="middle")
        for number in range(2, len(BOUNDS_S), 3)
    ]
    return _chart("Start delay", [*_gridline(y, 0, "0"), *_gridline(y, max(counts), str(max(counts))), *bars, *labels])


def _bound(number: int) -> str:
    return f"over {duration(BOUNDS_S[-1])}" if number == len(BOUNDS_S) else f"up to {duration(BOUNDS_S[number])}"


def resource_charts(history: History) -> Iterator[tuple[str, Element]]:
    """Yield (caption, chart) for each resource and process type, with one line per node."""
    for process, name in PROCESS_NAMES.items():
        samples = [sample for sample in history.samples if sample.process == process]
        if samples:
            yield f"File descriptors, {name} process", _lines(history, samples, attrgetter("descriptors"), str)
            yield f"Threads, {name} process", _lines(history, samples, attrgetter("threads"), str)
            yield f"Memory, {name} process", _lines(history, samples, attrgetter("rss_bytes"), size)
    if history.samples:
        yield "Data directory size", _lines(history, history.samples, attrgetter("disk_bytes"), size)


def _lines(
    history: History,
    samples: Sequence[Sample],
    value: Callable[[Sample], int],
    format_value: Callable[[int], str],
) -> Element:
    nodes, most = nodes_of(history), max(value(sample) for sample in samples)
    x = Scale(low=0, high=max(history.end_s, 1.0), start=LEFT, end=WIDTH - RIGHT)
    y = Scale(low=0, high=most or 1, start=HEIGHT - BOTTOM, end=TOP)
    drawn: list[Element] = [
        *_gridline(y, 0, format_value(0)),
        *_gridline(y, most, format_value(most)),
        *_gridline(y, most // 2, format_value(most // 2)),
    ]
    drawn += [
        element("text", clock(tick_s), x=x.at(tick_s), y=HEIGHT - 8, class_="middle")
        for tick_s in time_ticks(history.end_s, ticks_max=6)
    ]
    healed = x.at(history.healed_s)
    drawn.append(element("line", x1=healed, x2=healed, y1=TOP, y2=HEIGHT - BOTTOM, class_="healed"))
    for node in nodes:
        own = [sample for sample in samples if sample.node == node]
        own = own[:: max(len(own) // POINTS_MAX, 1)]
        coordinates = " ".join(f"{x.at(sample.at_s)},{y.at(value(sample))}" for sample in own)
        line = element("polyline", element("title", node), points=coordinates, class_=f"line {node_class(nodes, node)}")
        drawn.append(line)
    return _chart("Resource usage", drawn)


def _gridline(y: Scale, value: float, text: str) -> list[Element]:
    position = y.at(value)
    return [
        element("line", x1=LEFT, x2=WIDTH - RIGHT, y1=position, y2=position, class_="grid"),
        element("text", text, x=LEFT - 8, y=position + 4, class_="end"),
    ]


def _chart(title: str, drawn: list[Element]) -> Element:
    return element("svg", element("title", title), *drawn, viewBox=f"0 0 {WIDTH:g} {HEIGHT:g}", role="img")
