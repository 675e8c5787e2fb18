"""The reference model's record of when nodes and the cluster were absent, from which it finds missed ticks."""

from __future__ import annotations

from collections.abc import Mapping
from math import inf

from statemachine.model.limits import CLOCK_SKEW_MAX_MS
from statemachine.model.records import Job, Run, RunKind, Session
from statemachine.model.targets import TARGET_TYPES

Period = tuple[float, float]
ALL = "all target types"


class ModelAbsences:
    def __init__(self) -> None:
        self.periods: dict[tuple[str, str], Period] = {}
        """The last absence by node and target type."""
        self.outage: Period = (0, 0)

    def track(self, before: Mapping[str, Session], after: Mapping[str, Session], now_ms: int) -> None:
        def heard_ms(session: Session) -> int:
            return sorted((now_ms - 5000, session.wall_ms, now_ms))[1]

        for node, session in after.items():
            old = before.get(node)
            if old is None or old.incarnation != session.incarnation:
                self._set(node, ALL, heard_ms(old) if old and old.live else 0, now_ms, is_absent=True)
                for kind in TARGET_TYPES:  # A new session reports its own.
                    self._set(node, kind, 0, now_ms, is_absent=False)
            left_ms, back_ms = self.periods.get((node, ALL), (0, 0))
            since_ms = int(left_ms) if back_ms == inf else heard_ms(session)
            self._set(node, ALL, since_ms, now_ms, is_absent=not session.is_available)
            for kind in TARGET_TYPES:
                self._set(node, kind, since_ms, now_ms, is_absent=kind in session.down)

    def _set(self, node: str, kind: str, heard_ms: int, now_ms: int, *, is_absent: bool) -> None:
        since_ms, until_ms = self.periods.get((node, kind), (0, 0))
        if is_absent != (until_ms == inf):
            self.periods[node, kind] = (heard_ms, inf) if is_absent else (since_ms, now_ms)

    def _common_period(self, job: Job, sessions: Mapping[str, Session]) -> Period:
        kind, periods = job.target_type, [(0.0, inf)]
        for node, session in sessions.items():
            if session.slots and session.kind_slots.get(kind) != 0 and job.run_on.items() <= session.tags.items():
                own = [self.periods.get((node, one), (0, 0)) for one in (ALL, kind)]
                periods.append(max(own, key=lambda period: (period[1], -period[0])))
        return max(since_ms for since_ms, _ in periods), min(until_ms for _, until_ms in periods)

    def has_no_node(self, job: Job, sessions: Mapping[str, Session]) -> bool:
        return self._common_period(job, sessions)[1] == inf

    def is_missed(self, job: Job, run: Run, sessions: Mapping[str, Session], now_ms: int) -> bool:
        if now_ms - run.due_ms <= job.misfire_grace_s * 1000:
            return False
        ready_ms, latest_ms = max(run.due_ms, run.created_ms), now_ms + CLOCK_SKEW_MAX_MS
        periods = [
            (since_ms if since_ms <= latest_ms else 0, now_ms if until_ms == inf else until_ms)
            for since_ms, until_ms in (self._common_period(job, sessions), self.outage)
            if not latest_ms < until_ms < inf
        ]
        return (run.kind is RunKind.SCHEDULED and not run.has_started) and any(
            until_ms - max(since_ms, ready_ms) > job.misfire_grace_s * 1000
            for since_ms, until_ms in periods
            if not (run.attempts and ready_ms <= since_ms)
        )
