"""Find and count jobs by health and label."""

from collections.abc import Collection, Iterator, Sequence
from heapq import heappop, heapreplace
from itertools import islice
from typing import Any

from statemachine.model.health import HEALTHS, Health
from statemachine.model.limits import JOB_ID_LENGTH_MAX
from statemachine.model.records import Job
from statemachine.protocol.codec import decode_job
from statemachine.store.apply_context import read_counters
from statemachine.store.health_counts import read_health_counts
from statemachine.store.job_health import INDEXED_HEALTHS
from statemachine.store.keys import (
    LABEL_DIGEST_BYTES,
    LANE_END,
    SEPARATOR,
    bounded_team,
    health_prefix,
    label_prefix,
    team_prefix,
)
from statemachine.store.shelves import encoded_job, live_ids_from
from statemachine.store.tables import TableReader
from statemachine.store.usage import read_use

Labels = Sequence[tuple[str, str | None]]
"""Required labels as (name, value). A value of None matches any value."""

MERGED_VALUES_MAX = 256
"""A filter for any value of a label uses the index if the label has at most this many values."""


class JobFilters(TableReader):
    """Queries on the indexes by health and label. A `team` of None means all teams."""

    def health_counts(self, team: str | None = None) -> dict[Health, int]:
        """Return the number of jobs with each health."""
        transaction, tables, team = self._transaction, self._tables, _bounded(team)
        counts = dict.fromkeys(HEALTHS, 0) | read_health_counts(transaction, tables, team)
        owner = read_counters(transaction, tables) if team is None else read_use(transaction, tables, team)
        return counts | {"new": max(owner.jobs - sum(counts.values()), 0)}

    def matching(
        self, team: str | None, labels: Labels = (), healths: Collection[Health] = (), after_id: str | None = None
    ) -> Iterator[tuple[str, bool]]:
        """Yield (job id, whether it may match) in order of id, including every job with all labels and any health.

        The caller must check the candidates, because not every filter has an index. The other ids, which are the
        team's too, only mark progress: each item takes bounded work.
        """
        team = _bounded(team)
        ranges = list(self._ranges(team, labels, healths))
        position = (after_id or "")[:JOB_ID_LENGTH_MAX].encode() + SEPARATOR
        if not ranges and team is None:
            yield from ((job_id.decode(), True) for job_id in live_ids_from(self._transaction, self._tables, position))
            return
        ranges = ranges or [(self._tables.team_jobs, [team_prefix(team or "")])]
        unions = [_Union(self._transaction.cursor(db=table), prefixes) for table, prefixes in ranges]
        while True:
            heads = [union.first_from(position) for union in unions]
            if LANE_END in heads:
                return
            position = max(heads)
            yield position.decode(), all(union.first_from(position) == position for union in unions)
            position += SEPARATOR

    def label_names(self, team: str | None) -> Iterator[str]:
        """Yield the label names of the jobs, in no meaningful order."""
        team = _bounded(team)
        for prefix, job in self._examples(team_prefix(team or ""), LABEL_DIGEST_BYTES):
            yield next(name for name in job.labels if label_prefix(team, name) == prefix)

    def label_values(self, team: str | None, name: str) -> Iterator[str]:
        """Yield the values of a label among the jobs, in no meaningful order."""
        return (job.labels[name] for _, job in self._examples(label_prefix(_bounded(team), name), 0))

    def _ranges(
        self, team: str | None, labels: Labels, healths: Collection[Health]
    ) -> Iterator[tuple[Any, list[bytes]]]:
        """Yield (table, prefixes) for each filter that has an index. A job must be under one prefix of each."""
        if healths:
            counts = self.health_counts(team)
            if not any(counts[health] for health in healths if health not in INDEXED_HEALTHS):
                yield self._tables.health_jobs, [health_prefix(team, health) for health in healths]
        for name, value in labels:
            prefixes = [label_prefix(team, name, value)]
            if value is None:
                prefixes = [prefix for prefix, _ in islice(self._groups(prefixes[0]), MERGED_VALUES_MAX + 1)]
            if len(prefixes) <= MERGED_VALUES_MAX:
                yield self._tables.label_jobs, prefixes

    def _examples(self, parent: bytes, skipped_bytes: int) -> Iterator[tuple[bytes, Job]]:
        """Yield the `_groups` with their first job, whose id follows after `skipped_bytes`."""
        for prefix, rest in self._groups(parent):
            yield prefix, decode_job(encoded_job(self._transaction, self._tables, rest[skipped_bytes:].decode()))

    def _groups(self, parent: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield each prefix in `label_jobs` that is one digest longer than `parent`, with the rest of its first key."""
        cursor = self._transaction.cursor(db=self._tables.label_jobs)
        position, size = parent, len(parent) + LABEL_DIGEST_BYTES
        while cursor.set_range(position) and (key := cursor.key()).startswith(parent):
            yield key[:size], key[size:]
            position = key[:size] + LANE_END * (LABEL_DIGEST_BYTES + 1)


class _Union:
    """The job ids under some key prefixes of a table, read in order."""

    def __init__(self, cursor: Any, prefixes: Sequence[bytes]) -> None:
        self._cursor = cursor
        self._heads = sorted((b"", prefix) for prefix in prefixes)

    def first_from(self, position: bytes) -> bytes:
        """Return the first id at or after `position`, or LANE_END if there is none. Positions must not decrease."""
        heads, cursor = self._heads, self._cursor
        while heads and heads[0][0] < position:
            prefix = heads[0][1]
            if cursor.set_range(prefix + position) and (key := cursor.key()).startswith(prefix):
                heapreplace(heads, (key[len(prefix) :], prefix))
            else:
                heappop(heads)
        return heads[0][0] if heads else LANE_END


def _bounded(team: str | None) -> str | None:
    return team and bounded_team(team)
