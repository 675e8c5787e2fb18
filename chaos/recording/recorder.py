"""Ground truth from the applied Raft log.

RecordingMachine wraps each node's state machine and reports every apply to a shared TruthLog. The first apply of an
index becomes history events; later applies are compared with it.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from hashlib import blake2b
from typing import Any

from msgspec import structs

from chaos.history.events import (
    HOSTILE_TEAM,
    Adopted,
    BackfillCancelled,
    BackfillStepped,
    BucketsAssigned,
    CalendarSet,
    Claimed,
    ClusterPaused,
    Completed,
    Definition,
    Detached,
    FinalState,
    Finished,
    JobAutoChanged,
    JobChanged,
    JobRescheduled,
    LeaseExpired,
    Pruned,
    QuotaSet,
    Redriven,
    Released,
    RunChanged,
    SessionEnded,
    SessionOpened,
    Started,
    TeamRetentionSet,
    TokenChanged,
    Truth,
    Withdrawn,
)
from chaos.recording.archived import ArchiveRecorder, tagged_commands, view_of
from raftlog.base.interface import Applied, Event, Proposal
from statemachine.machine import Machine
from statemachine.model.records import FINAL_STATES, Job, Run, RunState, WaitsFor
from statemachine.protocol import commands as c
from statemachine.protocol import events as ev
from statemachine.protocol.codec import Undecodable, decode_command, decode_event, decode_reply
from statemachine.queries.read_view import ReadView
from statemachine.recovery.rollback import ApplyFailure

REPORTS_KEPT = 200
StateAfter = Callable[[], ReadView]
"""Function that returns the state as the entry has left it."""


class PrunedRecords:
    """Pruned records as they were just before deletion. All replicas share one archive."""

    def __init__(self) -> None:
        self._runs: dict[str, Run] = {}
        self._jobs: dict[str, Job] = {}

    def save(self, machine: Machine, transaction: Any, proposal: Proposal | None) -> None:
        """Save the records that a proposal may prune. Call it before the proposal is applied."""
        for _, command in tagged_commands(proposal, [b"prune_runs"]):
            if isinstance(command, c.PruneRuns):
                for item in command.items:
                    self._save_item(view_of(machine, transaction), item)

    def _save_item(self, view: ReadView, item: c.PruneItem) -> None:
        job = view.job(item.job_id)
        if job is not None and job.deleted_ms is not None:
            self._jobs[job.job_id] = job
        for run_id in item.run_ids:
            run = view.run(run_id)
            if run is not None:
                self._runs[run_id] = run

    def events(self, index: int, at_s: float, applied: Applied) -> Sequence[Truth]:
        """Return a Pruned event for each run that an entry deleted."""
        events = [decode_event(event.body) for event in applied.events]
        pruned = {run_id: None for event in events if isinstance(event, ev.RunsPruned) for run_id, _ in event.runs}
        return [Pruned(index=index, at_s=at_s, run_id=one, job_id=self._runs[one].job_id) for one in pruned]

    def restore_into(self, state: FinalState, pruned: Sequence[str]) -> FinalState:
        """Return the final state with the pruned runs and jobs added back."""
        runs = {run_id: self._runs[run_id] for run_id in pruned if run_id not in state.runs}
        jobs = {job_id: job for job_id, job in self._jobs.items() if job_id not in state.jobs}
        pruned_ids = (*runs, *jobs)
        return replace(state, runs={**runs, **state.runs}, jobs={**jobs, **state.jobs}, pruned_ids=pruned_ids)


class TruthLog:
    """The history of applied entries, shared by all replicas. `on_entry` receives each entry's digest once."""

    def __init__(self, now: Callable[[], float], on_entry: Callable[[bytes], None]) -> None:
        self.truth: list[Truth] = []
        self.divergences: list[str] = []
        self.reports: deque[bytes] = deque(maxlen=REPORTS_KEPT)
        """The most recent encoded Finish commands, for the `echo` fault."""
        self.failures: dict[int, str] = {}
        """Exceptions that the state machine caught while applying an entry, by log index. Each one is a violation."""
        self.pruned_records = PrunedRecords()
        self.archive = ArchiveRecorder()
        self.on_claimed: Callable[[Claimed], None] = lambda claim: None
        """Called when the first replica applies a claim."""
        self._now = now
        self._on_entry = on_entry
        self._digests: dict[int, bytes] = {}
        self._proposal_ids: set[tuple[str, int, int]] = set()
        self._pulled: set[tuple[str, int, str, int]] = set()
        self._before_redrive: dict[str, Run | None] = {}
        self._job_states: dict[str, tuple[int, str]] = {}

    @property
    def last_index(self) -> int:
        return len(self._digests)

    def record_failure(self, failure: ApplyFailure) -> None:
        text = f"{failure.operation} raised {failure.error!r} at index {failure.log_index} (job {failure.job_id})"
        self.failures.setdefault(failure.log_index, text)

    def before_apply(self, machine: Machine, transaction: Any, proposal: Proposal | None) -> None:
        """Save the records that the proposal may delete or replace."""
        self.pruned_records.save(machine, transaction, proposal)
        self.archive.before_apply(machine, transaction, proposal)
        for content in proposal.commands if proposal else ():
            if b"redrive" in content and isinstance(command := _unwrap(content)[0], c.Redrive):
                self._before_redrive[command.run_id] = view_of(machine, transaction).run(command.run_id)

    def applied(self, node: str, index: int, proposal: Proposal | None, applied: Applied, after: StateAfter) -> None:
        """Record the first apply of an index, or compare a later one with it."""
        digest = _digest(proposal, applied)
        known = self._digests.setdefault(index, digest)
        if known != digest:
            self.divergences.append(
                f"{node} diverged at index {index}: its entry or result differs from the first apply"
            )
        elif known is digest:
            self._on_entry(digest)
            if proposal is not None:
                self._record(index, proposal, applied, after)

    def _record(self, index: int, proposal: Proposal, applied: Applied, after: StateAfter) -> None:
        name = (proposal.node, proposal.incarnation, proposal.seq)
        if name in self._proposal_ids:
            return  # A duplicate proposal gets the cached reply and has no effect.
        self._proposal_ids.add(name)
        commanded: set[str] = set()
        for content, reply in zip(proposal.commands, applied.replies, strict=True):
            try:
                command, token_id = _unwrap(content)
            except Undecodable:  # The state machine has rejected it, so it has changed nothing.
                continue
            if isinstance(command, c.Finish):
                self.reports.append(content)
            if isinstance(command, c.PollTasks) and isinstance(polled := decode_reply(reply), c.PollReply):
                self.truth.extend(self._of_poll(index, command, polled, after))
            if isinstance(command, c.Redrive) and decode_reply(reply).code == "ok":
                self.truth.append(self._of_redrive(index, command.run_id, after))
            commanded |= _jobs_changed_by(command)
            self.truth.extend(_of_command(index, self._now(), command, decode_reply(reply), token_id))
        changed = set(commanded)
        for event in applied.events:
            for entry in _of_event(index, self._now(), event, commanded, after):
                self.truth.append(entry)
                if isinstance(entry, Claimed):
                    self.on_claimed(entry)
                if isinstance(entry, JobAutoChanged):
                    changed.add(entry.job_id)
        for job_id in sorted(changed):
            self._record_job(index, after().job(job_id))
        self.truth.extend(self.pruned_records.events(index, self._now(), applied))
        self.truth.extend(self.archive.events(index, self._now(), proposal, applied))

    def _record_job(self, index: int, job: Job | None) -> None:
        """Record the job if the entry has changed it. A command that was rejected or repeated has not."""
        if job is None or job.team == HOSTILE_TEAM:
            return
        change = job_changed(index, self._now(), job)
        if self._job_states.get(job.job_id) != (change.version, change.state):
            self._job_states[job.job_id] = (change.version, change.state)
            self.truth.append(change)

    def _of_redrive(self, index: int, run_id: str, after: StateAfter) -> Redriven:
        dead, run = self._before_redrive[run_id], after().run(run_id)
        if dead and run and dead.state is not RunState.DEAD:  # An earlier command of the same entry ended it.
            dead = structs.replace(dead, state=RunState.DEAD, attempts=run.attempts, finished_ms=run.release_ms)
        return Redriven(index=index, at_s=self._now(), run_id=run_id, dead=dead)

    def _of_poll(self, index: int, command: c.PollTasks, reply: c.PollReply, after: StateAfter) -> Iterator[Truth]:
        for result, log in zip(command.results, reply.logs, strict=True):
            outcome = "lost" if result.outcome == "interrupted" else result.outcome
            code = "fenced" if log is None else "ok"
            yield Completed(index=index, run_id=result.run_id, token=result.token, outcome=outcome, code=code)
        for taken in reply.runs:
            if (key := (command.worker, command.sequence, taken.run_id, taken.token)) in self._pulled:
                continue  # A repeated poll gets the same runs.
            self._pulled.add(key)
            run = after().run(taken.run_id)
            assert run is not None
            yield Claimed(
                index=index,
                at_s=self._now(),
                run_id=run.run_id,
                job_id=run.job_id,
                token=taken.token,
                attempt=taken.attempt,
                node=command.worker,
                session=0,
                release_ms=run.release_ms,
                job_version=run.job_version,
                is_pulled=True,
            )
            # Only a lock obliges a worker to stop at the end of its lease.
            yield Started(index=index, run_id=run.run_id, token=taken.token, leased=taken.holds_lock)


