"""The real service and state machine in the test's process, for tests of the HTTP API and its clients.

The node's runtime is not started, so nothing happens in the background. Tests move runs with the commands that a
scheduler and a runner would propose, and the wall clock only moves when a test moves it.
"""

import asyncio
import random
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import closing, contextmanager
from functools import cache, partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

from aiohttp import web
from msgspec.structs import replace

from executor.http.webhook import WebhookSender
from httpapi.app import ROUTE_TABLES, build_app
from httpapi.formats.decode import build
from httpapi.framework.forwarding import Peers
from node.archive.folder import ArchiveFolder
from node.base.config import NodeConfig
from node.base.encryption import SecretCipher
from node.base.keyring import Keyring, KeyStore
from node.composition import NodeDependencies, compose
from node.interface.access import Caller
from node.interface.joining import InviteRequest, NodeFiles
from node.policy.sealing import DataKeys
from node.runlogs.live_log import LiveLog
from node.runlogs.local import LogFolder
from node.runlogs.store import RunLogs
from node.service import runs as run_service
from node.service.core.base import Identity
from node.service.jobs import effects as job_effects
from node.service.tokens import TokenRequest
from raftlog.base.errors import NoQuorum
from raftlog.base.interface import LogStatus
from statemachine.model.job_spec import JobRequest
from statemachine.model.limits import PRUNE_AFTER_MS
from statemachine.model.records import AttemptOutcome, Job, Run, RunState, Team
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_reply, encode_command
from statemachine.reader import StateReader
from statemachine.store.keys import bucket_of, run_id_of
from tests.support.node.direct_log import DirectLog
from tests.support.node.history import write_history_file
from tests.support.node.object_stores import MemoryStore
from tests.support.statemachine.driver import put_job, scratch_environment

NOW_MS = 1_796_000_400_000
"""The initial wall time: 2026-11-30T01:00:00Z, a Monday."""
TICK_MS = 5_000
JOB: dict[str, Any] = {"name": "beat", "schedule": "@every 5s", "target": {"type": "noop"}}
"""A minimal job with a tick every TICK_MS."""
CLUSTER_SECRET = b"s" * 32
EXECUTORS = ("http", "noop")
"""The session reports these executors as down, so that runs stay queued until a test claims them."""


@cache
def _shared_router() -> web.UrlDispatcher:
    """Return the API's routes. They hold no state, and building them would be a third of each test's set-up."""
    router = web.UrlDispatcher()
    for table in ROUTE_TABLES:
        router.add_routes(table)
    router.freeze()
    return router


class ManualClock:
    """A clock whose wall time only changes when it is set. Durations are real."""

    now_ms = NOW_MS
    monotonic = boottime = staticmethod(time.monotonic)

    def wall_ms(self) -> int:
        return self.now_ms


class NodeLog:
    """One node's view of a shared DirectLog, with its own idea of the leader and an optional injected error."""

    def __init__(self, shared: DirectLog, node: str) -> None:
        self.shared = shared
        self.node = node
        self.leader = "n1"
        self.error: Exception | None = None
        self.status_changes: dict[str, Any] = {}

    def __getattr__(self, name: str) -> Any:
        return getattr(self.shared, name)

    @property
    def status(self) -> LogStatus:
        connected = dict.fromkeys(peer for peer in self.shared.members if peer != self.node)
        status = replace(self.shared.status, node=self.node, leader=self.leader, peer_errors=connected)
        return replace(status, **self.status_changes)

    async def propose(self, command: bytes, **options: Any) -> bytes:
        self._raise_injected()
        return await self.shared.propose(command, **options)

    async def read_index(self, **options: Any) -> int:
        self._raise_injected()
        return await self.shared.read_index(**options)

    async def change_member(self, node: str, raft: str | None) -> None:
        others = tuple(member for member in self.shared.members if member != node)
        self.shared.members = others if raft is None else (*others, node)

    async def transfer_leadership(self, to: str | None = None, **options: Any) -> bool:
        self.leader = to or next(node for node in self.shared.members if node != self.node)
        return True

    def _raise_injected(self) -> None:
        if self.error is not None:
            raise self.error


