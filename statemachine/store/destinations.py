"""The records, queues and timers of the destinations that have refused runs. See "Refusals" in DESIGN.md."""

from collections.abc import Callable, Iterator
from hashlib import blake2b
from typing import Any, NamedTuple

from msgspec.structs import replace

from statemachine.model.limits import (
    DESTINATION_IDLE_MS,
    DESTINATION_PROBE_MS_MIN,
    MISDATED_AFTER_MS,
    REROUTES_MAX,
    UNREACHABLE_TEXT_MAX,
)
from statemachine.model.records import Destination, Job, Run, RunKind, WaitsFor
from statemachine.model.targets import TaskTarget
from statemachine.protocol.codec import decoder_of, encode
from statemachine.store.checksums import Transaction
from statemachine.store.groups import CHANGED_JOBS
from statemachine.store.keys import (
    U64,
    archive_key,
    pair_prefix,
    parked_prefix,
    team_prefix,
)
from statemachine.store.tables import Tables
from statemachine.store.usage import add_to_count

IN_ORDER, BY_TIME = b"o", b"t"
"""The two orders of a destination's queue: as for dispatch, and by the time from which a run may be tried.

A run that waits for its own backoff has no place in the first.
"""
_BY_GROUP = b"g"
_DIGEST_BYTES = 7
"""Fewer than eight, so that a digest is a signed 64-bit integer."""

decode_destination: Callable[[bytes], Destination] = decoder_of(Destination)


class DestinationId(NamedTuple):
    """The runs of a team for which one failure to connect, or to start, is a fact."""

    name: str
    connection: int
    """A digest of the other things that connecting depends on: the nodes, and settings such as those for TLS."""


def destination_name(job: Job) -> str:
    """Return the name of a job's `Destination`, such as "host example.com:8443"."""
    target = job.target
    if type(target) is TaskTarget:
        return destination_of_task(target.application, target.task)
    return (target.canonical_destination() or job.target_type)[:UNREACHABLE_TEXT_MAX]


def destination_of_task(application: str, task: str) -> str:
    return f"task {application}.{task}"[:UNREACHABLE_TEXT_MAX]


def destination_of(job: Job, run: Run) -> DestinationId:
    node = run.node if run.kind is RunKind.NODE else None
    settings = encode((sorted(job.run_on.items()), node, job.target.connection_settings()))
    return DestinationId(destination_name(job), int.from_bytes(blake2b(settings, digest_size=_DIGEST_BYTES).digest()))


def destination_key(team: str, destination: DestinationId) -> bytes:
    """Return a key of `destinations`, which is also the destination's prefix in `destination_queue`."""
    return team_prefix(team) + pair_prefix(destination.name) + U64.pack(destination.connection)


def waited_key(run: Run) -> bytes:
    """Return the key of the destination for which the run waits or has waited."""
    assert run.destination_wait is not None
    return destination_key(run.team, DestinationId(run.destination_wait.name, run.destination_wait.connection))


def destination_rows(run: Run) -> Iterator[tuple[str, bytes, bytes]]:
    """Yield the (table, key, value) of the rows of a run that waits for its destination."""
    wait, run_id = run.destination_wait, run.run_id.encode()
    assert wait is not None
    key = waited_key(run)
    value = U64.pack(wait.next_ms) + run_id
    yield "destination_queue", key + BY_TIME + value, value
    yield "destination_queue_by_job", archive_key(run.job_id, run.job_version) + run_id, b""
    if run.waits_after_answer:
        return
    yield "destination_queue", key + IN_ORDER + _position(run), value
    if wait.group is not None:
        yield "destination_queue", _group_prefix(key, wait.group) + _position(run), b""


def _group_prefix(key: bytes, group: str) -> bytes:
    return key + _BY_GROUP + pair_prefix(group)


def _position(run: Run) -> bytes:
    return bytes((9 - run.priority,)) + U64.pack(run.place_ms) + run.run_id.encode()


