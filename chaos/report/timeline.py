"""The timeline chart: leaders, outages, faults, requests and start delays."""

from collections.abc import Iterable, Iterator
from xml.etree.ElementTree import Element

from chaos.checkers.progress import IDLE_S
from chaos.checkers.timing import start_delays
from chaos.history.events import PROCESS_NAMES, Fault, History, Outage
from chaos.report.elements import element
from chaos.report.scale import LogScale, Scale, clock, duration, time_ticks
from chaos.report.style import NODE_COLOURS

WIDTH, LEFT, RIGHT = 1000.0, 84.0, 12.0
LANE, GAP = 22.0, 8.0
DELAY_HEIGHT = 150.0
LATE_LOW_S, LATE_HIGH_S = 0.001, 60.0
LATE_TICKS_S = (0.001, 0.01, 0.1, 1.0, 10.0, 60.0)
POINT_S = 0.4
"""Width of an instant fault, as a percentage of the timeline."""
POINT_LENGTH = 1.5
RESULT_LABELS = {"ok": "succeeded", "fail": "failed", "info": "unknown"}


class Timeline:
    """Builder that draws lanes from top to bottom. `_y` is the top of the next lane."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._nodes = nodes_of(history)
        self._x = Scale(low=0.0, high=max(history.end_s, 1.0), start=LEFT, end=WIDTH - RIGHT)
        self._y = 6.0
        self._drawn: list[Element] = []

    def svg(self) -> Element:
        self._leaders()
        for node in self._nodes:
            self._lane(node, [fault for fault in self._history.faults if fault.node == node])
        self._lane("cluster", [fault for fault in self._history.faults if fault.node not in self._nodes])
        self._requests()
        self._start_delay()
        self._axis()
        return element(
            "svg",
            element("title", "Timeline"),
            *self._background(),
            *self._drawn,
            viewBox=f"0 0 {WIDTH:g} {self._y:g}",
            class_="timeline",
            role="img",
        )

    def _leaders(self) -> None:
        self._label("leader")
        seen = self._history.leaders
        ends_s = [*(item.at_s for item in seen[1:]), self._history.end_s]
        for leader, until_s in zip(seen, ends_s, strict=False):
            if leader.node is not None:
                title = f"{leader.node} is leader from {clock(leader.at_s)}, term {leader.term}"
                self._band(leader.at_s, until_s, node_class(self._nodes, leader.node), title)
        self._y += LANE + GAP

    def _lane(self, label: str, faults: Iterable[Fault]) -> None:
        self._label(label)
        for fault in faults:
            shown_s = self._history.end_s * POINT_S / 100
            until_s = fault.at_s + shown_s if fault.until_s is None else max(fault.until_s, fault.at_s + shown_s)
            self._band(fault.at_s, until_s, "fault", f"{clock(fault.at_s)} {fault.description}")
        for outage in self._history.outages:
            if outage.node == label:
                self._band(outage.from_s, outage.until_s, outage.kind, _describe(outage), inset=5.0)
        self._y += LANE + GAP

    def _requests(self) -> None:
        for result, label in RESULT_LABELS.items():
            self._label(label)
            coordinates = [
                (self._x.at(op.invoked_s), self._y + LANE / 2) for op in self._history.operations if op.result == result
            ]
            self._drawn.append(points(coordinates, f"points {result}"))
            self._y += LANE + GAP

    def _start_delay(self) -> None:
        """Draw start delays on a logarithmic scale, because they span four orders of magnitude."""
        top = self._y + 26
        y = LogScale(low=LATE_LOW_S, high=LATE_HIGH_S, start=top + DELAY_HEIGHT, end=top)
        for tick_s in LATE_TICKS_S:
            self._rule(y.at(tick_s), "grid")
            self._drawn.append(element("text", duration(tick_s), x=LEFT - 8, y=y.at(tick_s) + 4, class_="end"))
        self._drawn.append(element("text", "start delay", x=4, y=top - 12, class_="strong"))
        self._rule(y.at(IDLE_S), "limit")
        for late in (False, True):
            coordinates = [
                (self._x.at(release_s), y.at(delay_s))
                for release_s, delay_s in start_delays(self._history)
                if (delay_s > IDLE_S) == late
            ]
            self._drawn.append(points(coordinates, "points late" if late else "points"))
        self._y = top + DELAY_HEIGHT + GAP

    def _axis(self) -> None:
        for tick_s in time_ticks(self._history.end_s):
            self._drawn.append(element("text", clock(tick_s), x=self._x.at(tick_s), y=self._y + 12, class_="middle"))
        self._y += 20

    def _background(self) -> Iterator[Element]:
        """Yield the vertical lines for the time grid, leader changes and healing."""
        bottom = self._y - 20
        for tick_s in time_ticks(self._history.end_s):
            yield self._vertical(tick_s, bottom, "grid")
        for leader in self._history.leaders[1:]:
            if leader.node is not None:
                yield self._vertical(leader.at_s, bottom, "change")
        yield self._vertical(self._history.healed_s, bottom, "healed")

    def _vertical(self, at_s: float, bottom: float, kind: str) -> Element:
        x = self._x.at(at_s)
        return element("line", x1=x, x2=x, y1=0, y2=bottom, class_=kind)

    def _rule(self, y: float, kind: str) -> None:
        self._drawn.append(element("line", x1=LEFT, x2=WIDTH - RIGHT, y1=y, y2=y, class_=kind))

    def _label(self, text: str) -> None:
        lane = element("rect", x=LEFT, y=self._y, width=WIDTH - LEFT - RIGHT, height=LANE, rx=4, class_="lane")
        self._drawn += [lane, element("text", text[:12], x=4, y=self._y + 15, class_="strong")]

    def _band(self, from_s: float, until_s: float, kind: str, title: str, inset: float = 0.0) -> None:
        x, end = self._x.at(from_s), self._x.at(until_s)
        band = element(
            "rect",
            element("title", title),
            x=x,
            y=self._y + inset,
            width=max(round(end - x, 1), 1.0),
            height=LANE - 2 * inset,
            rx=2,
            class_=kind,
        )
        self._drawn.append(band)


def _describe(outage: Outage) -> str:
    until = "the end" if outage.until_s == float("inf") else clock(outage.until_s)
    which = "" if outage.process == "both" else f" ({PROCESS_NAMES[outage.process]} process)"
    return f"{outage.node} {outage.kind}{which} from {clock(outage.from_s)} to {until}"


def nodes_of(history: History) -> list[str]:
    """Return the sorted names of all nodes in the history."""
    named = {state.node for state in history.states} | {outage.node for outage in history.outages}
    named |= {leader.node for leader in history.leaders if leader.node is not None}
    return sorted(named | {sample.node for sample in history.samples})


def node_class(nodes: list[str], node: str) -> str:
    return f"node-{nodes.index(node) % NODE_COLOURS}"


def points(coordinates: Iterable[tuple[float, float]], kind: str) -> Element:
    """Draw points as one path. Coincident points are merged to keep the page small."""
    seen = sorted({(round(x), round(y)) for x, y in coordinates})
    return element("path", d="".join(f"M{x} {y}h{POINT_LENGTH}" for x, y in seen), class_=kind)
