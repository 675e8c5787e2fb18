"""The records of the dead list, and how to read them in apply and in queries.

The list counts dead runs by job and cause without a row for each archived run. Each death has a *stamp*, which
increases in log order, and a *slice* counts the runs in a range of stamps. A dismissal deletes the slices up to the
stamp that the user has seen, so it needs no archive and cannot include a later death.
"""

from collections.abc import Iterator
from heapq import merge
from itertools import islice
from struct import Struct
from typing import NamedTuple

from statemachine.dead.causes import dead_run_of, is_summary
from statemachine.model.limits import STAMP_MAX, TEAM_LENGTH_MAX
from statemachine.model.records import DeadRun, Record, Run, RunState
from statemachine.protocol.codec import decoder_of
from statemachine.store.checksums import Transaction
from statemachine.store.keys import AFTER_SEPARATOR, LANE_END, SEPARATOR, U64, job_id_of, team_prefix
from statemachine.store.tables import DEAD_LIST_KEY, TableReader, Tables

GROUP_ROW = Struct(">QQ")
"""A value of `dead_groups`: the number of runs, and the last stamp of the last slice."""


class DeadSlice(Record, frozen=True, kw_only=True):
    """The listed runs of a group that have a range of stamps. The slices of a group do not overlap."""

    first: int
    last: int
    """The range of stamps, inclusive. It does not shrink when a run leaves."""
    from_ms: int
    until_ms: int
    """The range of due times, inclusive."""
    count: int
    run_id: str | None
    """The last run, unless it has left the list."""
    error: str
    """The error of that run."""


class DeadListStatus(Record, frozen=True, kw_only=True):
    """The counters of the dead list."""

    stamp: int = 0
    """The highest stamp so far."""


decode_slice = decoder_of(DeadSlice)
_decode_status = decoder_of(DeadListStatus)


class GroupKey(NamedTuple):
    """The identity of a group. No part contains NUL."""

    team: str
    job_id: str
    cause: str

    @classmethod
    def of(cls, run: DeadRun) -> GroupKey:
        return cls(run.team, job_id_of(run.run_id), run.cause)

    @classmethod
    def decode(cls, key: bytes) -> GroupKey:
        return cls(*key.decode().split("\0")[:3])

    def encode(self) -> bytes:
        """Return the key in `dead_groups`."""
        return groups_prefix(*self)

    def slice_key(self, last: int) -> bytes:
        return self.slices_prefix + U64.pack(last)

    @property
    def slices_prefix(self) -> bytes:
        return f"{self.job_id}\0{self.cause}\0".encode()


class DeadGroup(NamedTuple):
    """The listed runs of one job that have one cause. `run_id` and `error` are those of the last slice."""

    team: str
    job_id: str
    cause: str
    runs: int
    first_stamp: int
    last_stamp: int
    run_id: str | None
    error: str

    @property
    def key(self) -> GroupKey:
        return GroupKey(self.team, self.job_id, self.cause)

    @property
    def position(self) -> bytes:
        """The sort key of the list of groups, which is in descending order."""
        return position_of(self.key, self.last_stamp)


def groups_prefix(team: str, job_id: str | None = None, cause: str | None = None) -> bytes:
    """Return the prefix in `dead_groups` of a team, of one of its jobs, or of one cause of that job."""
    return b"".join(part.encode() + SEPARATOR for part in (team, job_id, job_id and cause) if part is not None)


def position_of(group: GroupKey, last_stamp: int) -> bytes:
    return U64.pack(last_stamp) + group.encode()


def dismissal_key(run: DeadRun) -> bytes:
    """Return a key of `dismissed_runs`. It includes the stamp, so a run that is redriven and dies again is listed."""
    return job_id_of(run.run_id).encode() + SEPARATOR + U64.pack(run.stamp) + run.run_id.encode()


