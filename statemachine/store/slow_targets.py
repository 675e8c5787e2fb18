"""Detect slow targets, so that one that keeps timing out cannot take all of its team's slots.

A target (the host of a URL, an image, a program) has a score that rises with each attempt that timed out, or nearly
did, and falls with each that succeeded in time. While the score is high, its runs wait in separate lanes and hold a
limited share of the slots. Scores are kept per team: a team can make any target time out by choosing a tiny timeout.
"""

from __future__ import annotations

from typing import Any

import msgspec

from statemachine.model.limits import SLOW_FROM, SLOW_UNTIL, TARGET_POINTS_MAX, URL_LENGTH_MAX
from statemachine.model.records import Job, TargetScore
from statemachine.protocol.codec import decode_target_score, encode
from statemachine.store.keys import pair_key
from statemachine.store.tables import Tables


class Targets:
    """The target scores that one apply reads and writes."""

    def __init__(self, transaction: Any, tables: Tables) -> None:
        self._transaction = transaction
        self._tables = tables
        self._scores: dict[tuple[str, str], TargetScore] = {}
        self._changed: set[tuple[str, str]] = set()
        self._has_any: bool | None = None

    def has_any(self) -> bool:
        """Return whether any target has a score."""
        if self._has_any is None:
            self._has_any = self._transaction.stat(self._tables.targets)["entries"] > 0
        return self._has_any

    def is_slow(self, job: Job) -> bool:
        """Return whether the job's target is slow for the job's team."""
        name = job.target.destination() if self.has_any() else None
        return name is not None and self._score(job.team, name).slow

    def add(self, team: str, name: str, points: int) -> None:
        """Add `points`, which may be negative, to a target's score."""
        before = self._score(team, name)
        score = min(max(before.score + points, 0), TARGET_POINTS_MAX)
        slow = score >= SLOW_FROM or (before.slow and score > SLOW_UNTIL)
        if (score, slow) != (before.score, before.slow):
            self._scores[team, name] = msgspec.structs.replace(before, score=score, slow=slow)
            self._changed.add((team, name))
            self._has_any = True

    def flush(self) -> None:
        for team, name in sorted(self._changed):
            score = self._scores[team, name]
            if score.score:
                self._transaction.put(pair_key(team, name), encode(score), db=self._tables.targets)
            else:
                self._transaction.delete(pair_key(team, name), db=self._tables.targets)

    def _score(self, team: str, name: str) -> TargetScore:
        score = self._scores.get((team, name))
        if score is None:
            value = self._transaction.get(pair_key(team, name), db=self._tables.targets)
            score = TargetScore(target=name[:URL_LENGTH_MAX]) if value is None else decode_target_score(value)
            self._scores[team, name] = score
        return score
