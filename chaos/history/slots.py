"""Slot usage over time, reconstructed from the claims in the applied log."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from itertools import pairwise
from math import inf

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
from chaos.history.queries import latest_state


class SlotUsage:
    """The claims of the sessions that are live at the end. A claim needs a slot from its release until its result."""

    def __init__(self, history: History) -> None:
        self._tags = history.tags
        self._sessions: dict[str, SessionOpened] = {}
        self._spans_s: defaultdict[tuple[str, int], dict[tuple[str, int], tuple[float, float]]] = defaultdict(dict)
        """(Node, session) -> (run ID, token) -> (from, until)."""
        self._unreachable_s: defaultdict[tuple[str, object], list[tuple[float, float]]] = defaultdict(list)
        """(Node, target) -> the periods from a failure to connect until the target next responds to the node."""
        self._targets: dict[str, object] = {}
        """Run ID -> the team and destination of its job."""
        jobs = latest_state(history).jobs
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
                    if (job := jobs.get(entry.job_id)) is not None:
                        self._targets[entry.run_id] = job.team, job.target.destination() or job.target_type
                    from_s = max(now_s, (entry.release_ms - history.epoch_ms) / 1000)
                    self._spans_s[entry.node, entry.session][entry.run_id, entry.token] = from_s, history.end_s
                case Finished(code="ok") | Withdrawn(code="ok") | Detached(code="ok") | Completed(code="ok"):
                    self._end(claim := latest.pop(entry.run_id, None), now_s)
                    if claim is not None and isinstance(entry, Finished | Detached):
                        self._note_report(claim, entry, now_s)

    def _end(self, claim: Claimed | None, now_s: float) -> None:
        if claim is not None:
            spans_s, key = self._spans_s[claim.node, claim.session], (claim.run_id, claim.token)
            spans_s[key] = spans_s[key][0], now_s

    def _note_report(self, claim: Claimed, report: Finished | Detached, now_s: float) -> None:
        spans_s = self._unreachable_s[claim.node, self._targets.get(claim.run_id, claim.job_id)]
        is_unreachable = bool(spans_s) and spans_s[-1][1] == inf
        if isinstance(report, Finished) and report.is_unsent:
            if not is_unreachable:
                spans_s.append((now_s, inf))
        elif is_unreachable and (isinstance(report, Detached) or report.status or report.outcome == "succeeded"):
            spans_s[-1] = spans_s[-1][0], now_s

    def exhausted_s(self, run_id: str, run_on: Mapping[str, str], from_s: float, until_s: float) -> float:
        """Return the seconds in the period during which other runs filled every node that matches `run_on`.

        A node that has failed to connect to the run's target does not count until it connects again, unless all have.
        """
        target = self._targets.get(run_id)
        nodes = [
            (_unreserved(session.slots), self._spans_of_others(session, run_id), self._unreachable_s[node, target])
            for node, session in self._sessions.items()
            if run_on.items() <= self._tags.get(node, {}).items()
        ]

        def is_exhausted(at_s: float) -> bool:
            usable = [(slots, held, cut) for slots, held, cut in nodes if not _count(cut, at_s)] or nodes
            return bool(usable) and all(_count(held, at_s) >= slots for slots, held, _ in usable)

        edges_s = (at_s for _, held, cut in nodes for span in (*held, *cut) for at_s in span)
        steps_s = [from_s, *sorted({at_s for at_s in edges_s if from_s < at_s < until_s}), until_s]
        return sum(next_s - at_s for at_s, next_s in pairwise(steps_s) if is_exhausted(at_s))

    def _spans_of_others(self, session: SessionOpened, run_id: str) -> list[tuple[float, float]]:
        spans_s = self._spans_s[session.node, session.incarnation]
        return [span for (other, _), span in spans_s.items() if other != run_id]


def _count(spans_s: list[tuple[float, float]], at_s: float) -> int:
    return sum(from_s <= at_s < until_s for from_s, until_s in spans_s)


def _unreserved(slots: int | None) -> float:
    """Return the slots that a busy team may use: an independent copy of the headroom rule. Infinite if unknown."""
    return float("inf") if slots is None else slots - min(max(slots // 8, 4), 1024, slots // 3)
