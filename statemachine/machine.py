"""The entry point: apply proposals in order, inside the Raft log's write transaction.

Nothing in this package reads a clock, a random number or the environment. An invalid command gets an error code in its
reply. An unexpected exception is rolled back and quarantines the job that triggered it (recovery/rollback.py). Only a
local error propagates, which stops the node before anything is committed.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, NamedTuple

from statemachine.access.audit import audited, note_action, store_audit_entries
from statemachine.access.sealing import seal_rows
from statemachine.access.secrets import add_data_key, delete_secret, put_secret, reencrypt_secrets, remove_secret
from statemachine.access.teams import delete_team, put_team
from statemachine.access.tokens import create_token, revoke_token, use_join_token
from statemachine.cluster.backups import claim_backup, forget_backups, report_backup
from statemachine.cluster.buckets import assign_buckets
from statemachine.cluster.integrity import clear_alarm, forget_replicas, raise_alarm
from statemachine.cluster.leases import expire_leases
from statemachine.cluster.pause import pause_cluster, pause_restored, resume_cluster, skip_fencing_tokens
from statemachine.cluster.sessions import expire_session, open_session, renew_session, retire_member, suspect_session
from statemachine.cluster.timekeeping import accept_clock, set_clock
from statemachine.cluster.upgrades import first_version, raise_version
from statemachine.cluster.worker_sessions import forget_workers, renew_workers, worker_request
from statemachine.dead.dismiss import dismiss_run, dismiss_runs
from statemachine.dedupe import (
    Proposal,
    last_incarnation,
    newest_incarnation,
    rejection_code,
    store_result,
    stored_result,
)
from statemachine.dispatch.dispatcher import dispatch
from statemachine.dispatch.fan_out import fan_out
from statemachine.dispatch.groups import wake_groups
from statemachine.dispatch.unsent import finish_unsent
from statemachine.hints import make_hint, store_hint
from statemachine.history.archive import archive_runs, change_history_files, restore_run
from statemachine.history.notifications import report_notification
from statemachine.history.retention import prune_runs
from statemachine.history.rollup import roll_up_excess
from statemachine.jobs.backfills import cancel_backfill, start_backfill, step_backfill
from statemachine.jobs.calendars import delete_calendar, put_calendar
from statemachine.jobs.delete import delete_job
from statemachine.jobs.fire import fire
from statemachine.jobs.groups import delete_group, put_group
from statemachine.jobs.pause import pause_job, resume_job
from statemachine.jobs.put import create_jobs, put_job
from statemachine.jobs.reschedule import reschedule
from statemachine.jobs.walk import step_new_walks, walk_runs
from statemachine.model import cluster_version
from statemachine.model.limits import JOB_ID_LENGTH_MAX
from statemachine.model.records import Secret
from statemachine.protocol import commands as c
from statemachine.protocol.codec import APPLYING_VERSION, Undecodable, command_version, decode_command, encode_reply
from statemachine.queries.read_view import ReadView
from statemachine.recovery.quarantine import edit_in_quarantine, release_quarantine, report_stall
from statemachine.recovery.rollback import ApplyFailure, Entry, Recovery, StepFailed, last_confirmed_failure
from statemachine.recovery.scrub import START_PAGES_MAX, scrub_if_due, verify_tables
from statemachine.recovery.snapshot import StateCopy, clear_tables, is_complete, write_chunk
from statemachine.repair.handler import repair
from statemachine.runs.abort import QUARANTINED
from statemachine.runs.attempts.reports import (
    OK,
    abandon,
    complete,
    detach,
    finish,
    finish_failed,
    heartbeat,
    start,
    withdraw,
)
from statemachine.runs.cancel import cancel_run
from statemachine.runs.overlap.promotion import promote_freed
from statemachine.runs.redrive import redrive
from statemachine.runs.release import deadline, release, run_now
from statemachine.store.apply_context import NO_TIME, ApplyContext, Event, Step
from statemachine.store.change_many import change_jobs
from statemachine.store.checksums import Transaction
from statemachine.store.keys import U64
from statemachine.store.tables import APPLIED_KEY, Tables, create_state, read_applied_index
from statemachine.store.version_history import check_state, read_version, write_version
from statemachine.tasks.applications import delete_application, register_release
from statemachine.tasks.pauses import pause_task, resume_task
from statemachine.tasks.poll import poll_tasks

# Not the decoder's message: it may differ between library versions, and replies are part of the state.
_MALFORMED = encode_reply(c.PlainReply(code="malformed", detail=c.ERROR_CODES["malformed"]))
_OK = encode_reply(OK)
_FAILED = c.PlainReply(code="internal_error")
_UPGRADE_REQUIRED = encode_reply(c.PlainReply(code="upgrade_required"))
_RESTRICTED_IN_QUARANTINE = frozenset({c.PutJob, c.PauseJob, c.ResumeJob, c.RunNow, c.StartBackfill, c.Redrive})


def _handle(ctx: ApplyContext, command: c.Command) -> c.Reply:
    ctx.subject = subject = _subject_of(command)
    if type(command) in _RESTRICTED_IN_QUARANTINE and subject is not None and ctx.is_quarantined(subject):
        if type(command) is c.PutJob and ctx.version >= 8:
            return edit_in_quarantine(ctx, subject, lambda: put_job(ctx, command))
        return c.PlainReply(code=QUARANTINED)
    return _HANDLERS[type(command)](ctx, command)


def _subject_of(command: c.Command) -> str | None:
    """Return the run id or job id that a command acts on. A create has none: its rollback leaves no job behind."""
    if isinstance(command, c.PutJob):
        return command.job.job_id[:JOB_ID_LENGTH_MAX] if command.expected_version else None
    return getattr(command, "run_id", None) or getattr(command, "job_id", None)


_HANDLERS: dict[type, Callable[[ApplyContext, Any], c.Reply]] = {
    c.PutJob: put_job,
    c.CreateJobs: create_jobs,
    c.DeleteJob: delete_job,
    c.PauseJob: pause_job,
    c.ResumeJob: resume_job,
    c.ChangeJobs: lambda ctx, command: change_jobs(ctx, command, _handle),
    c.ReleaseQuarantine: release_quarantine,
    c.ReportStall: report_stall,
    c.PutCalendar: put_calendar,
    c.DeleteCalendar: delete_calendar,
    c.PutGroup: put_group,
    c.DeleteGroup: delete_group,
    c.WakeGroups: wake_groups,
    c.WalkRuns: walk_runs,
    c.StartBackfill: start_backfill,
    c.StepBackfill: step_backfill,
    c.CancelBackfill: cancel_backfill,
    c.RunNow: run_now,
    c.Fire: fire,
    c.Release: release,
    c.Start: start,
    c.Finish: finish,
    c.FinishFailed: finish_failed,
    c.FinishUnsent: finish_unsent,
    c.Withdraw: withdraw,
    c.Abandon: abandon,
    c.Detach: detach,
    c.Heartbeat: heartbeat,
    c.Complete: complete,
    c.PollTasks: poll_tasks,
    c.RegisterRelease: register_release,
    c.PauseTask: pause_task,
    c.ResumeTask: resume_task,
    c.DeleteApplication: delete_application,
    c.CancelRun: cancel_run,
    c.Deadline: deadline,
    c.Redrive: redrive,
    c.DismissRun: dismiss_run,
    c.DismissRuns: dismiss_runs,
    c.OpenSession: open_session,
    c.RenewSession: renew_session,
    c.SuspectSession: suspect_session,
    c.ExpireSession: expire_session,
    c.ExpireLeases: expire_leases,
    c.WorkerRequest: lambda ctx, command: worker_request(ctx, command, _handle),
    c.RenewWorkers: renew_workers,
    c.RetireMember: retire_member,
    c.ForgetWorkers: forget_workers,
    c.AssignBuckets: assign_buckets,
    c.RaiseAlarm: raise_alarm,
    c.ClearAlarm: clear_alarm,
    c.SetClock: set_clock,
    c.AcceptClock: accept_clock,
    c.PauseCluster: pause_cluster,
    c.ResumeCluster: resume_cluster,
    c.RaiseVersion: raise_version,
    c.PutTeam: put_team,
    c.DeleteTeam: delete_team,
    c.ReportNotification: report_notification,
    c.ClaimBackup: claim_backup,
    c.ReportBackup: report_backup,
    c.PruneRuns: prune_runs,
    c.ChangeHistoryFiles: change_history_files,
    c.ArchiveRuns: archive_runs,
    c.RestoreRun: restore_run,
    c.Repair: repair,
    c.Reschedule: reschedule,
    c.CreateToken: create_token,
    c.RevokeToken: revoke_token,
    c.UseJoinToken: use_join_token,
    c.PutSecret: put_secret,
    c.ReencryptSecrets: reencrypt_secrets,
    c.AddDataKey: add_data_key,
    c.SealRows: seal_rows,
    c.DeleteSecret: delete_secret,
    c.Audited: lambda ctx, command: audited(ctx, command, _handle),
    c.NoteAction: note_action,
}


class Applied(NamedTuple):
    """The result of one proposal: one reply per command, in order, and the events for the nodes."""

    replies: Sequence[bytes]
    events: Sequence[Event] = ()
    hint: bytes = b""
    used_hint: bool = False


class Machine:
    """The state machine, implementing raftlog's `Applier` protocol. All its state is in LMDB."""

    def __init__(self, environment: Any, on_failure: Callable[[ApplyFailure], None] = lambda _: None) -> None:
        """Open or create the tables; must not be called inside a write transaction of the environment.

        `on_failure` receives each exception that was rolled back. Raises UnsupportedVersion for another format, and
        CorruptState if one of the smaller tables, which are verified now, is damaged."""
        self._on_failure = on_failure
        self._environment = environment
        self._state = create_state(environment, lambda state: check_state(state, state.tables, "the data directory"))
        with self.begin() as transaction:
            verify_tables(transaction, START_PAGES_MAX)

    @contextmanager
    def begin(self, *, write: bool = False) -> Iterator[Transaction]:
        """Open a transaction on the active tables, for offline tools and tests. Writes are not replicated."""
        with self._environment.begin(write=write) as raw:
            transaction = self.wrap(raw)
            yield transaction
            if write:
                transaction.save()

    def wrap(self, transaction: Any) -> Transaction:
        """Wrap an LMDB transaction for access to the active tables. After writing, call its `save`."""
        return self._state.active(transaction)

    def versions(self) -> tuple[int, int, int]:
        """Return this build's oldest and newest cluster version, and the committed one (0 if there is none yet)."""
        with self.begin() as transaction:
            version = read_version(transaction, transaction.tables)
        return cluster_version.VERSION_MIN, cluster_version.VERSION_MAX, version

    def applied_index(self, transaction: Any) -> int:
        """Return the index of the last applied entry, or 0 for an empty store."""
        state = self.wrap(transaction)
        return read_applied_index(state, state.tables)

    def unreplayable_index(self, transaction: Any, after: int) -> int | None:
        """Return the index of the last entry after `after` that other nodes must not replay, or None.

        The entry hit a bug on all replicas, and a release that fixes the bug would apply it differently.
        """
        state = self.wrap(transaction)
        return last_confirmed_failure(state, state.tables, after)

    def incarnation_of(self, transaction: Any, node: str) -> int:
        """Return the node's latest incarnation that has proposed anything, or 0."""
        state = self.wrap(transaction)
        return last_incarnation(state, state.tables, node)

    def newest_incarnation(self, transaction: Any) -> int:
        """Return the highest incarnation of any proposer, or 0."""
        state = self.wrap(transaction)
        return newest_incarnation(state, state.tables)

    def check_leases(self, leases: Sequence[tuple[str, int, int]], *, to_renew: bool) -> list[bool]:
        """Check sessions, given as (node, incarnation, renewal), against the committed state (`Renewals.check`)."""
        with self.begin() as transaction:
            view = ReadView(transaction, transaction.tables)
            check = view.renewals().check
            return [check(view.session(lease[0]), *lease[1:], to_renew=to_renew) for lease in leases]

    def apply(
        self, transaction: Any, *, index: int, proposal: Proposal | None, hint: bytes = b"", makes_hint: bool = False
    ) -> Applied:
        """Apply the entry at `index`, which must be the next one. `proposal` is None for an entry without commands.

        `hint` is the one that another replica made for this entry (hints.py).
        """
        state = self.wrap(transaction)
        assert index == read_applied_index(state, state.tables) + 1, "entries are applied in order, each once"
        scrub_if_due(state)
        if hint and (stored := store_hint(self._environment, state, hint)):
            state.save()
            return Applied(stored.replies, stored.events, used_hint=True)
        state.written = defaultdict(set) if makes_hint else None
        applied = self._execute_entry(state, index, proposal)
        if state.written is not None:
            applied = applied._replace(hint=make_hint(state, index, applied.replies, applied.events))
        state.save()
        return applied

    def _execute_entry(self, transaction: Transaction, index: int, proposal: Proposal | None) -> Applied:
        tables = transaction.tables
        version = read_version(transaction, tables)
        if not version and proposal is not None and (version := first_version(proposal.commands)):
            write_version(transaction, tables, version, index=index)
        outer = APPLYING_VERSION.set(version)
        try:
            applied = Applied(()) if proposal is None else self._apply_once(transaction, tables, index, proposal)
        finally:
            APPLYING_VERSION.reset(outer)
        transaction.put(APPLIED_KEY, U64.pack(index), db=tables.meta)
        return applied

    def _apply_once(self, transaction: Transaction, tables: Tables, index: int, proposal: Proposal) -> Applied:
        code = rejection_code(transaction, tables, proposal)
        if code is not None:
            return Applied([encode_reply(c.PlainReply(code=code))] * len(proposal.commands))
        kept = stored_result(transaction, tables, proposal)
        if kept is not None:
            return Applied(kept)
        commands = [_decode(data) for data in proposal.commands]
        entry = Entry(self._environment, transaction, tables, index=index, proposer=proposal.node)
        try:
            replies = entry.run(partial(_apply_commands, commands=commands))
        except StepFailed as failed:
            transaction.written = None  # The cause may be local, so the other replicas get no hint.
            recovery = Recovery(entry)
            replies = _recover(recovery, commands)
            recovery.finish(failed)
            for failure in recovery.failures:
                self._on_failure(failure)
        store_result(transaction, tables, proposal, replies)
        return Applied(replies, entry.events)

    # Snapshots

    def open_snapshot(self) -> StateCopy:
        """Open a snapshot of the committed state. The caller must close it."""
        return StateCopy(self._environment, self._state)

    def receive(self, transaction: Any, chunk: bytes) -> bool:
        """Write the next chunk of a snapshot to the standby tables. Return False if it is invalid or out of order.

        Raise UnsupportedVersion if this build does not support the snapshot's cluster version.
        """
        standby = self._state.standby(transaction)
        is_valid = write_chunk(standby, chunk)
        check_state(standby, standby.tables, "the snapshot")
        return is_valid

    def install(self, transaction: Any, *, index: int) -> bool:
        """Activate the received snapshot. Return False, changing nothing, if it is incomplete or not at `index`."""
        standby = self._state.standby(transaction)
        if not is_complete(standby, index):
            return False
        self._state.flip(transaction)
        return True

    def pause_restored(self, transaction: Any, reason: str) -> None:
        """Pause the state of a new cluster before its first start. Every member must do the same."""
        state = self.wrap(transaction)
        pause_restored(state, state.tables, reason)
        state.save()

    def skip_fencing_tokens(self, transaction: Any) -> None:
        """Advance the fencing tokens of a new cluster before its first start. Every member must do the same."""
        state = self.wrap(transaction)
        skip_fencing_tokens(state, state.tables)
        state.save()

    def forget_old_cluster(self, transaction: Any) -> None:
        """Drop the backup status and the alarms before a new cluster's first start. Every member must do the same."""
        state = self.wrap(transaction)
        forget_backups(state, state.tables)
        forget_replicas(state, state.tables)
        state.save()

    def forget_secrets(self, transaction: Any, secrets: Iterable[Secret]) -> None:
        """Delete secrets before a new cluster's first start. Every member must do the same."""
        state = self.wrap(transaction)
        for secret in secrets:
            remove_secret(state, secret)
        state.save()

    def discard(self, transaction: Any) -> bool:
        """Clear part of the standby tables. Return whether they are now empty."""
        return clear_tables(self._state.standby(transaction))


