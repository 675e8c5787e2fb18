"""The team service."""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Unpack

import msgspec

from node.interface.access import CALLER
from node.interface.errors import Conflict, Invalid, NotFound
from node.interface.paging import Consistency, Page, PageOptions, Read
from node.interface.placeholders import with_stored_credentials
from node.policy.resources import TeamRequest, misspelled_team, resembled_team, team_errors
from node.service.core.base import BaseService
from node.service.core.idempotency import is_next_version
from node.service.core.proposer import expect_ok, read_after_commit
from node.service.core.reads import Reads
from node.service.notifications import check_destinations
from statemachine.model.job_spec import DEFAULT_TEAM
from statemachine.model.limits import TEAMS_MAX
from statemachine.model.records import (
    Team,
)
from statemachine.protocol.commands import DeleteTeam, PutTeam
from statemachine.queries.read_view import ReadView

COMPARED_TEAMS_MAX = 1000
"""Teams with which the name of a new one is compared."""


@dataclass(frozen=True, kw_only=True, slots=True)
class TeamView:
    """A team's settings (version 0 for the defaults), its number of jobs, and its number of claimed runs."""

    team: Team
    jobs: int
    held: int


class Teams(BaseService):
    """Team settings and usage."""

    async def get(self, team: str, *, consistency: Consistency = "linearizable") -> tuple[TeamView, Read]:
        """Return a team. Raise NotFound if it has no settings, jobs or claims."""
        with await self._reads.open(consistency) as (view, read):
            found = _team_view(view, team)
        if not (found.team.version or found.jobs or found.held):
            raise NotFound.of("team", team)
        return found, read

    async def list(self, **page: Unpack[PageOptions]) -> Page[TeamView]:
        """List teams by name."""

        def items_after(view: ReadView, after: str | None) -> Iterator[TeamView]:
            return (_team_view(view, name) for name in view.team_names(after))

        return await self._reads.page("teams", items_after, lambda item: item.team.team, page)

    async def put(
        self, team: str, request: TeamRequest, *, expected_version: int | None = None, may_repeat: bool = False
    ) -> TeamView:
        """Replace a team's settings. See `is_next_version` for repeats."""
        stored = await self._stored(team) if request.notify is not None or may_repeat else None
        request = with_stored_credentials(request, stored)
        if errors := team_errors(team, request, allow_link_local=self._deps.allow_link_local):
            raise Invalid(errors=errors)
        check_destinations(self._deps, request.notify, None if stored is None else stored.notify)
        record = Team(team=team, **msgspec.structs.asdict(request))
        if may_repeat and stored is not None and self._is_next_version(stored, expected_version):
            repeated = msgspec.structs.replace(record, version=stored.version, updated_ms=stored.updated_ms)
            if repeated == stored:
                return (await self.get(team))[0]
        command = PutTeam(now_ms=self._clock.wall_ms(), team=record, expected_version=expected_version)
        reply = await self._proposer.propose(command)
        if reply.code == "teams_limit":
            raise Conflict(f"The limit of {TEAMS_MAX} teams with settings is reached. Delete one first.")
        expect_ok(reply)
        return (await read_after_commit("The team was saved", self.get(team)))[0]

    async def delete(self, team: str, *, expected_version: int | None = None) -> None:
        """Reset a team's settings to the defaults. Raise NotFound if it has no saved settings."""
        command = DeleteTeam(now_ms=self._clock.wall_ms(), team=team, expected_version=expected_version)
        reply = await self._proposer.propose(command)
        if reply.code == "unknown_team":
            raise NotFound(f"Team {team} has no saved settings to delete.")
        expect_ok(reply)

    def _is_next_version(self, stored: Team, expected_version: int | None) -> bool:
        with self._reads.open_at(0) as (view, _):
            return is_next_version(stored.version, expected_version, view.deleted_version("team", stored.team))

    async def _stored(self, team: str) -> Team | None:
        with await self._reads.open() as (view, _):
            record = view.team(team)
        return record and self._sealer.opened(record)


class TeamNames:
    """The check that a job, group, secret or token, each of which can be a team's first, misspells no team."""

    def __init__(self, reads: Reads) -> None:
        self._reads = reads
        self.accepted = {DEFAULT_TEAM}
        """Teams that this node has seen to exist. Their jobs need no check."""

    def error(self, view: ReadView, team: str) -> Invalid | None:
        """Return an error if a team does not exist and its name resembles that of one that does."""
        if view.team_use(team).jobs or view.team(team):
            if len(self.accepted) >= TEAMS_MAX:
                self.accepted.clear()
            self.accepted.add(team)
            return None
        caller = CALLER.get()
        if team == DEFAULT_TEAM or (caller is not None and caller.team is not None):
            return None  # An admin chose the caller's team, and the caller must not learn the names of others.
        similar = resembled_team(team, (DEFAULT_TEAM, *islice(view.team_names(), COMPARED_TEAMS_MAX)))
        if similar is None or any(view.secrets(team)) or any(view.groups(team)):
            return None
        return None if any(token.team == team for token in view.tokens()) else misspelled_team(team, similar)

    async def confirmed_error(self, team: str) -> Invalid | None:
        """Like `error`. Only a rejection waits for a current view, in case the team is new. Raise Unavailable."""
        with self._reads.open_at(0) as (view, _):
            if self.error(view, team) is None:
                return None
        with await self._reads.open() as (view, _):
            return self.error(view, team)

    async def check(self, team: str) -> None:
        """Raise the result of `confirmed_error`, if any."""
        if error := await self.confirmed_error(team):
            raise error


def _team_view(view: ReadView, team: str) -> TeamView:
    record, use = view.team(team), view.team_use(team)
    return TeamView(team=record or Team(team=team, version=0), jobs=use.jobs, held=use.held)