class RecordingMachine(Machine):
    """A state machine that reports each apply to a TruthLog. It calls `charge` so that applying takes virtual time."""

    def __init__(self, node: str, environment: Any, log: TruthLog, charge: Callable[[], None]) -> None:
        super().__init__(environment, log.record_failure)
        self._node = node
        self._log = log
        self._charge = charge

    def apply(self, transaction: Any, *, index: int, proposal: Any, **hinting: Any) -> Any:
        """Apply an entry. raftlog and statemachine each have their own Proposal and Applied, with the same fields."""
        self._log.before_apply(self, transaction, proposal)
        applied: Any = super().apply(transaction, index=index, proposal=proposal, **hinting)
        self._log.archive.after_apply(self, transaction)
        self._charge()
        self._log.applied(self._node, index, proposal, applied, lambda: view_of(self, transaction))
        return applied


def _unwrap(content: bytes) -> tuple[c.Command, str | None]:
    """Decode a command and remove its wrapper. Also return the token ID if a stateless worker sent it."""
    command = decode_command(content)
    if isinstance(command, c.WorkerRequest):
        return decode_command(command.command), command.token_id
    return (decode_command(command.command) if isinstance(command, c.Audited) else command), None


def _digest(proposal: Proposal | None, applied: Applied) -> bytes:
    digest = blake2b(digest_size=16)
    parts: Sequence[object] = () if proposal is None else (proposal.node, proposal.incarnation, proposal.seq)
    digest.update(repr(parts).encode())
    for command in () if proposal is None else proposal.commands:
        digest.update(command)
    for reply in applied.replies:
        digest.update(reply)
    for event in applied.events:
        digest.update(event.topic.encode() + event.body)
    return digest.digest()


