"""A state machine on a temporary LMDB directory, with builders for common commands."""

import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import repeat
from pathlib import Path
from typing import Any

import lmdb
import msgspec
from msgspec.structs import replace

from statemachine.machine import Applied, Machine
from statemachine.model.cluster_version import VERSION_MAX
from statemachine.model.records import BUCKETS, FORMAT_VERSION, Job, Run
from statemachine.model.targets import NoopTarget
from statemachine.protocol.codec import decode_event, decode_reply, encode_command
from statemachine.protocol.commands import (
    AnyEvent,
    AnyReply,
    AssignBuckets,
    BucketMove,
    Command,
    Fire,
    FireItem,
    FireRun,
    FireSkip,
    OpenSession,
    PutJob,
    RenewSession,
)
from statemachine.protocol.events import RunChange, RunsChanged
from statemachine.queries.read_view import ReadView
from statemachine.reader import StateReader
from statemachine.store.apply_context import WATCHERS
from statemachine.store.checksums import Ledger
from statemachine.store.keys import U16
from statemachine.store.tables import DATABASES_MAX
from statemachine.store.version_history import write_version

NOW_MS = 1_000_000
VERSION = bytes((FORMAT_VERSION,))
BUCKET_KEYS = [U16.pack(bucket) for bucket in range(BUCKETS)]


@dataclass(frozen=True, kw_only=True)
class Proposal:
    """A stand-in for raftlog's `Proposal`."""

    node: str = "n1"
    incarnation: int = 1
    seq: int
    acknowledged: int = 0
    commands: Sequence[bytes]


@dataclass(frozen=True)
class Outcome:
    """The decoded result of an apply."""

    replies: list[AnyReply]
    events: list[tuple[str, AnyEvent]]
    """All events except RunsChanged."""
    changes: list[RunChange] = field(default_factory=list)
    """The contents of the RunsChanged events."""

    @property
    def reply(self) -> Any:
        [reply] = self.replies
        return reply

    def sent(self, kind: type) -> list[tuple[str, Any]]:
        return [(topic, event) for topic, event in self.events if isinstance(event, kind)]


def scratch_environment(path: Path | str) -> Any:
    """Open an environment without fsync."""
    return lmdb.open(str(path), map_size=1 << 28, max_dbs=DATABASES_MAX, sync=False, metasync=False)


def set_version(machine: Machine, version: int = VERSION_MAX) -> None:
    """Put an empty state at a cluster version, without a log entry."""
    with machine.begin(write=True) as transaction:
        write_version(transaction, transaction.tables, version, index=0)


def versioned_machine(environment: Any) -> Machine:
    """Return a machine that accepts commands without a session: an empty state gets the newest version."""
    machine = Machine(environment)
    if not machine.versions()[2]:
        set_version(machine)
    return machine


def decode(applied: Applied) -> Outcome:
    replies = [decode_reply(reply) for reply in applied.replies]
    events = [(event.topic, decode_event(event.body)) for event in applied.events]
    changed = [event for topic, event in events if topic == WATCHERS]
    assert all(isinstance(event, RunsChanged) for event in changed)
    changes = [change for event in changed for change in event.changes]
    return Outcome(replies, [item for item in events if item[0] != WATCHERS], changes)