class DeadList(TableReader):
    """The dead list in one transaction. A team of None stands for all teams, and a job requires its team."""

    def status(self) -> DeadListStatus:
        value = self._transaction.get(DEAD_LIST_KEY, db=self._tables.meta)
        return DeadListStatus() if value is None else _decode_status(value)

    def count(self, team: str | None = None, job_id: str | None = None) -> int:
        """Return the number of listed runs."""
        if team is not None and job_id is not None:
            rows = self._transaction.rows(groups_prefix(team, job_id), db=self._tables.dead_groups)
            return sum(GROUP_ROW.unpack(value)[0] for _, value in rows)
        value = self._transaction.get(team_prefix(team or ""), db=self._tables.dead_list_counts)
        return 0 if value is None else int(U64.unpack(value)[0])

    def revision(self, team: str | None) -> tuple[int, int]:
        """Return a value that differs whenever the listed runs do: the last stamp and the number of runs."""
        latest = next(self.groups(team, None, None), None)
        return 0 if latest is None else latest.last_stamp, self.count(team)

    def is_listed(self, run: Run, as_of: int = STAMP_MAX) -> bool:
        """Return whether a run of either tier is in the dead list, and died no later than the stamp `as_of`."""
        if run.state is not RunState.DEAD or is_summary(run):
            return False
        dead = dead_run_of(run)
        return dead.stamp <= as_of and self.slice_of(dead) is not None

    def slice_of(self, run: DeadRun) -> DeadSlice | None:
        """Return the slice that counts a run, if any."""
        found = next(self.slices(GroupKey.of(run), run.stamp), None)
        if found is None or found.first > run.stamp:
            return None
        return found if self._transaction.get(dismissal_key(run), db=self._tables.dismissed_runs) is None else None

    def slices(self, group: GroupKey, from_stamp: int = 0) -> Iterator[DeadSlice]:
        """Yield a group's slices that end at or after a stamp, oldest first."""
        prefix = group.slices_prefix
        rows = self._transaction.rows(prefix, prefix + U64.pack(from_stamp), db=self._tables.dead_slices)
        return (decode_slice(value) for _, value in rows)

    def slice_before(self, group: GroupKey, stamp: int = 2**64 - 1) -> DeadSlice | None:
        """Return the group's last slice that ends before a stamp."""
        cursor = self._transaction.cursor(db=self._tables.dead_slices)
        is_found = cursor.set_before(group.slice_key(stamp)) and cursor.key().startswith(group.slices_prefix)
        return decode_slice(cursor.value()) if is_found else None

    def group_keys(self, prefix: bytes, start: bytes = b"") -> Iterator[GroupKey]:
        """Yield the groups with a `groups_prefix`, in key order, from the key `prefix + start`."""
        rows = self._transaction.rows(prefix, prefix + start, db=self._tables.dead_groups)
        return (GroupKey.decode(key) for key, _ in rows)

    def groups(self, team: str | None, job_id: str | None, before: bytes | None) -> Iterator[DeadGroup]:
        """Yield the groups before a `position`, last failure first."""
        if team is not None and job_id is not None:
            rows = self._transaction.rows(groups_prefix(team, job_id), db=self._tables.dead_groups)
            positions = sorted(U64.pack(GROUP_ROW.unpack(value)[1]) + key for key, value in rows)
            yield from (self._group_at(item) for item in reversed(positions) if before is None or item < before)
            return
        prefix, cursor = team_prefix(team or ""), self._transaction.cursor(db=self._tables.dead_group_order)
        found = cursor.set_before(prefix + (before or LANE_END))
        while found and cursor.key().startswith(prefix):
            yield self._group_at(cursor.key()[len(prefix) :])
            found = cursor.prev()

    def unordered_groups(self, prefix: bytes) -> Iterator[DeadGroup]:
        """Yield the groups with a `groups_prefix`, with fewer reads than `groups`."""
        rows = self._transaction.rows(prefix, db=self._tables.dead_groups)
        return (self._group(key, value) for key, value in rows)

    def _group_at(self, position: bytes) -> DeadGroup:
        key = position[U64.size :]
        return self._group(key, self._transaction.get(key, db=self._tables.dead_groups))

    def _group(self, row_key: bytes, value: bytes) -> DeadGroup:
        key = GroupKey.decode(row_key)
        runs, stamp = GROUP_ROW.unpack(value)
        last = decode_slice(self._transaction.get(key.slice_key(stamp), db=self._tables.dead_slices))
        first = last if last.count == runs else next(self.slices(key))
        return DeadGroup(*key, runs, first.first, last.last, last.run_id, last.error)

    def due_ranges(self, prefix: bytes, limit: int) -> list[tuple[int, int]] | None:
        """Return inclusive ranges that hold the due times of all listed runs with a `groups_prefix`.

        Return None if there are more than `limit`.
        """
        slices = islice((item for group in self.group_keys(prefix) for item in self.slices(group)), limit + 1)
        ranges = [(item.from_ms, item.until_ms) for item in slices]
        return ranges if len(ranges) <= limit else None


def dead_run_ids(transaction: Transaction, tables: Tables, team: str | None, before_id: str) -> Iterator[str]:
    """Yield the ids of the stored dead runs below `before_id`, listed or not, newest first, optionally of one team."""
    if team is not None and len(team) > TEAM_LENGTH_MAX:
        return iter(())
    teams = _teams(transaction, tables) if team is None else [team]
    return merge(*(_of_team(transaction, tables, name, before_id.encode()) for name in teams), reverse=True)


def _teams(transaction: Transaction, tables: Tables) -> list[str]:
    """Return the teams that have dead runs, with one seek per team."""
    teams: list[str] = []
    cursor = transaction.cursor(db=tables.dead_runs)
    found = cursor.first()
    while found:
        teams.append(cursor.key().split(SEPARATOR, 1)[0].decode())
        found = cursor.set_range(teams[-1].encode() + AFTER_SEPARATOR)
    return teams


def _of_team(transaction: Transaction, tables: Tables, team: str, end: bytes) -> Iterator[str]:
    prefix = team_prefix(team)
    for key, _ in transaction.rows_before(prefix, prefix + end, db=tables.dead_runs):
        yield key[len(prefix) :].decode()