def _of_command(
    index: int, at_s: float, command: c.Command, reply: c.AnyReply, token_id: str | None
) -> Sequence[Truth]:
    if isinstance(command, c.PutTeam) and reply.code == "ok":
        team = command.team
        return [
            QuotaSet(index=index, at_s=at_s, team=team.team, max_concurrent=team.max_concurrent),
            TeamRetentionSet(
                index=index, at_s=at_s, team=team.team, keep_days=team.keep_days, keep_runs=team.keep_runs
            ),
        ]
    if isinstance(command, c.DeleteTeam) and reply.code == "ok":
        return [TeamRetentionSet(index=index, at_s=at_s, team=command.team)]
    if isinstance(command, c.ExpireLeases) and reply.code == "ok":
        return [LeaseExpired(index=index, at_s=at_s, run_id=run_id, node=command.node) for run_id in command.run_ids]
    if isinstance(command, c.Finish | c.Abandon):
        outcome = command.outcome.value if isinstance(command, c.Finish) else "lost"
        return [
            Finished(
                index=index,
                at_s=at_s,
                run_id=command.run_id,
                token=command.token,
                outcome=outcome,
                code=reply.code,
                is_unsent=isinstance(command, c.FinishUnsent),
                is_unconfirmed=getattr(command, "is_unconfirmed", isinstance(command, c.Abandon)),
                status=command.status if isinstance(command, c.Finish) else None,
            )
        ]
    if isinstance(command, c.Start) and reply.code == "ok":
        return [Started(index=index, run_id=command.run_id, token=command.token, leased=command.lease is not None)]
    if isinstance(command, c.Withdraw):
        return [Withdrawn(index=index, run_id=command.run_id, token=command.token, code=reply.code)]
    if isinstance(command, c.AssignBuckets) and isinstance(reply, c.AssignReply):
        return _assigned(index, command, reply)
    if isinstance(command, c.Reschedule) and isinstance(reply, c.RescheduleReply):
        return [
            JobRescheduled(index=index, at_s=at_s, job_id=item.job_id, version=item.version + 1)
            for item, code in zip(command.items, reply.codes, strict=False)
            if (item.action, code) == ("rewind", "ok")
        ]
    if isinstance(command, c.Detach):
        return [Detached(index=index, run_id=command.run_id, token=command.token, code=reply.code)]
    if isinstance(command, c.Complete):
        outcome = command.outcome.value
        return [Completed(index=index, run_id=command.run_id, token=command.token, outcome=outcome, code=reply.code)]
    if isinstance(command, c.OpenSession) and reply.code == "ok":
        capacity = command.slots + command.ahead
        return [
            SessionOpened(
                index=index,
                at_s=at_s,
                node=command.node,
                incarnation=command.incarnation,
                capacity=capacity,
                slots=command.slots,
                token_id=token_id,
            )
        ]
    return _of_policy(index, at_s, command, reply)


