"""The doubts that a history leaves open. Every rule gives Horae the benefit of these, and of no others.

1. A moment is known only within a `Span`: a request took effect between its sending and its commit, by some clock.
2. A healthy cluster needs up to `step_s` to act.
3. An outage has blurred edges. The cluster may have stopped while it was `disturbed`, and certainly did in `stops`.
"""

from math import inf
from typing import NamedTuple

from chaos.history.allowances import JITTER_S, PROMPT_S, ROUNDING_S, STEP_COMMITS, Allowance
from chaos.history.conditions import LINGERING_FAULTS, RECOVERED_S, Conditions
from chaos.history.events import ClusterPaused, History
from chaos.history.periods import NEVER, Periods, during, union
from chaos.history.windows import CLOCK_ERROR_MAX_S, clock_lag_s, clock_lead_s, clock_spread_s, estimate_lag_s

OUTAGE_EDGES_S = Allowance(6.0)
PENDING_S = Allowance(20.0)


class Span(NamedTuple):
    """The bounds on a moment, in seconds on the test clock."""

    earliest_s: float
    latest_s: float

    def plus(self, seconds: float) -> Span:
        return Span(self.earliest_s + seconds, self.latest_s + seconds)


NOT_YET = Span(inf, inf)


class Uncertainty:
    """The errors of a history's times, and the outages of its cluster."""

    def __init__(self, history: History, conditions: Conditions) -> None:
        self._history = history
        self.commit_s = STEP_COMMITS * history.commit_s + history.observation_lag_s
        """The time that a healthy cluster needs to commit what it has decided."""
        self.step_s = PROMPT_S + self.commit_s
        pauses = _cluster_pauses(history)
        self.disturbed = conditions.disturbed | union(
            during(from_s, until_s + RECOVERED_S) for from_s, until_s in pauses
        )
        self.stops = pauses + [
            (from_s + self.lead_s(from_s), until_s - OUTAGE_EDGES_S)
            for from_s, until_s in _intervals(conditions.cluster_outages())
        ]
        """The start and end of each period in which the cluster certainly fired no tick."""

    def error_s(self, at_s: float) -> float:
        """Return the most by which the cluster's idea of a moment may differ from the history's."""
        history = self._history
        error_s = ROUNDING_S + history.observation_lag_s
        if not history.clock_errors:
            return error_s
        if at_s in self.disturbed:
            return error_s + CLOCK_ERROR_MAX_S
        return error_s + JITTER_S + clock_spread_s(history, at_s, at_s)

    def lead_s(self, at_s: float, node: str | None = None) -> float:
        """Return the most by which one node, or any, may have acted early."""
        return clock_lead_s(self._history, at_s, node) if self._history.clock_errors else ROUNDING_S

    def timer_error_s(self, from_s: float, until_s: float) -> float:
        """Return the most by which a wait may seem too short, if one node starts it and another ends it."""
        if not self._history.clock_errors:
            return self.error_s(from_s)
        return self.error_s(from_s) + self.lead_s(until_s) + estimate_lag_s(self._history, from_s)

    def decided(self, committed_s: float) -> Span:
        """Return when the cluster, by its own clock, decided something that it committed at this time."""
        error_s = self.error_s(committed_s)
        pending_s = PENDING_S if committed_s in self.disturbed else self.step_s
        return Span(committed_s - pending_s - error_s, committed_s + error_s)

    def known_s(self, committed_s: float) -> float:
        """Return a time that the cluster's clock had certainly reached at a commit, however old the command was."""
        history = self._history
        behind_s = clock_lag_s(history, committed_s)
        has_slow_commits = any(one.kind in LINGERING_FAULTS and one.at_s <= committed_s for one in history.faults)
        has_wrong_clock = clock_spread_s(history, committed_s, committed_s) > JITTER_S
        if not (has_slow_commits or has_wrong_clock):
            behind_s = min(behind_s, CLOCK_ERROR_MAX_S)
        return max(self.decided(committed_s).earliest_s, committed_s - behind_s)


def _cluster_pauses(history: History) -> list[tuple[float, float]]:
    pauses: list[tuple[float, float]] = []
    since_s = inf
    for entry in history.truth:
        if isinstance(entry, ClusterPaused) and entry.is_paused:
            since_s = min(since_s, entry.at_s)
        elif isinstance(entry, ClusterPaused) and since_s < inf:
            pauses.append((since_s, entry.at_s - history.observation_lag_s))
            since_s = inf
    return pauses + [(since_s, history.end_s)] * (since_s < inf)


def _intervals(periods: Periods) -> list[tuple[float, float]]:
    intervals = []
    while periods != NEVER:
        from_s = periods.first_s
        until_s = (during(from_s) - periods).first_s
        intervals.append((from_s, until_s))
        periods -= during(from_s, until_s)
    return intervals
