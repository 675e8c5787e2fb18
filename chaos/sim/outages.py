"""Node outages, derived from the trace events of a simulation."""

from __future__ import annotations

from dataclasses import replace

from chaos.history.events import Outage

FOREVER_S = float("inf")


class OutageTracker:
    """Tracker of the periods in which each node was down or paused."""

    def __init__(self) -> None:
        self._ended: list[Outage] = []
        self._down: dict[str, Outage] = {}
        self._paused: list[Outage] = []

    def all(self) -> list[Outage]:
        """Return all outages in order of start. A node that is still down has an infinite `until_s`."""
        outages = [*self._ended, *self._paused, *self._down.values()]
        return sorted(outages, key=lambda outage: (outage.from_s, outage.node))

    def on_event(self, at_s: float, kind: object, *facts: object) -> None:
        match kind, facts:
            case "crash", (str(node), *_):
                self._end_pauses(at_s, node)
                self._down[node] = Outage(node=node, from_s=at_s, until_s=FOREVER_S, kind="down")
            case "boot", (str(node), *_) if node in self._down:
                self._ended.append(replace(self._down.pop(node), until_s=at_s))
            case "pause", (str(node), "both" | "node" | "log" as process, float(seconds)):
                until_s = at_s + seconds
                outage = Outage(node=node, from_s=at_s, until_s=until_s, kind="paused", process=process)
                self._paused.append(outage)
            case "heal", _:
                self._end_pauses(at_s)

    def _end_pauses(self, at_s: float, node: str | None = None) -> None:
        """End the pauses of one node, or of all nodes if `node` is None."""
        for outage in [one for one in self._paused if node in (None, one.node)]:
            self._paused.remove(outage)
            self._ended.append(replace(outage, until_s=min(outage.until_s, at_s)))
