"""Store and delete concurrency groups."""

from msgspec.structs import asdict, replace

from statemachine.model.fields import limit_errors
from statemachine.model.groups import GROUP_NAME_RULE, Group, is_group_name
from statemachine.model.limits import GROUPS_MAX, TEAM_GROUPS_MAX
from statemachine.model.records import Job
from statemachine.protocol.commands import DeleteGroup, GroupReply, PutGroup
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.deleted_versions import deleted_version, keep_deleted_version
from statemachine.store.keys import group_key, team_prefix
from statemachine.store.tables import Tables


def put_group(ctx: ApplyContext, command: PutGroup) -> GroupReply:
    """Create a group or replace its settings. They apply to all runs that have no claim yet."""
    if not is_group_name(command.name):
        return GroupReply(code="malformed", detail=f"name must be {GROUP_NAME_RULE}")
    if errors := limit_errors(command.spec):
        return GroupReply(code="malformed", detail=" ".join(errors[0]))
    group = ctx.groups.get(group_key(command.team, command.name))
    version = 0 if group is None else group.version
    if command.expected_version not in (None, version):
        return GroupReply(code="version_conflict", version=version)
    if group is None:
        if ctx.transaction.count(ctx.tables.groups) >= GROUPS_MAX:
            return GroupReply(code="groups_limit", detail=f"a cluster can have at most {GROUPS_MAX} groups")
        if len(list(ctx.transaction.rows(team_prefix(command.team), db=ctx.tables.groups))) >= TEAM_GROUPS_MAX:
            return GroupReply(code="groups_limit", detail=f"a team can have at most {TEAM_GROUPS_MAX} groups")
        group = Group(team=command.team, name=command.name)
        version = deleted_version(ctx.transaction, ctx.tables, "group", command.team, command.name)
    if group.paused and not command.spec.paused:
        group = replace(group, resumed_ms=ctx.now_ms)
    ctx.groups.put(replace(group, **asdict(command.spec), version=version + 1, updated_ms=ctx.now_ms))
    return GroupReply(version=version + 1)


def delete_group(ctx: ApplyContext, command: DeleteGroup) -> GroupReply:
    """Delete a group unless a job or a run uses it."""
    key = group_key(command.team, command.name)
    group = ctx.groups.get(key)
    if group is None:
        return GroupReply(code="unknown_group")
    if command.expected_version not in (None, group.version):
        return GroupReply(code="version_conflict", version=group.version)
    job_id = next((row[len(key) :].decode() for row, _ in ctx.transaction.rows(key, db=ctx.tables.group_jobs)), None)
    if job_id is not None or group.running or group.waiting or group.joining:
        return GroupReply(code="group_in_use", detail=job_id)
    keep_deleted_version(ctx, group.version, "group", command.team, command.name)
    ctx.groups.delete(key)
    return GroupReply(version=group.version)


def has_unknown_group(transaction: Transaction, tables: Tables, job: Job) -> bool:
    """Return whether the job names a group that its team does not have."""
    if job.group is None:
        return False
    return not is_group_name(job.group) or transaction.get(group_key(job.team, job.group), db=tables.groups) is None
