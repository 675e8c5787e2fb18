"""The audit log: apply a user's command and record it in the same transaction."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from statemachine.access.audit_actions import actions_of, outcome_of
from statemachine.access.audit_actor import actor_of
from statemachine.access.audit_retention import retain
from statemachine.access.grants import requires_tokens
from statemachine.access.secrets import secret_of
from statemachine.access.tokens import find_token
from statemachine.model.limits import (
    CALENDAR_NAME_LENGTH_MAX,
    JOB_ID_LENGTH_MAX,
    NAME_LENGTH_MAX,
    SECRET_NAME_LENGTH_MAX,
    TEAM_LENGTH_MAX,
)
from statemachine.model.records import ANONYMOUS, AuditEntry
from statemachine.model.tasks import is_call, task_job_name
from statemachine.protocol import commands as c
from statemachine.protocol.codec import (
    Undecodable,
    command_version,
    decode_backfill,
    decode_calendar,
    decode_command,
    encode_all,
)
from statemachine.store.apply_context import ApplyContext
from statemachine.store.change_many import change_jobs
from statemachine.store.keys import U64, group_key, job_id_of
from statemachine.store.tasks import application_key, decode_application

Handle = Callable[[ApplyContext, c.Command], c.Reply]


class _Subject(NamedTuple):
    """The resource that a command acts on. `version` is None if the resource is unversioned or missing."""

    about: str = ""
    name: str | None = None
    team: str | None = None
    version: int | None = None


class _Action(NamedTuple):
    """A command's effect on its subject. `code` is the outcome that the caller gets."""

    verb: str
    about: str
    name: str | None
    team: str | None
    version_before: int | None
    version_after: int | None
    code: str


_Described = c.AuditedCommand | c.NoteAction


def audited(ctx: ApplyContext, command: c.Audited, handle: Handle) -> c.Reply:
    """Apply the wrapped command, record its outcome and return its reply."""
    if command_version(command.command) > ctx.version:  # Not recorded, because older builds cannot decode it.
        return c.PlainReply(code="upgrade_required")
    try:
        inner = decode_command(command.command)
    except Undecodable:
        inner = command
    if isinstance(inner, c.Audited):
        return c.PlainReply(code="malformed", detail=c.ERROR_CODES["malformed"])
    if command.caller_id == ANONYMOUS and requires_tokens(ctx.transaction, ctx.tables):
        # The proposing node had not yet applied the entry that turned authentication on.
        return c.PlainReply(code="token_required")
    record = partial(_handle_and_record, command=command, handle=handle)
    ctx.caller = actor_of(command.caller_id, command.caller, command.caller_team)
    reply = change_jobs(ctx, inner, record) if isinstance(inner, c.ChangeJobs) else record(ctx, inner)
    ctx.caller = None
    return reply


def _handle_and_record(ctx: ApplyContext, inner: c.Command, *, command: c.Audited, handle: Handle) -> c.Reply:
    before = _subject(ctx, inner)
    verbs = () if _is_routine(ctx, inner) else actions_of(ctx, inner, command.caller_id)
    reply = handle(ctx, inner)
    if isinstance(inner, c.CreateJobs) and isinstance(reply, c.CreateJobsReply) and reply.replies:
        pairs = zip(inner.creates, reply.replies, strict=True)
        creates = [_create_action(ctx, put, one) for put, one in pairs if not is_call(put.job)]
        _record(ctx, command, [action for action in creates if action])
    elif verbs and (code := outcome_of(ctx, inner, reply)):
        about = _created_id(reply) or before.about
        versions = before.version, _subject(ctx, inner).version
        _record(ctx, command, [_Action(verb, about, before.name, before.team, *versions, code) for verb in verbs])
    return reply


def store_audit_entries(ctx: ApplyContext) -> None:
    """Write the entries of the commands so far. Doing that once for all of them costs a fraction."""
    entries, ctx.audit_entries = ctx.audit_entries, []
    if entries:
        keys = [U64.pack(entry.number) for entry in entries]
        ctx.transaction.insert_all(keys, encode_all(entries), db=ctx.tables.audit)
        retain(ctx, entries)


def _is_routine(ctx: ApplyContext, command: c.Command) -> bool:
    """Return whether a command is an application's everyday traffic, which would push all else out of the log."""
    match command:
        case c.PutJob():
            return is_call(command.job) and (not command.expected_version or _is_call(ctx, command.job.job_id))
        case c.DeleteJob():
            return _is_call(ctx, command.job_id)
        case c.RegisterRelease() if not (command.changes or command.force):
            key = application_key(command.team, command.application)
            stored = ctx.transaction.read(key, ctx.tables.applications, decode_application)
            return stored is not None and stored.seen_ms(command.release) > 0
        case _:
            return False


def _is_call(ctx: ApplyContext, job_id: str) -> bool:
    job = ctx.job(job_id)
    return job is not None and is_call(job)


def _create_action(ctx: ApplyContext, create: c.PutJob, reply: c.JobReply) -> _Action | None:
    job, is_new = create.job, reply.code == "ok"
    if (code := "ok" if is_new else outcome_of(ctx, create, reply)) is None:
        return None
    return _Action("create_job", reply.job_id or job.job_id, job.name, job.team, None, 1 if is_new else None, code)


def _record(ctx: ApplyContext, command: c.Audited, actions: Sequence[_Action]) -> None:
    now_ms = ctx.now_ms
    ctx.audit_entries += [
        AuditEntry(
            number=number,
            at_ms=now_ms,
            caller_id=command.caller_id,
            caller=command.caller,
            address=command.address,
            verb=action.verb,
            # Rejected commands are logged too, and their names can be of any length.
            about=action.about[:NAME_LENGTH_MAX],
            name=action.name and action.name[:NAME_LENGTH_MAX],
            team=action.team and action.team[:NAME_LENGTH_MAX],
            version_before=action.version_before,
            version_after=action.version_after,
            code=action.code,
            caller_team=command.caller_team,
        )
        for number, action in enumerate(actions, _next_number(ctx))
    ]