def apply_to_overlay(overlay: Transaction, proposer: str, data: bytes) -> bytes:
    """Apply an encoded command to `ReadView.overlay()` and return its encoded reply. No run is dispatched."""
    outer = APPLYING_VERSION.set(read_version(overlay, overlay.tables) or cluster_version.VERSION_MAX)
    try:
        if isinstance(command := _decode(data), bytes):
            return command
        ctx = ApplyContext(overlay, overlay.tables, proposer)
        ctx.observe_clock(command.now_ms)
        reply = _handle(ctx, command)
        ctx.flush()
        return encode_reply(reply)
    finally:
        APPLYING_VERSION.reset(outer)


def _apply_commands(ctx: ApplyContext, commands: Sequence[c.Command | bytes]) -> list[bytes]:
    replies = _execute_all(ctx, commands)
    _maintain(ctx, roll_up_excess)
    _dispatch(ctx)
    return replies


def _recover(recovery: Recovery, commands: Sequence[c.Command | bytes]) -> list[bytes]:
    """Apply the commands, maintenance and dispatch in separate transactions, so that one failure affects no other."""
    replies = [command if isinstance(command, bytes) else _recover_command(recovery, command) for command in commands]
    for step in recovery.deferred:
        recovery.run("maintenance", partial(_maintain, step=step))
    recovery.run("dispatch", _dispatch)
    return replies