class Backend:
    """A node's service, with helpers to inject errors and to put runs into a given state."""

    def __init__(self, name: str, directory: Path, shared: DirectLog, clock: ManualClock, store: MemoryStore) -> None:
        self.name = name
        self.clock = clock
        self.log = NodeLog(shared, name)
        self.logs = RunLogs(LogFolder(directory / name, bytes_max=10**9), node=name, store=store)
        self.reader = StateReader(shared.environment)
        self.not_ready: str | None = None
        """The reason that /readyz reports, or None if the node is ready."""
        self._directory, self.log_store = directory, store
        self._live_logs: dict[str, LiveLog] = {}
        self._incarnation = self._renewal = 0
        dependencies = NodeDependencies(
            archive_folder=ArchiveFolder(directory / f"{name}-history"),
            archive_transport=Peers(name).archive_request,
            log=self.log,
            reader=self.reader,
            executors={},
            logs=self.logs,
            sender=WebhookSender(),
            clock=clock,
            random=random.Random(name),
            node_files=lambda: NodeFiles(ca="ca", ca_key="key", settings={}, other_settings=[]),
        )
        self.keys = KeyStore(Keyring.of_secret(CLUSTER_SECRET))
        config = NodeConfig(node=name, keys=self.keys, http="127.0.0.1:8101", raft="127.0.0.1:7101")
        identity = Identity(
            node=name,
            raft_addresses={name: config.raft},
            tzdata="2026f",
        )
        node = compose(config, dependencies, identity, version="0.1.0")
        self.service, self.skews = node.service, node.skews
        # Stand in for the runtime, which reports readiness and announces a drain in its next renewal.
        self.intercept("cluster.ready", lambda _: self.not_ready)
        node.runtime.runner.on_session_event = lambda event: self._renew(draining=event.on)
        self.open_session(config.http)

    def app(self, **options: Any) -> web.Application:
        """Build the HTTP application. The options are those of `build_app`. No route can be added to it."""
        with patch("httpapi.app.ROUTE_TABLES", ()):
            app = build_app(self.service, node=self.name, **options)
        app._router = _shared_router()
        return app

    def use_keyring(self, keyring: Keyring) -> None:
        """Change this node's keys, as if its cluster secret file had been replaced."""
        self.keys.use(keyring)

    def add_peer(self, name: str = "n2") -> Backend:
        """Add a cluster member that shares this node's replicated state but has its own run logs."""
        self.log.shared.members += (name,)
        return Backend(name, self._directory, self.log.shared, self.clock, self.log_store)

    # Direct access to the service. Tests use these methods instead of `self.service`.

    def intercept(self, method: str, replacement: Callable[..., Any]) -> None:
        """Replace a method such as "jobs.create". The replacement receives the original, then the arguments."""
        service_name, name = method.split(".")
        service = getattr(self.service, service_name)
        setattr(service, name, partial(replacement, getattr(service, name)))

    async def create_job(self, **fields: Any) -> str:
        """Create JOB with the given fields replaced, and return its ID."""
        return (await self.service.jobs.create(build(JobRequest, JOB | fields))).job_id

    async def create_token(self, role: Any = "admin", team: str | None = None, *, name: str | None = None) -> str:
        """Create an API token and return its text."""
        if role == "join":
            return (await self.service.admissions.invite(InviteRequest(nodes=1, lifetime_s=60))).token
        request = TokenRequest(name=name or f"{role}-{team}", role=role, team=team)
        return (await self.service.tokens.create(request)).text

    async def auth(self, role: Any = "admin", team: str | None = None) -> dict[str, str]:
        """Create an API token and return its Authorization header."""
        return {"Authorization": f"Bearer {await self.create_token(role, team)}"}

    async def sign_in(self, roles: dict[str, Any]) -> dict[str, str]:
        """Start the session of a person with these roles by team, and return its Authorization header."""
        created = await self.service.tokens.create_login(Caller.with_roles(roles, caller_id="sso:1", name="sso:alice"))
        return {"Authorization": f"Bearer {created.text}"}

    def fail_with(self, error: Exception | None) -> None:
        """Make every write and every linearizable read raise `error`. None restores normal operation."""
        self.log.error = error

    def lose_quorum(self, reachable: Collection[str] = ()) -> None:
        """Disconnect this node from all members except the `reachable` ones."""
        self.log.error = NoQuorum()
        errors = {peer: None if peer in reachable else "cannot connect" for peer in self.log.status.peer_errors}
        self.log.status_changes |= {"quorum": False, "peer_errors": errors}

    async def lose_log(self, run_id: str) -> None:
        """Delete a run's logs from this node's disk."""
        await self.logs.flush()
        await self.logs.remove(run_id, self.run(run_id).attempt)

    # Replicated state

    def apply(self, command: c.Command) -> None:
        """Apply a command that must succeed."""
        reply = decode_reply(self.log.shared.apply([encode_command(command)])[0])
        assert {reply.code, *getattr(reply, "codes", ())} == {"ok"}, reply

    def audit(self, command: c.Command, caller_id: str = "T1") -> None:
        """Apply a command on behalf of a caller named "ci", which adds an audit entry."""
        inner = encode_command(command)
        self.apply(c.Audited(now_ms=command.now_ms, caller_id=caller_id, caller="ci", address="::1", command=inner))

    def audit_put_job(self, job_id: str, caller_id: str = "T1", **fields: Any) -> None:
        """Create or update a job with an audit entry."""
        self.audit(put_job(job_id, now_ms=self.clock.now_ms, first_due_ms=None, **fields), caller_id)

    def jobs(self) -> list[Job]:
        """Return the stored jobs, without deleted ones, and with their credentials opened."""
        with self.reader.read_view() as view:
            return list(map(DataKeys(view, SecretCipher(self.keys)).opened, view.jobs(limit=None)))

    def team(self, name: str) -> Team:
        """Return a team's stored settings, with their credentials opened."""
        with self.reader.read_view() as view:
            return DataKeys(view, SecretCipher(self.keys)).opened(view.team(name))

    def run(self, run_id: str) -> Run:
        with self.reader.read_view() as view:
            return view.run(run_id)

    def secret_value(self, team: str, name: str) -> str:
        with self.reader.read_view() as view:
            return SecretCipher(KeyStore(Keyring.of_secret(CLUSTER_SECRET))).decrypt(view.secret(team, name))

    # The node's session

    def open_session(self, address: str, raft: str = "127.0.0.1:7101") -> None:
        """Open a new session that announces `address` as the node's HTTP address."""
        self._incarnation, self._renewal = self._incarnation + 1, 0
        details = {"http": address, "raft": raft, "version": "0.1.0", "tzdata": "2026f"}
        self.apply(c.OpenSession(**self._session(), slots=256, ahead=0, down=EXECUTORS, **details))

    def expire_session(self) -> None:
        """End the session, as the leader does when a node dies."""
        self.apply(c.ExpireSession(**self._session(), renewal=self._renewal))

    def set_time(self, now_ms: int) -> None:
        """Set the wall clock, and the cluster clock with it."""
        self.clock.now_ms = now_ms
        self._renew()

    def _session(self) -> dict[str, Any]:
        return {"now_ms": self.clock.now_ms, "node": self.name, "incarnation": self._incarnation}

    def _renew(self, *, draining: bool = False, down: tuple[str, ...] = EXECUTORS) -> None:
        self._renewal += 1
        self.apply(c.RenewSession(**self._session(), renewal=self._renewal, draining=draining, down=down))

    # Runs

    def fire(self, job_id: str, *, is_last: bool = False) -> str:
        """Fire the next tick of an "@every 5s" job, advancing the clock to it. Return the ID of the queued run."""
        due_ms = self._next_tick_ms(job_id)
        self._fire(job_id, due_ms, due_ms, is_last=is_last, runs=(c.FireRun(due_ms=due_ms, release_ms=due_ms),))
        return run_id_of(job_id, due_ms)

    def misfire(self, job_id: str, count: int) -> None:
        """Record the next `count` ticks of an "@every 5s" job as missed, advancing the clock to the last."""
        from_ms = self._next_tick_ms(job_id)
        until_ms = from_ms + (count - 1) * TICK_MS
        skip = c.FireSkip(from_ms=from_ms, until_ms=until_ms, count=count, reason="misfire")
        self._fire(job_id, from_ms, until_ms, skips=(skip,))

    def claim(self, run_id: str) -> Run:
        """Claim a queued or retrying run for this node. A run that is already claimed is returned as it is."""
        run = self.run(run_id)
        if run.state is RunState.RETRYING:
            self.release(run_id)
        elif run.state is not RunState.QUEUED:
            return run
        held = self._claims()
        self._renew(down=())
        self._renew()
        # The dispatcher hands out every queued run, so return the others to the queue.
        for other, token in self._claims() - held:
            if other != run_id:
                self.apply(c.Withdraw(now_ms=self.clock.now_ms, run_id=other, token=token))
        return self.run(run_id)

    def start(self, run_id: str, output: bytes = b"") -> LiveLog:
        """Start the run's next attempt on this node, and return its open log."""
        run = self.claim(run_id)
        self.apply(c.Start(**self._attempt(run), started_ms=self.clock.now_ms + 4))
        live = self._live_logs[run_id] = self.logs.open(run_id, run.attempt, run.team)
        if output:
            live.write(output)
        return live

    def finish(self, run_id: str, output: bytes = b"", *, outcome: str = "succeeded", **report: Any) -> str:
        """Finish the current attempt one second after its start, starting it first if needed. Return `run_id`."""
        if run_id not in self._live_logs:
            self.start(run_id)
        live, now_ms = self._live_logs.pop(run_id), self.clock.now_ms
        if output:
            live.write(output)
        report = {"status": 200, "started_ms": now_ms + 4, "finished_ms": now_ms + 1004} | report
        log_bytes = self.logs.close(live)
        self.apply(
            c.Finish(**self._attempt(self.run(run_id)), outcome=AttemptOutcome(outcome), log_bytes=log_bytes, **report)
        )
        self._renew()  # A renewal adds finished runs to their job's stats.
        return run_id

    def abandon(self, run_id: str) -> None:
        """Lose the started attempt, as a node does that shuts down."""
        self.apply(c.Abandon(**self._attempt(self.run(run_id)), cause="node_shutdown"))

    def release(self, run_id: str) -> None:
        """Queue a run that is waiting for its retry."""
        self.apply(c.Release(**self._attempt(self.run(run_id))))

    def exhaust(self, run_id: str) -> str:
        """Fail attempts until the run is dead. Return `run_id`."""
        while self.run(run_id).state is not RunState.DEAD:
            self.finish(run_id, outcome="failed", status=500)
        return run_id

    def skip(self, run_id: str, reason: str) -> None:
        """Claim a run and skip it without an attempt."""
        self.apply(c.Withdraw(**self._attempt(self.claim(run_id)), reason=reason))

    def detach(self, run_id: str) -> str:
        """Hand the attempt over to its target (HTTP 202), with a 30 s heartbeat interval. Return `run_id`."""
        lease = {"left_ms": 60_000, "heartbeat_ms": 30_000, "backoff_ms": 1_000}
        self.apply(c.Detach(**self._attempt(self.claim(run_id)), started_ms=self.clock.now_ms, **lease))
        return run_id

    def end_backfills(self, state: str) -> None:
        """Bring every running backfill to the state "completed" or "cancelled"."""
        with self.reader.read_view() as view:
            backfills = list(view.active_backfills())
        for backfill in backfills:
            common = {"now_ms": self.clock.now_ms, "backfill_id": backfill.backfill_id}
            if state == "cancelled":
                self.apply(c.CancelBackfill(**common))
            else:
                owner = {"node": self.name, "epoch": self._own_bucket(backfill.job_id)}
                self.apply(c.StepBackfill(**common, **owner, job_version=1, expected_ms=backfill.next_ms))

    def archive(self, run_ids: Collection[str], *, delete: bool = True) -> Path:
        """Advance the clock and move finished runs to a new history file, or only copy them. Return the file's path."""
        self.set_time(self.clock.now_ms + 2 * PRUNE_AFTER_MS)
        with self.reader.read_view() as view:
            stored = [item for item in view.stored_runs("", self.clock.now_ms) if item.run.run_id in run_ids]
            sequence = view.history_status().sequence
        (folder := self._directory / f"{self.name}-history").mkdir(exist_ok=True)
        file = write_history_file(folder, sequence, [item.run for item in stored])
        self.apply(c.ChangeHistoryFiles(now_ms=self.clock.now_ms, sequence=sequence, added=file))
        if delete:
            runs = tuple((item.run.run_id, item.checksum) for item in stored)
            self.apply(c.ArchiveRuns(now_ms=self.clock.now_ms, file=file, runs=runs))
            assert not any(map(self.run, run_ids))
        return folder / file.path

    async def archive_logs(self) -> None:
        """Upload this node's run logs to the log store that all nodes share."""
        upload = asyncio.create_task(self.logs.upload())
        await self.logs.shutdown(timeout_s=10)
        upload.cancel()
        await asyncio.wait([upload])

    def _attempt(self, run: Run) -> dict[str, Any]:
        return {"now_ms": self.clock.now_ms, "run_id": run.run_id, "token": run.token}

    def _claims(self) -> set[tuple[str, int]]:
        with self.reader.read_view() as view:
            return set(view.claims_of(self.name, self._incarnation))

    def _next_tick_ms(self, job_id: str) -> int:
        with self.reader.read_view() as view:
            return view.next_run_ms(job_id)

    def _fire(self, job_id: str, first_ms: int, last_ms: int, *, is_last: bool = False, **ticks: Any) -> None:
        self.set_time(max(self.clock.now_ms, last_ms))
        with self.reader.read_view() as view:
            version = view.job(job_id).version
        epoch = self._own_bucket(job_id)
        next_ms = None if is_last else last_ms + TICK_MS
        item = c.FireItem(job_id=job_id, expected_ms=first_ms, version=version, epoch=epoch, next_ms=next_ms, **ticks)
        self.apply(c.Fire(now_ms=self.clock.now_ms, node=self.name, items=(item,)))

    def _own_bucket(self, job_id: str) -> int:
        """Assign the job's bucket to this node and return the bucket's new epoch."""
        bucket = bucket_of(job_id)
        with self.reader.read_view() as view:
            epoch = view.buckets()[bucket].epoch
        move = c.BucketMove(bucket=bucket, expected_epoch=epoch, node=self.name)
        self.apply(c.AssignBuckets(now_ms=self.clock.now_ms, moves=(move,)))
        return epoch + 1


@contextmanager
def open_backend() -> Iterator[Backend]:
    """Yield node "n1" of a new cluster in a temporary directory."""
    with (
        TemporaryDirectory(ignore_cleanup_errors=True) as directory,
        closing(scratch_environment(Path(directory) / "db")) as environment,
        # There is no runner, so waiting for one to confirm a change would only slow the tests down.
        patch.object(job_effects, "EFFECTIVE_TIMEOUT_S", 0),
        patch.object(run_service, "CANCELLED_WITHIN_S", 0),
    ):
        yield Backend("n1", Path(directory), DirectLog(environment, node="n1"), ManualClock(), MemoryStore())