def note_action(ctx: ApplyContext, command: c.NoteAction) -> c.PlainReply:
    """Do nothing: the enclosing `Audited` command records the action."""
    return c.PlainReply()


def _created_id(reply: c.Reply) -> str | None:
    """Return the id of the job or run that the command created or found."""
    if isinstance(reply, c.JobReply):
        return reply.job_id
    return reply.run_id if isinstance(reply, c.RunReply) else None


def _subject(ctx: ApplyContext, command: c.Command) -> _Subject:
    if not isinstance(command, _Described):
        return _Subject()
    match command:
        case c.PutJob():
            return _job(ctx, command.job.job_id, name=command.job.name, team=command.job.team)
        case c.DeleteJob() | c.PauseJob() | c.ResumeJob() | c.ReleaseQuarantine() | c.RunNow():
            return _job(ctx, command.job_id)
        case c.StartBackfill():
            return _job(ctx, command.job_id)._replace(about=command.backfill_id)
        case c.CancelBackfill():
            return _backfill(ctx, command.backfill_id)
        case c.CancelRun() | c.Redrive():
            run = ctx.run(command.run_id)
            return _Subject(command.run_id) if run is None else _run(ctx, run.run_id, run.team)
        case c.DismissRun():
            return _run(ctx, command.run.run_id, command.run.team)
        case c.DismissRuns():
            return _dead_runs(ctx, command)
        case c.PutTeam():
            return _team(ctx, command.team.team)
        case c.DeleteTeam():
            return _team(ctx, command.team)
        case c.PutCalendar():
            return _calendar(ctx, command.calendar.name)
        case c.DeleteCalendar():
            return _calendar(ctx, command.name)
        case c.PutGroup() | c.DeleteGroup():
            group = ctx.groups.get(group_key(command.team, command.name))
            return _Subject(command.name, team=command.team, version=None if group is None else group.version)
        case c.RegisterRelease():
            return _Subject(command.application, f"{command.application} {command.release}", command.team)
        case c.PauseTask() | c.ResumeTask():
            return _Subject(command.application, task_job_name(command.application, command.task), command.team)
        case c.DeleteApplication():
            return _Subject(command.application, team=command.team)
        case c.CreateToken():
            return _Subject(command.token.token_id, command.token.name, command.token.team)
        case c.RevokeToken():
            return _token(ctx, command.token_id)
        case c.PutSecret():
            return _secret(ctx, command.secret.team, command.secret.name)
        case c.DeleteSecret():
            return _secret(ctx, command.team, command.name)
        case c.ClearAlarm() | c.UseJoinToken():
            return _Subject(command.node)
        case c.PauseCluster() | c.ResumeCluster() | c.AcceptClock() | c.CreateJobs():
            return _Subject()
        case _:  # NoteAction. mypy rejects this line if an AuditedCommand has no case above.
            return _Subject(command.about, command.name, command.team)


def _job(ctx: ApplyContext, job_id: str, *, name: str | None = None, team: str | None = None) -> _Subject:
    job = ctx.job(job_id) if 1 <= len(job_id) <= JOB_ID_LENGTH_MAX else None
    return _Subject(job_id, name, team) if job is None else _Subject(job_id, job.name, job.team, job.version)


def _run(ctx: ApplyContext, run_id: str, team: str) -> _Subject:
    return _Subject(run_id, _job(ctx, job_id_of(run_id)).name, team)


def _dead_runs(ctx: ApplyContext, command: c.DismissRuns) -> _Subject:
    if command.job_id is None:
        return _Subject(command.team, command.cause, command.team)
    name = ": ".join(filter(None, (_job(ctx, command.job_id).name, command.cause)))
    return _Subject(command.job_id, name or None, command.team)


def _team(ctx: ApplyContext, team: str) -> _Subject:
    record = ctx.team_record(team) if 1 <= len(team) <= TEAM_LENGTH_MAX else None
    return _Subject(team, team=team, version=None if record is None else record.version)


def _calendar(ctx: ApplyContext, name: str) -> _Subject:
    if not 1 <= len(name) <= CALENDAR_NAME_LENGTH_MAX:
        return _Subject()
    value = ctx.transaction.get(name.encode(), db=ctx.tables.calendars)
    return _Subject(name, version=None if value is None else decode_calendar(value).version)


def _backfill(ctx: ApplyContext, backfill_id: str) -> _Subject:
    value = ctx.transaction.get(backfill_id.encode(), db=ctx.tables.backfills)
    return _Subject(backfill_id, team=None if value is None else decode_backfill(value).team)


def _token(ctx: ApplyContext, token_id: str) -> _Subject:
    token = find_token(ctx, token_id)
    return _Subject(token_id) if token is None else _Subject(token_id, token.name, token.team)


def _secret(ctx: ApplyContext, team: str, name: str) -> _Subject:
    if not (1 <= len(team) <= TEAM_LENGTH_MAX and 1 <= len(name) <= SECRET_NAME_LENGTH_MAX):
        return _Subject(name, team=team)
    secret = secret_of(ctx, team, name)
    return _Subject(name, team=team, version=None if secret is None else secret.version)


def _next_number(ctx: ApplyContext) -> int:
    if ctx.audit_entries:
        return ctx.audit_entries[-1].number + 1
    cursor = ctx.transaction.cursor(db=ctx.tables.audit)
    return int(U64.unpack(cursor.key())[0]) + 1 if cursor.last() else 1