class Driver:
    """Applies each call's commands as one proposal at the next index.

    The state starts at cluster version `version`. With None, it is empty, as in a new cluster.
    """

    def __init__(self, path: Path | str, version: int | None = VERSION_MAX) -> None:
        self.environment = scratch_environment(path)
        self.machine = Machine(self.environment)
        if version is not None:
            set_version(self.machine, version)
        self.reader = StateReader(self.environment)
        self.index = 0
        self.seq = 0

    def apply(self, *commands: Command, node: str = "n1") -> Outcome:
        self.seq += 1
        encoded = [encode_command(command) for command in commands]
        return self.propose(Proposal(node=node, seq=self.seq, acknowledged=self.seq - 1, commands=encoded))

    def propose(self, proposal: Proposal | None) -> Outcome:
        self.index += 1
        with self.environment.begin(write=True) as transaction:
            return decode(self.machine.apply(transaction, index=self.index, proposal=proposal))

    @contextmanager
    def read_view(self) -> Iterator[ReadView]:
        with self.reader.read_view() as view:
            yield view

    def run(self, run_id: str) -> Run:
        with self.read_view() as view:
            run = view.run(run_id)
        assert run is not None
        return run

    def digest(self) -> str:
        with self.read_view() as view:
            return view.digest()

    def table(self, name: str) -> dict[bytes, bytes]:
        """Return all rows of a table, undecoded."""
        with self.machine.begin() as transaction:
            return dict(transaction.cursor(db=getattr(transaction.tables, name)))

    def install_empty_snapshot(self) -> None:
        """Replace the state with an empty one, which turns the active tables into the standby tables."""
        with self.environment.begin(write=True) as transaction:
            assert self.machine.receive(transaction, msgspec.msgpack.encode([("#digest", [Ledger().digest()])]))
            assert self.machine.install(transaction, index=0)

    # Common set-up

    def open(self, node: str = "n1", incarnation: int = 1, *, slots: int = 10, ahead: int = 10, **fields: Any) -> Any:
        return self.apply(open_session(node, incarnation, slots=slots, ahead=ahead, **fields)).reply

    def open_more(self, node: str, *, slots: int = 10, now_ms: int = NOW_MS) -> Outcome:
        """Open a session that accepts only due runs."""
        return self.apply(open_session(node, 1, now_ms=now_ms, slots=slots, ahead=0))

    def renew(self, node: str = "n1", *, renewal: int, now_ms: int = NOW_MS) -> None:
        self.apply(RenewSession(now_ms=now_ms, node=node, incarnation=1, renewal=renewal))

    def own_all(self, node: str = "n1", epoch: int = 0) -> None:
        """Give every bucket to a node. Moving one and copying its row is several times faster than moving all."""
        move = BucketMove(bucket=0, expected_epoch=epoch, node=node)
        assert self.apply(AssignBuckets(now_ms=NOW_MS, moves=(move,))).reply.codes == ("ok",)
        with self.machine.begin(write=True) as transaction:
            buckets = transaction.tables.buckets
            owner = transaction.get(BUCKET_KEYS[0], db=buckets)
            transaction.put_all(zip(BUCKET_KEYS, repeat(owner)), db=buckets)

    def put(self, job_id: str = "A", **fields: Any) -> Any:
        return self.apply(put_job(job_id, **fields)).reply


@contextmanager
def scratch_driver(version: int | None = VERSION_MAX) -> Iterator[Driver]:
    """Yield a Driver on a temporary directory, for Hypothesis tests that cannot use fixtures."""
    with tempfile.TemporaryDirectory() as path:
        driver = Driver(path, version)
        yield driver
        driver.environment.close()


def open_session(node: str, incarnation: int, *, now_ms: int = NOW_MS, slots: int, ahead: int) -> OpenSession:
    addresses = {"http": f"{node}:8101", "raft": f"{node}:7101", "version": "0.1.0", "tzdata": "2026a"}
    return OpenSession(now_ms=now_ms, node=node, incarnation=incarnation, slots=slots, ahead=ahead, **addresses)


def a_job(job_id: str = "A", **fields: Any) -> Job:
    usual = {
        "name": f"job {job_id}",
        "team": "t",
        "target": NoopTarget(),
        "created_ms": NOW_MS,
        "updated_ms": NOW_MS,
        "first_due_ms": NOW_MS + 1000,
    }
    return Job(job_id=job_id, **(usual | fields))


def put_job(job_id: str = "A", *, now_ms: int = NOW_MS, key: str | None = None, **fields: Any) -> PutJob:
    """Return a command that creates the job or, with `version`, replaces the previous version."""
    job = a_job(job_id, **fields)
    return PutJob(
        now_ms=now_ms,
        job=job,
        expected_version=job.version - 1,
        idempotency_key=key,
        body_digest=b"digest" if key else b"",
    )


def fire(*items: FireItem, now_ms: int = NOW_MS, node: str = "n1") -> Fire:
    return Fire(now_ms=now_ms, node=node, items=items)


def tick(
    due_ms: int, next_ms: int | None = None, *, job_id: str = "A", release_ms: int | None = None, **fields: Any
) -> FireItem:
    """Return a Fire item that runs a single tick."""
    run = FireRun(due_ms=due_ms, release_ms=due_ms if release_ms is None else release_ms)
    usual: dict[str, Any] = {"version": 1, "epoch": 1, "runs": (run,)}
    return FireItem(job_id=job_id, expected_ms=due_ms, next_ms=next_ms, **(usual | fields))


def missed(item: FireItem) -> FireItem:
    """Return the item with catch-up runs, which are never released early."""
    return replace(item, runs=tuple(replace(run, catch_up=True) for run in item.runs))


def skipped(from_ms: int, until_ms: int, count: int, reason: str = "misfire", **fields: int) -> FireSkip:
    return FireSkip(from_ms=from_ms, until_ms=until_ms, count=count, reason=reason, **fields)
