"""A command's name in the audit log, and those of its replies that are the outcome of a request.

The log records what the caller asked for and got. One command can serve several actions, and a node proposes some
commands again without telling the caller.
"""

from typing import Literal

from statemachine.access.tokens import find_token
from statemachine.model.records import AuditEntry
from statemachine.protocol import commands as c
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import group_key
from statemachine.store.schedule_cursor import last_version

CommandAction = Literal[
    "create_job", "update_job", "rollback_job", "reset_team", "pause_group", "resume_group", "sign_in", "sign_out"
]
"""The actions that are not named after their command."""
_VERBS = {
    "create_job": "put_job",
    "update_job": "put_job",
    "rollback_job": "put_job",
    "reset_team": "delete_team",
    "pause_group": "put_group",
    "resume_group": "put_group",
    "sign_in": "create_token",
    "sign_out": "revoke_token",
}
STARTED = "started"
"""The outcome of the entry that precedes an action outside the Raft log. A second entry has its result."""


def actions_of(ctx: ApplyContext, command: c.Command, caller_id: str) -> tuple[str, ...]:
    """Return what a command is about to do. Only a group's pause and its new limits can come together."""
    match command:
        case c.PutJob() if command.expected_version:
            return ("update_job" if command.job.restored_version is None else "rollback_job",)
        case c.PutJob():
            return ("create_job",)
        case c.DeleteTeam():
            return ("reset_team",)
        case c.PutGroup():
            return _group_actions(ctx, command)
        case c.CreateToken() if command.token.person is not None:
            return ("sign_in",)
        case c.RevokeToken() if (token := find_token(ctx, command.token_id)) and token.person == caller_id:
            return ("sign_out",)
        case c.NoteAction():
            return (command.verb,)
        case _:
            return (str(type(command).__struct_config__.tag),)


def _group_actions(ctx: ApplyContext, command: c.PutGroup) -> tuple[str, ...]:
    stored = ctx.groups.get(group_key(command.team, command.name))
    spec = command.spec
    if stored is None or stored.paused == spec.paused:
        return ("put_group",)
    action = "pause_group" if spec.paused else "resume_group"
    keeps_limits = (stored.max_concurrent, stored.max_per_s) == (spec.max_concurrent, spec.max_per_s)
    return (action,) if keeps_limits else ("put_group", action)


def is_provisional(command: c.Command, code: str) -> bool:
    """Return whether the node reads the state again after this rejection, so that the caller may never see it.

    Such a reply changes nothing and is not recorded. If the node then refuses the request, it records that itself.
    """
    if code in ("version_conflict", "not_due"):
        return True
    match command:
        case c.PutJob() if command.expected_version:
            return code in ("unknown_job", "existing")
        case c.PutJob():
            return command.is_put and code in ("name_taken", "existing")
        case c.DeleteJob():
            return command.expected_version is not None and code == "unknown_job"
        case c.RegisterRelease():
            return code in ("name_taken", "unknown_job")
        case c.CancelRun() | c.Redrive():
            return code == "unknown_run"  # The run may be in the archive.
        case _:
            return code == "node_id_taken"


def outcome_of(ctx: ApplyContext, command: c.Command, reply: c.Reply) -> str | None:
    """Return the outcome that the caller gets for a reply, or None if the reply is provisional."""
    if isinstance(command, c.NoteAction):
        return command.code
    if is_provisional(command, reply.code):
        return None
    if reply.code == "existing" and isinstance(command, c.PutJob) and _is_deleted(ctx, reply):
        return "already_deleted"
    return reply.code


def _is_deleted(ctx: ApplyContext, reply: c.Reply) -> bool:
    """Return whether the job of a repeated create is gone without having done its work."""
    assert isinstance(reply, c.JobReply) and reply.job_id is not None
    if reply.version is not None:
        return False
    deleted = last_version(ctx.transaction, ctx.tables, reply.job_id)
    return deleted is None or not deleted.is_completed


def action_in(entry: AuditEntry) -> str:
    """Return the action of an entry. Releases before 0.7.0 stored the command's name instead."""
    if entry.verb == "put_job":
        return "create_job" if entry.version_before is None else "update_job"
    return "reset_team" if entry.verb == "delete_team" else entry.verb


def verb_in(entry: AuditEntry) -> str:
    """Return the name of an entry's command, which is the API's `verb`. `put_job` covers a create and an update."""
    return _VERBS.get(entry.verb, entry.verb)
