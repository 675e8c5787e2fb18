"""Teams as the API knows them: what they may use, and what they have."""

from __future__ import annotations

import msgspec

from executor.http.signing import SECRET_MASK
from node.base.clock import Clock
from node.base.names import identifier_error
from node.interface import (
    TEAM_LENGTH_MAX,
    Conflict,
    Consistency,
    FieldError,
    Invalid,
    NotFound,
    PreconditionFailed,
    Read,
    TeamPage,
    TeamRequest,
    TeamView,
)
from node.policy.validation import field_errors, notify_errors
from node.service.core.cursors import TEAMS
from node.service.core.pages import page_of
from node.service.core.proposer import expect_ok, seen_afterwards
from node.service.core.reads import Reads
from node.service.jobs import Writes
from statemachine.model.fields import limit_errors
from statemachine.model.limits import TEAMS_MAX
from statemachine.model.records import Team
from statemachine.protocol.commands import DeleteTeam, PutTeam
from statemachine.queries.read_view import ReadView


class Teams:
    """Reads and changes of teams."""

    def __init__(self, *, reads: Reads, writes: Writes, clock: Clock) -> None:
        self._reads = reads
        self._writes = writes
        self._clock = clock

    async def team(self, team: str, *, consistency: Consistency = "linearizable") -> tuple[TeamView, Read]:
        index = await self._reads.stand_at(consistency)
        with self._reads.open_at(index) as (snapshot, read):
            view = _view(snapshot, team)
        if not (view.team.version or view.jobs or view.held):
            raise NotFound(f"There is no team {team}.")
        return view, read

    async def teams(self, *, limit: int, cursor: str | None, consistency: Consistency) -> TeamPage:
        return await page_of(
            self._reads,
            TEAMS,
            lambda snapshot, after: (_view(snapshot, name) for name in snapshot.team_names(after)),
            lambda view: view.team.team,
            limit=limit,
            cursor=cursor,
            consistency=consistency,
        )

    async def put(self, team: str, draft: TeamRequest, *, expected_version: int | None) -> TeamView:
        draft = await self._with_kept_secret(team, draft)
        errors = faults_of(team, draft, allow_link_local=self._writes.allow_link_local)
        if errors:
            raise Invalid(errors=errors)
        record = Team(team=team, **msgspec.structs.asdict(draft))
        command = PutTeam(now_ms=self._clock.wall_ms(), team=record, expected_version=expected_version)
        reply = await self._writes.propose(command)
        if reply.code == "version_conflict":
            raise PreconditionFailed
        if reply.code == "teams_limit":
            raise Conflict(f"There are {TEAMS_MAX} teams with settings already; delete some first.")
        expect_ok(reply)
        return (await seen_afterwards("The team was set", self.team(team)))[0]

    async def _with_kept_secret(self, team: str, draft: TeamRequest) -> TeamRequest:
        """Settings are written whole: the mask that a read shows in the place of a secret means the one that is
        there."""
        if draft.notify is None or draft.notify.signing_secret != SECRET_MASK:
            return draft
        index = await self._reads.stand_at()
        with self._reads.open_at(index) as (snapshot, _):
            notify = _view(snapshot, team).team.notify
        if notify is None or notify.signing_secret is None:
            return draft
        kept = msgspec.structs.replace(draft.notify, signing_secret=notify.signing_secret)
        return msgspec.structs.replace(draft, notify=kept)

    async def delete(self, team: str, *, expected_version: int | None) -> None:
        command = DeleteTeam(now_ms=self._clock.wall_ms(), team=team, expected_version=expected_version)
        reply = await self._writes.propose(command)
        if reply.code == "unknown_team":
            raise NotFound(f"Team {team} has no settings.")
        if reply.code == "version_conflict":
            raise PreconditionFailed
        expect_ok(reply)


def faults_of(team: str, draft: TeamRequest, *, allow_link_local: bool) -> list[FieldError]:
    """What is wrong with a team's name and settings."""
    name_error = identifier_error(team, TEAM_LENGTH_MAX)
    errors = [] if name_error is None else [("team", name_error)]
    errors += notify_errors(draft.notify, allow_link_local=allow_link_local)
    if draft.target_types and len(set(draft.target_types)) != len(draft.target_types):
        errors.append(("target_types", "contains a duplicate; list each type once"))
    return field_errors(errors, limit_errors(draft))


def _view(snapshot: ReadView, team: str) -> TeamView:
    record, use = snapshot.team(team), snapshot.team_use(team)
    return TeamView(team=record or Team(team=team, version=0), jobs=use.jobs, held=use.held)
