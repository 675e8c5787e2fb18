"""A job's timeline: its successive definitions, and its pauses. See "Ticks" and "Pause and resume"."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import groupby, pairwise
from math import inf

from chaos.history.conditions import Conditions
from chaos.history.events import Definition, History, JobChanged, Operation
from chaos.history.periods import Periods, during, union
from chaos.history.windows import estimate_lag_s
from chaos.model.uncertainty import NOT_YET, Span, Uncertainty

CHANGES = ("create", "update", "pause", "resume", "delete")


@dataclass(slots=True, eq=False)
class Version:
    """A job from one change to the next."""

    change: JobChanged
    start: Span
    end: Span = NOT_YET

    @property
    def definition(self) -> Definition:
        return self.change.definition

    @property
    def state(self) -> str:
        return self.change.state


@dataclass(frozen=True, slots=True)
class Pause:
    start: Span
    end: Span
    resumed_from: set[str]
    """Either "now" or "paused_at", or both if the history does not tell."""


class Timeline:
    """The versions of one job, oldest first. `changes` omits a deletion that no client requested."""

    def __init__(
        self, history: History, conditions: Conditions, uncertainty: Uncertainty, changes: Sequence[JobChanged]
    ) -> None:
        self._history, self._conditions, self._uncertainty = history, conditions, uncertainty
        self.versions = [Version(change, self._took_effect(change)) for change in changes]
        for version, successor in pairwise(self.versions):
            earliest_s = max(version.start.earliest_s, successor.start.earliest_s)
            version.end = successor.start = Span(earliest_s, successor.start.latest_s)
        self.created = self.versions[0].start
        self.deleted = next((one.start for one in self.versions if one.state == "deleted"), NOT_YET)
        self.pauses = [self._pause(stretch) for stretch in self.stretches(_is_paused) if _is_paused(stretch[0])]
        self.may_be_inactive: Periods = during(0.0, self.created.latest_s) | union(
            during(one.start.earliest_s, one.end.latest_s) for one in self.versions if one.state != "active"
        )

    def during(self, from_s: float, until_s: float) -> list[Version]:
        """Return the versions that may have been in force in a period, or the first if the job did not exist yet."""
        found = [one for one in self.versions if one.start.earliest_s <= until_s and from_s <= one.end.latest_s]
        return found or self.versions[:1]

    def definitions(self, from_s: float, until_s: float) -> list[Definition]:
        return [version.definition for version in self.during(min(from_s, until_s), until_s)]

    def at_index(self, index: int) -> list[Version]:
        """Return the version before a log entry, and any that the entry made."""
        earlier = [one for one in self.versions if one.change.index < index]
        return earlier[-1:] + [one for one in self.versions if one.change.index == index]

    def stretches(self, key: Callable[[Version], object]) -> list[list[Version]]:
        """Split the versions wherever `key` changes."""
        return [list(versions) for _, versions in groupby(self.versions, key)]

    def since(self, version: Version, key: Callable[[Version], object]) -> Span:
        """Return when `key` got the value that it has in this version."""
        return next(stretch[0].start for stretch in self.stretches(key) if version in stretch)

    def _took_effect(self, change: JobChanged) -> Span:
        decided = self._uncertainty.decided(change.at_s)
        if (change.job_id, change.version) in self._conditions.automatic_pauses:
            return decided  # The report that caused it may have been sent long before its commit.
        error_s = self._uncertainty.error_s(change.at_s)
        sent_s = (op.invoked_s for op in self._requests_pending_at(change))
        dated_s = [at_s - max(error_s, estimate_lag_s(self._history, at_s)) for at_s in sent_s]
        return Span(min(dated_s, default=decided.earliest_s), decided.latest_s)

    def _requests_pending_at(self, change: JobChanged) -> list[Operation]:
        """Return the requests that may have made a change."""
        seen_s = change.at_s - self._history.observation_lag_s
        requests = self._conditions.requests(change.job_id, *CHANGES)
        return [op for op in requests if op.invoked_s <= change.at_s and seen_s <= self._conditions.done_s(op)]

    def _pause(self, stretch: list[Version]) -> Pause:
        following = self.versions[self.versions.index(stretch[-1]) + 1 :]
        if not following or following[0].state == "deleted":
            return Pause(stretch[0].start, NOT_YET, {"now"})
        start, resume = stretch[0].start, following[0]
        requested = {op.value or "now" for op in self._requests_pending_at(resume.change) if op.kind == "resume"}
        until_ms = stretch[-1].change.paused_until_ms
        until_s = inf if until_ms is None else self._history.seconds(until_ms)
        if resume.start.latest_s < until_s:
            return Pause(start, resume.start, requested or {"now", "paused_at"})
        # "`--until` ends a pause like a plain resume, or from `paused_at` if `catch_up` was behind."
        timed = {"now", "paused_at"} if resume.definition.misfire_policy == "catch_up" else {"now"}
        end = (
            Span(min(until_s, resume.start.earliest_s), resume.start.latest_s) if requested else Span(until_s, until_s)
        )
        return Pause(start, end, timed | requested)


def _is_paused(version: Version) -> bool:
    return version.state == "paused"
