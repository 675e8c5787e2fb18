"""The records, queues and timers of concurrency groups. dispatch/groups.py decides when a run leaves a queue."""

from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from msgspec.structs import replace

from statemachine.model.groups import Group
from statemachine.model.limits import GROUP_AHEAD_MS, GROUP_COUNTED_MAX
from statemachine.protocol.codec import decoder_of, encode
from statemachine.store.checksums import Transaction
from statemachine.store.keys import LANE_END, U64, group_key, parked_prefix
from statemachine.store.ready_queue import PRIORITIES
from statemachine.store.tables import GROUP_TOKEN_KEY, Tables

CHANGED_JOBS = U64.pack(0)
"""The prefix in `group_timers` of the changed jobs whose waiting runs have yet to be revisited."""

decode_group: Callable[[bytes], Group] = decoder_of(Group)


class QueueHead(NamedTuple):
    """The first run of one priority class in a group's queue."""

    class_: int
    queue_ms: int
    run_id: str
    key: bytes


def count_due(transaction: Transaction, tables: Tables, group: Group, now_ms: int) -> int:
    """Count the runs in a group's queue that are due, reading only the shorter of its due and future parts.

    If both parts exceed GROUP_COUNTED_MAX, the result includes some future runs.
    """
    if not group.waiting:
        return 0
    classes = [group_key(group.team, group.name) + bytes((class_,)) for class_ in range(PRIORITIES)]
    end, table = U64.pack(now_ms + 1), tables.group_queue
    due = (row for prefix in classes for row in transaction.rows_before(prefix, prefix + end, db=table))
    future = (row for prefix in classes for row in transaction.rows(prefix, prefix + end, db=table))
    for count in range(GROUP_COUNTED_MAX):
        if next(due, None) is None:
            return count
        if next(future, None) is None:
            return group.waiting - count
    return group.waiting - GROUP_COUNTED_MAX


class Groups:
    """One apply's view of the groups. Each is identified by its `group_key`."""

    def __init__(self, transaction: Transaction, tables: Tables) -> None:
        self._transaction = transaction
        self._tables = tables
        self.has_any = transaction.count(tables.groups) > 0
        self.changed: dict[bytes, Group] = {}

    def get(self, key: bytes) -> Group | None:
        return self.changed.get(key) or self._transaction.read(key, self._tables.groups, decode_group)

    def __getitem__(self, key: bytes) -> Group:
        group = self.get(key)
        assert group is not None, "a group must outlive its jobs and runs"
        return group

    def put(self, group: Group) -> None:
        """Store a group at once, so that the rest of this apply finds it in the table."""
        key = group_key(group.team, group.name)
        self._transaction.put(key, encode(group), db=self._tables.groups)
        self.changed[key], self.has_any = group, True

    def update(self, key: bytes, **fields: Any) -> None:
        self.changed[key] = replace(self[key], **fields)

    def delete(self, key: bytes) -> None:
        self.set_timer(key, None)
        self.changed.pop(key, None)
        self._transaction.delete(key, db=self._tables.groups)

    def note_job_change(self, job_id: str) -> None:
        """Have the dispatcher revisit the job's runs that wait for a group."""
        if self._transaction.has_prefix(parked_prefix(job_id), db=self._tables.group_queue_by_job):
            self._transaction.put(CHANGED_JOBS + job_id.encode(), b"", db=self._tables.group_timers)

    def next_token(self, above: int) -> int:
        """Return a fencing token from the sequence of all groups, which outlives each of them."""
        token = max(self._transaction.number(GROUP_TOKEN_KEY, self._tables.meta), above) + 1
        self._transaction.put(GROUP_TOKEN_KEY, U64.pack(token), db=self._tables.meta)
        return token

    def shift_times(self, step_ms: int) -> None:
        """Follow a step of the cluster clock, so that the groups' next starts stay as far away as they were."""
        for key, _ in self._transaction.rows(b"", db=self._tables.groups):
            group = self[key]
            times_us = {name: getattr(group, name) for name in ("claimed_us", "previous_us", "offered_us")}
            self.update(key, **{name: at_us and at_us + step_ms * 1000 for name, at_us in times_us.items()})

    def heads(self, key: bytes, start: bytes = b"") -> Iterator[QueueHead]:
        """Yield the first run of each priority class, from the row `start`."""
        cursor, start, at = self._transaction.cursor(db=self._tables.group_queue), start or key, len(key) + 1
        while cursor.set_range(start) and (row := cursor.key()).startswith(key):
            yield QueueHead(row[at - 1], U64.unpack_from(row, at)[0], row[at + U64.size :].decode(), row)
            start = row[:at] + LANE_END

    def set_timer(self, key: bytes, wake_ms: int | None) -> None:
        before_ms = self[key].wake_ms
        if before_ms != wake_ms:
            if before_ms is not None:
                self._transaction.delete(U64.pack(before_ms) + key, db=self._tables.group_timers)
            if wake_ms is not None:
                self._transaction.put(U64.pack(wake_ms) + key, b"", db=self._tables.group_timers)
            self.update(key, wake_ms=wake_ms)

    def flush(self, now_ms: int) -> None:
        """Write the changed groups and their timers."""
        for key, group in sorted(self.changed.items()):
            wake_ms = min((head.queue_ms for head in self.heads(key)), default=None) if group.is_open else None
            if wake_ms is not None:
                # Groups take turns in the order of their timers, so an overdue one keeps its place and gains none.
                place_ms = min(group.wake_ms or now_ms, now_ms)
                lead_ms = group.first_start_ms(now_ms) - now_ms + GROUP_AHEAD_MS // 2
                wake_ms = max(1, wake_ms, place_ms, group.next_offer_us // 1000 - lead_ms)
            self.set_timer(key, wake_ms)
            self._transaction.put(key, encode(self.changed[key]), db=self._tables.groups)