class Destinations:
    """One apply's view of the destinations that have failed recently. Each is identified by its `destination_key`."""

    def __init__(self, transaction: Transaction, tables: Tables) -> None:
        self._transaction = transaction
        self._tables = tables
        self.has_any = transaction.count(tables.destinations) > 0
        self.changed: dict[bytes, Destination] = {}
        self.successes: dict[bytes, int] = {}
        """By destination, the runs that had waited for it and have succeeded in this apply."""

    def get(self, key: bytes) -> Destination | None:
        return self.changed.get(key) or self._transaction.load(key, self._tables.destinations, decode_destination)

    def __getitem__(self, key: bytes) -> Destination:
        destination = self.get(key)
        assert destination is not None, "a destination must outlive its timer and its waiting runs"
        return destination

    def ensure(self, team: str, destination: DestinationId, now_ms: int) -> bytes:
        """Create the destination's record unless it has one, and return its key."""
        if self.get(key := destination_key(team, destination)) is None:
            probe_ms = now_ms + DESTINATION_PROBE_MS_MIN
            self.changed[key] = Destination(team=team, name=destination.name, since_ms=now_ms, probe_ms=probe_ms)
            self.has_any = True
            add_to_count(self._transaction, self._tables.destination_counts, team, 1)
        return key

    def update(self, key: bytes, **fields: Any) -> None:
        self.changed[key] = replace(self[key], **fields)

    def index(self, run: Run, change: int) -> None:
        """Add a run to its destination's count and, unless it was released, to the queue (+1), or remove it (-1)."""
        assert run.destination_wait is not None
        key = waited_key(run)
        self.update(key, waiting=self[key].waiting + change)
        if run.waits_for is not WaitsFor.DESTINATION:
            return
        for group in dict.fromkeys((None, run.destination_wait.group)):
            add_to_count(self._transaction, self._tables.destination_queue_counts, run.team, change, group)
        for table, row, value in destination_rows(run):
            if change > 0:
                self._transaction.put(row, value, db=getattr(self._tables, table))
            else:
                self._transaction.delete(row, db=getattr(self._tables, table))

    def note_refusal(self, team: str, destination: DestinationId, error: str, now_ms: int) -> None:
        """Note why a run begins to wait. This holds back no other run."""
        self.update(self.ensure(team, destination, now_ms), error=error[:UNREACHABLE_TEXT_MAX], failed_ms=now_ms)

    def note_failed_node(self, key: bytes, node: str, now_ms: int) -> tuple[str, ...]:
        """Return the other nodes that could not connect either. They are forgotten each minute, and so tried again."""
        known = self[key]
        is_recent = known.failed_ms // DESTINATION_IDLE_MS == now_ms // DESTINATION_IDLE_MS
        others = tuple(other for other in known.nodes if is_recent and other != node)[-REROUTES_MAX:]
        self.update(key, nodes=(*others, node), failed_ms=now_ms)
        return others

    def note_down(self, key: bytes, now_ms: int) -> None:
        """Note that no node could connect."""
        if self[key].down_ms is None:
            self.update(key, since_ms=now_ms)
        self.update(key, down_ms=now_ms)

    def note_answer(self, key: bytes, run: Run, now_ms: int, *, is_success: bool) -> None:
        """Note that the destination has answered the run's call, and so is not down."""
        if (known := self.get(key)) is None:
            return
        # A task worker's run forgets its wait when it starts.
        has_waited = run.destination_wait is not None or (run.pull is not None and run.backoffs > run.retries)
        if is_success and has_waited:
            self.successes[key] = self.successes.get(key, 0) + 1
        if known.down_ms is None and not known.nodes:
            return
        was_down = run.node in known.nodes or len(known.nodes) > REROUTES_MAX
        self.update(
            key,
            down_ms=None,
            nodes=(),
            probe_ms=min(known.probe_ms, now_ms + DESTINATION_PROBE_MS_MIN),
            recovered_ms=now_ms if was_down else known.recovered_ms,
        )

    def note_job_change(self, job_id: str) -> None:
        """Have the dispatcher revisit the job's waiting runs."""
        if self.holds_runs_of(job_id):
            self._transaction.put(CHANGED_JOBS + job_id.encode(), b"", db=self._tables.destination_timers)

    def holds_runs_of(self, job_id: str) -> bool:
        """Return whether any run of the job waits for a destination."""
        return self._transaction.has_prefix(parked_prefix(job_id), db=self._tables.destination_queue_by_job)

    def has_run_before(self, key: bytes, group: str, run: Run) -> bool:
        """Return whether a run of the group that dispatch would take before `run` waits, and was not answered."""
        prefix = _group_prefix(key, group)
        return any(self._transaction.rows_before(prefix, prefix + _position(run), db=self._tables.destination_queue))

    def queue(self, key: bytes, order: bytes) -> Iterator[tuple[int, str, bytes]]:
        """Yield the (`next_ms`, run id, row key) of a destination's waiting runs."""
        for row, value in self._transaction.rows(key + order, db=self._tables.destination_queue):
            yield U64.unpack_from(value)[0], value[U64.size :].decode(), row

    def flush(self, now_ms: int) -> None:
        """Write the changed destinations and their timers, and delete those that are idle."""
        transaction, tables = self._transaction, self._tables
        for key, known in sorted(self.changed.items()):
            transaction.delete(U64.pack(known.wake_ms) + key, db=tables.destination_timers)
            if not known.waiting and abs(now_ms - known.failed_ms) >= DESTINATION_IDLE_MS:
                transaction.delete(key, db=tables.destinations)
                add_to_count(transaction, tables.destination_counts, known.team, -1)
                continue
            current = _without_future_times(known, now_ms)
            first = next(self.queue(key, BY_TIME), None)
            wake_ms = now_ms + DESTINATION_IDLE_MS if first is None else max(first[0], current.probe_ms)
            transaction.put(U64.pack(wake_ms) + key, b"", db=tables.destination_timers)
            transaction.put(key, encode(replace(current, wake_ms=wake_ms, updated_ms=now_ms)), db=tables.destinations)


def _without_future_times(known: Destination, now_ms: int) -> Destination:
    """Forget what was recorded before the cluster clock was set back."""
    if known.updated_ms <= now_ms + MISDATED_AFTER_MS:
        return known
    return replace(known, down_ms=None, since_ms=now_ms, failed_ms=now_ms, probe_ms=now_ms, recovered_ms=0)