def _of_policy(index: int, at_s: float, command: c.Command, reply: c.AnyReply) -> Sequence[Truth]:
    """Return the events for a backfill, release, calendar or token command; none if it was rejected."""
    if reply.code != "ok":
        return ()
    match command:
        case c.StepBackfill():
            assert isinstance(reply, c.BackfillReply)
            # The backfill of a deleted job ends without creating runs, and the reply has no ID.
            created = () if reply.backfill_id is None else command.due_ms
            return [BackfillStepped(index=index, backfill_id=command.backfill_id, ticks_ms=created)]
        case c.PauseCluster() | c.ResumeCluster():
            return [ClusterPaused(index=index, at_s=at_s, is_paused=isinstance(command, c.PauseCluster))]
        case c.CancelBackfill():
            return [BackfillCancelled(index=index, backfill_id=command.backfill_id)]
        case c.Release() if command.token:
            return [Released(index=index, run_id=command.run_id)]
        case c.CreateToken(token=token):
            return [TokenChanged(index=index, token_id=token.token_id, exists=True)]
        case c.RevokeToken(token_id=token_id):
            return [TokenChanged(index=index, token_id=token_id, exists=False)]
        case c.PutCalendar(calendar=calendar):
            assert isinstance(reply, c.CalendarReply) and reply.version is not None
            return [
                CalendarSet(
                    index=index,
                    at_s=at_s,
                    name=calendar.name,
                    version=reply.version,
                    tz=calendar.tz,
                    spans=calendar.spans,
                )
            ]
    return ()


def _jobs_changed_by(command: c.Command) -> set[str]:
    match command:
        case c.PutJob(job=job):
            return {job.job_id}
        case c.CreateJobs(creates=creates):
            return {create.job.job_id for create in creates}
        case c.PauseJob(job_id=job_id) | c.ResumeJob(job_id=job_id) | c.DeleteJob(job_id=job_id):
            return {job_id}
        case c.ChangeJobs(changes=changes):
            return {change.job_id for change in changes}
        case c.Reschedule(items=items):
            return {item.job_id for item in items if item.action == "rewind"}
    return set()


def job_changed(index: int, at_s: float, job: Job) -> JobChanged:
    """Return the event of a change that has left the job as it is."""
    change = JobChanged(index=index, at_s=at_s, job_id=job.job_id, version=job.version, definition=Definition.of(job))
    if job.deleted_ms is not None:
        return replace(change, state="deleted")
    if job.paused_ms is not None:
        return replace(change, state="paused", paused_until_ms=job.paused_until_ms)
    return change


def _assigned(index: int, command: c.AssignBuckets, reply: c.AssignReply) -> Sequence[Truth]:
    moves = zip(command.moves, reply.codes, strict=False)
    assigned = Counter(move.node for move, code in moves if code == "ok" and move.node is not None)
    return [BucketsAssigned(index=index, node=node, count=count) for node, count in sorted(assigned.items())]


def _of_event(index: int, at_s: float, event: Event, commanded: set[str], after: StateAfter) -> Sequence[Truth]:
    """Convert a state machine event to history events.

    `commanded` holds the IDs of the jobs that commands in the same entry changed. Changes to other jobs are recorded as
    automatic.
    """
    match decode_event(event.body):
        case ev.JobUpdated(job_id=job_id, version=version) if job_id not in commanded:
            return [JobAutoChanged(index=index, at_s=at_s, job_id=job_id, version=version)]
        case ev.JobDeleted(job_id=job_id) if job_id not in commanded:
            return [JobAutoChanged(index=index, at_s=at_s, job_id=job_id, version=None)]
        case ev.RunClaimed() as claim if claim.attempt_lease is not None:
            return [Adopted(index=index, run_id=claim.run_id, node=event.topic, session=claim.session)]
        case ev.RunClaimed() as claim:
            return [
                Claimed(
                    index=index,
                    at_s=at_s,
                    run_id=claim.run_id,
                    job_id=claim.job_id,
                    token=claim.token,
                    attempt=claim.attempt,
                    node=event.topic,
                    session=claim.session,
                    release_ms=claim.release_ms,
                    job_version=claim.job_version,
                )
            ]
        case ev.RunsChanged(changes=changes):
            view = after()
            return [_run_changed(index, at_s, one, view) for one in changes]
        case ev.SessionEnded(node=node, incarnation=incarnation):
            return [SessionEnded(index=index, at_s=at_s, node=node, incarnation=incarnation)]
    return ()


def _run_changed(index: int, at_s: float, change: ev.RunChange, view: ReadView) -> RunChanged:
    """Add what the run waits for, which only its record tells."""
    run = None if change.state in FINAL_STATES else view.run(change.run_id)
    return RunChanged(
        index=index,
        at_s=at_s,
        run_id=change.run_id,
        state=change.state,
        reason=change.reason,
        waits_for=run.waits_for if run and isinstance(run.waits_for, WaitsFor) else None,
        is_catching_up=run is not None and run.catch_up,
    )
