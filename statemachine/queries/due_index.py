"""Read the `due` index, and estimate the size of its bursts."""

from collections.abc import Collection, Iterator
from functools import cache
from itertools import islice
from typing import NamedTuple
from zlib import crc32

from statemachine.model.records import BUCKETS
from statemachine.protocol.codec import decode_due
from statemachine.store.checksums import Table, Transaction
from statemachine.store.due_keys import AFTER_STRIPES, SAMPLE_STRIPES, STRIPE_WEIGHT, stripe_of, tick_key
from statemachine.store.keys import SEPARATOR, bucket_of, due_key, split_due_key
from statemachine.store.tables import TableReader

DuePlace = tuple[int, int, str]
"""The key of a row in `timers` or `deadlines` (time, bucket, run ID), or in `due` (time, stripe, job ID)."""

COUNTED_ROWS = 256
"""The size of a sample from which `counts` estimates a burst, to about 10% for one of three nodes."""
SAMPLED_INSTANTS = 4
"""Due times sampled per second. The first is the whole second, at which all ticks of schedules are due."""


class DueTick(NamedTuple):
    """A row of the `due` index: a job's next tick. Sorts in index order."""

    due_ms: int
    stripe: int
    job_id: str
    version: int
    team: str
    bucket: int
    timing: bytes = b""


class Sample(NamedTuple):
    """A random sample of the ticks of one instant. Each stands for `weight` ticks."""

    ticks: list[DueTick]
    weight: float


def end_of(at_ms: int) -> DuePlace:
    """Return the place in `due` that follows all the ticks of an instant."""
    return at_ms, AFTER_STRIPES, ""


def rows_until(
    transaction: Transaction, table: Table, until_ms: int, limit: int | None, after: DuePlace | None
) -> Iterator[tuple[DuePlace, bytes]]:
    """Yield the rows of `due`, `timers` or `deadlines` up to a time, starting after a place."""
    cursor = transaction.cursor(db=table)
    if not cursor.set_range(b"" if after is None else due_key(*after) + SEPARATOR):
        return
    for key, value in islice(cursor, limit):
        place = split_due_key(key)
        if place[0] > until_ms:
            return
        yield place, value


class DueIndex(TableReader):
    """The next ticks of all jobs."""

    def until(self, until_ms: int, limit: int | None = None, after: DuePlace | None = None) -> Iterator[DueTick]:
        """Yield the ticks up to a time in index order, starting after a place."""
        decode = cache(decode_due)  # Every node reads every row, and most rows have the same value.
        for place, value in rows_until(self._transaction, self._tables.due, until_ms, limit, after):
            entry = decode(value)
            bucket = crc32(place[2].encode()) % BUCKETS  # A scan would only evict the cache of `bucket_of`.
            yield DueTick._make((*place, entry.version, entry.team, bucket, entry.timing))

    def tick(self, job_id: str, due_ms: int) -> DueTick | None:
        """Return the job's next tick if it is at `due_ms`, or else None."""
        entry = self._transaction.read(tick_key(due_ms, job_id), self._tables.due, decode_due)
        if entry is None:
            return None
        return DueTick(due_ms, stripe_of(job_id), job_id, entry.version, entry.team, bucket_of(job_id), entry.timing)

    def next_instant_ms(self, after_ms: int, until_ms: int) -> int | None:
        """Return the first time after `after_ms` at which a tick is due, or None if that is later than `until_ms`."""
        after = end_of(after_ms) if after_ms >= 0 else None
        rows = rows_until(self._transaction, self._tables.due, until_ms, 1, after)
        return next((place[0] for place, _ in rows), None)

    def sample(self, at_ms: int, enough: int) -> Sample:
        """Return whole sample stripes of an instant: as many as have `enough` ticks, or else all."""
        ticks: list[DueTick] = []
        for tick in self.until(at_ms, after=(at_ms, 0, "")):
            if tick.stripe == SAMPLE_STRIPES:
                break
            if len(ticks) >= enough and tick.stripe != ticks[-1].stripe:
                return Sample(ticks, STRIPE_WEIGHT / tick.stripe)
            ticks.append(tick)
        return Sample(ticks, STRIPE_WEIGHT / SAMPLE_STRIPES)

    def counts(self, from_ms: int, until_ms: int, owned: Collection[int]) -> tuple[dict[int, int], int]:
        """Estimate the ticks in each second that has any, keyed by its start, in order. Also return the rows read.

        The estimate rests on the `owned` buckets, because other nodes may have fired theirs earlier.
        """
        counts: dict[int, int] = {}
        rows = instants = 0
        after_ms = from_ms - 1
        while (at_ms := self.next_instant_ms(after_ms, until_ms)) is not None:
            sample = self.sample(at_ms, COUNTED_ROWS)
            rows += 2 + len(sample.ticks)
            own_ticks = sample.weight * sum(tick.bucket in owned for tick in sample.ticks)
            ticks = round(own_ticks * BUCKETS / max(len(owned), 1))
            second_ms = at_ms - at_ms % 1000
            instants = instants + 1 if second_ms in counts else 1
            counts[second_ms] = counts.get(second_ms, 0) + max(ticks, 1)
            after_ms = at_ms
            if instants == SAMPLED_INSTANTS:  # Assume that the rest of the second has due times as often.
                counts[second_ms] += instants * (999 - at_ms % 1000) // (1 + at_ms % 1000)
                after_ms = second_ms + 999
        return counts, rows
