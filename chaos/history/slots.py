"""Slot usage over time, reconstructed from the claims in the applied log."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from itertools import pairwise

from chaos.history.events import (
    Claimed,
    Completed,
    Detached,
    Finished,
    History,
    SessionEnded,
    SessionOpened,
    Withdrawn,
)


class SlotUsage:
    """The claims of the sessions that are live at the end. A claim needs a slot from its release until its result."""

    def __init__(self, history: History) -> None:
        self._tags = history.tags
        self._sessions: dict[str, SessionOpened] = {}
        self._spans_s: defaultdict[tuple[str, int], dict[tuple[str, int], tuple[float, float]]] = defaultdict(dict)
        """(Node, session) -> (run ID, token) -> (from, until)."""
        latest: dict[str, Claimed] = {}
        now_s = 0.0
        for entry in history.truth:
            now_s = getattr(entry, "at_s", None) or now_s  # An event without a time ends a claim early, never late.
            match entry:
                case SessionOpened():
                    self._sessions[entry.node] = entry
                case SessionEnded(node=node) if node in self._sessions:
                    if self._sessions[node].incarnation == entry.incarnation:
                        del self._sessions[node]
                case Claimed():
                    self._end(latest.get(entry.run_id), now_s)
                    latest[entry.run_id] = entry
                    from_s = max(now_s, (entry.release_ms - history.epoch_ms) / 1000)
                    self._spans_s[entry.node, entry.session][entry.run_id, entry.token] = from_s, history.end_s
                case Finished(code="ok") | Withdrawn(code="ok") | Detached(code="ok") | Completed(code="ok"):
                    self._end(latest.pop(entry.run_id, None), now_s)

    def _end(self, claim: Claimed | None, now_s: float) -> None:
        if claim is not None:
            spans_s, key = self._spans_s[claim.node, claim.session], (claim.run_id, claim.token)
            spans_s[key] = spans_s[key][0], now_s

    def exhausted_s(self, run_id: str, run_on: Mapping[str, str], from_s: float, until_s: float) -> float:
        """Return the seconds in the period during which other runs filled every node that matches `run_on`."""
        nodes = [
            (_unreserved(session.slots), self._spans_of_others(session, run_id))
            for node, session in self._sessions.items()
            if run_on.items() <= self._tags.get(node, {}).items()
        ]
        changes_s = {at_s for _, spans in nodes for span in spans for at_s in span if from_s < at_s < until_s}
        return sum(
            next_s - at_s
            for at_s, next_s in pairwise([from_s, *sorted(changes_s), until_s])
            if nodes and all(sum(start <= at_s < end for start, end in spans) >= slots for slots, spans in nodes)
        )

    def _spans_of_others(self, session: SessionOpened, run_id: str) -> list[tuple[float, float]]:
        spans_s = self._spans_s[session.node, session.incarnation]
        return [span for (other, _), span in spans_s.items() if other != run_id]


def _unreserved(slots: int | None) -> float:
    """Return the slots that a busy team may use: an independent copy of the headroom rule. Infinite if unknown."""
    return float("inf") if slots is None else slots - min(max(slots // 8, 4), 1024, slots // 3)