def _recover_command(recovery: Recovery, command: c.Command) -> bytes:
    recovery.proposer_ms = command.now_ms
    inner = _decode(command.command) if isinstance(command, c.Audited) else None
    named = inner if isinstance(inner, c.Command) else command
    replies = recovery.run(str(named.__struct_config__.tag), partial(_execute_all, commands=[command]))
    if replies is not None:
        return replies[0]
    if isinstance(command, c.Audited) and not isinstance(inner, c.ChangeJobs):  # Its node proposes each change again.
        recovery.run("audit", partial(_audit_failure, command=command))
    return encode_reply(_FAILED)


def _audit_failure(ctx: ApplyContext, command: c.Audited) -> None:
    audited(ctx, command, lambda *_: _FAILED)
    store_audit_entries(ctx)


def _decode(data: bytes) -> c.Command | bytes:
    """Return the command, or the reply that rejects it. The version comes first, so that all builds reply alike."""
    if command_version(data) > APPLYING_VERSION.get():
        return _UPGRADE_REQUIRED
    try:
        return decode_command(data)
    except Undecodable:
        return _MALFORMED


def _execute_all(ctx: ApplyContext, commands: Sequence[c.Command | bytes]) -> list[bytes]:
    replies = [command if isinstance(command, bytes) else _execute(ctx, command) for command in commands]
    store_audit_entries(ctx)
    return replies


def _execute(ctx: ApplyContext, command: c.Command) -> bytes:
    ctx.observe_clock(command.now_ms)
    reply = _handle(ctx, command)
    if ctx.new_walks:
        step_new_walks(ctx)
    promote_freed(ctx)
    ctx.subject = None
    return _OK if reply is OK else encode_reply(reply)


def _maintain(ctx: ApplyContext, step: Step) -> None:
    step(ctx)
    promote_freed(ctx)


def _dispatch(ctx: ApplyContext) -> None:
    if ctx.now_ms != NO_TIME:
        fan_out(ctx)
        dispatch(ctx)
        promote_freed(ctx)
