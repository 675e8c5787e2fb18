"""Store and delete team settings: quotas, weight and defaults."""

from collections.abc import Callable

import msgspec

from statemachine.model.fields import limit_errors
from statemachine.model.limits import INT_MAX, TEAM_LENGTH_MAX, TEAMS_MAX, WEIGHT_MAX
from statemachine.model.records import Team
from statemachine.protocol.codec import encode
from statemachine.protocol.commands import DeleteTeam, PutTeam, TeamReply
from statemachine.store.apply_context import ApplyContext
from statemachine.store.deleted_versions import deleted_version, keep_deleted_version
from statemachine.store.expired_ticks import end_team_retention


def put_team(ctx: ApplyContext, command: PutTeam) -> TeamReply:
    """Create or replace a team's settings. Lowering a quota does not revoke existing claims."""
    error = _validation_error(command.team)
    if error is not None:
        return TeamReply(code="malformed", detail=error)
    name = command.team.team
    before = ctx.team_record(name)
    version = 0 if before is None else before.version
    if command.expected_version not in (None, version):
        return TeamReply(code="version_conflict", version=version)
    if before is None and ctx.transaction.count(ctx.tables.teams) >= TEAMS_MAX:
        return TeamReply(code="teams_limit")
    version = version or deleted_version(ctx.transaction, ctx.tables, "team", name)
    team = msgspec.structs.replace(command.team, version=version + 1, updated_ms=ctx.now_ms)
    end_team_retention(ctx, name, before, team.keep_days)
    ctx.transaction.put(name.encode(), encode(team), db=ctx.tables.teams)
    ctx.invalidate_team(name)
    return TeamReply(version=team.version)


def delete_team(ctx: ApplyContext, command: DeleteTeam) -> TeamReply:
    """Reset a team to the default settings."""
    before = ctx.team_record(command.team)
    if before is None:
        return TeamReply(code="unknown_team")
    if command.expected_version not in (None, before.version):
        return TeamReply(code="version_conflict", version=before.version)
    end_team_retention(ctx, command.team, before, None)
    keep_deleted_version(ctx, before.version, "team", command.team)
    ctx.transaction.delete(command.team.encode(), db=ctx.tables.teams)
    ctx.invalidate_team(command.team)
    return TeamReply(version=before.version)


def _validation_error(team: Team) -> str | None:
    for field, is_valid in _CHECKS:
        if not is_valid(team):
            return f"team.{field} is out of range"
    return next((f"team.{path} {message}" for path, message in limit_errors(team)), None)


def _is_count(value: int | None) -> bool:
    return value is None or 0 <= value <= INT_MAX


_CHECKS: tuple[tuple[str, Callable[[Team], bool]], ...] = (
    ("team", lambda team: 1 <= len(team.team) <= TEAM_LENGTH_MAX and "\0" not in team.team),
    ("max_concurrent", lambda team: _is_count(team.max_concurrent)),
    ("weight", lambda team: 1 <= team.weight <= WEIGHT_MAX),
    ("target_types", lambda team: len(set(team.target_types or ())) == len(team.target_types or ())),
    ("max_jobs", lambda team: _is_count(team.max_jobs)),
)
