"""A scheduler that shows and does no more than the caller's team allows.

It stands between the routes and the node's scheduler, so no handler can forget it; and it names every call, so that one
that is new does not pass by it. Whoever speaks for one team finds nothing of another: what is named by id is answered
as if it did not exist, lists are of the team alone, and what is no team's (settings of teams, calendars, the cluster)
is read at most."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import replace

from httpapi.middleware.scoped_backfills import ScopedBackfills
from httpapi.middleware.scoped_jobs import ScopedJobs
from httpapi.middleware.scoped_runs import ScopedRuns
from httpapi.middleware.scoped_secrets import ScopedSecrets
from httpapi.wire.problem import Forbidden
from node.interface import (
    ANY_CHANGE,
    LIST_LIMIT_DEFAULT,
    AuditFilter,
    AuditPage,
    Calendar,
    CalendarDraft,
    CalendarPage,
    Caller,
    ClusterView,
    Consistency,
    NodeView,
    NotFound,
    Read,
    TeamDraft,
    TeamPage,
    TeamView,
    TokenCreated,
    TokenDraft,
    TokenPage,
)


class ScopedScheduler(ScopedJobs, ScopedRuns, ScopedBackfills, ScopedSecrets):
    """Implements node.interface.Scheduler over another one."""

    # --- teams

    async def team(self, team: str, *, consistency: Consistency = "linearizable") -> tuple[TeamView, Read]:
        if self.own_team not in (None, team):
            raise NotFound(f"There is no team {team}.")
        return await self.inner.team(team, consistency=consistency)

    async def teams(
        self,
        *,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> TeamPage:
        own = self.own_team
        if own is None:
            return await self.inner.teams(limit=limit, cursor=cursor, consistency=consistency)
        try:
            view, read = await self.inner.team(own, consistency=consistency)
        except NotFound:  # it has neither settings nor jobs yet
            return TeamPage(
                items=[], next_cursor=None, read=(await self.inner.teams(limit=1, consistency=consistency)).read
            )
        return TeamPage(items=[view], next_cursor=None, read=read)

    async def put_team(self, team: str, draft: TeamDraft, *, expected_version: int | None = None) -> TeamView:
        self._check_all_teams("Changing team settings")
        return await self.inner.put_team(team, draft, expected_version=expected_version)

    async def delete_team(self, team: str, *, expected_version: int | None = None) -> None:
        self._check_all_teams("Changing team settings")
        await self.inner.delete_team(team, expected_version=expected_version)

    # --- calendars: every team may name them, so none may change them

    async def calendar(self, name: str, *, consistency: Consistency = "linearizable") -> tuple[Calendar, Read]:
        return await self.inner.calendar(name, consistency=consistency)

    async def calendars(
        self,
        *,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> CalendarPage:
        return await self.inner.calendars(limit=limit, cursor=cursor, consistency=consistency)

    async def put_calendar(self, name: str, draft: CalendarDraft, *, expected_version: int | None = None) -> Calendar:
        self._check_all_teams("Changing calendars")
        return await self.inner.put_calendar(name, draft, expected_version=expected_version)

    async def delete_calendar(self, name: str, *, expected_version: int | None = None) -> None:
        self._check_all_teams("Changing calendars")
        await self.inner.delete_calendar(name, expected_version=expected_version)

    # --- who may call

    async def create_token(self, draft: TokenDraft) -> TokenCreated:
        self.check_team(draft.team)
        return await self.inner.create_token(draft)

    async def tokens(
        self,
        *,
        team: str | None = None,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> TokenPage:
        team = self.narrowed(team)
        return await self.inner.tokens(team=team, limit=limit, cursor=cursor, consistency=consistency)

    async def revoke_token(self, token_id: str, *, team: str | None = None) -> None:
        await self.inner.revoke_token(token_id, team=self.narrowed(team))

    async def audit(
        self,
        *,
        where: AuditFilter = ANY_CHANGE,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> AuditPage:
        where = replace(where, team=self.narrowed(where.team))
        return await self.inner.audit(where=where, limit=limit, cursor=cursor, consistency=consistency)

    async def requires_tokens(self) -> bool:
        return await self.inner.requires_tokens()

    async def caller_of(self, text: str) -> Caller:
        return await self.inner.caller_of(text)

    def fence_of(self, run_id: str, text: str) -> int | None:
        return self.inner.fence_of(run_id, text)

    # --- the cluster

    async def cluster(self, *, consistency: Consistency = "linearizable") -> ClusterView:
        return await self.inner.cluster(consistency=consistency)

    async def transfer_leadership(self, *, to: str | None = None) -> str:
        self._check_all_teams("Managing the cluster")
        return await self.inner.transfer_leadership(to=to)

    async def add_member(self, node: str, *, raft: str) -> Sequence[str]:
        self._check_all_teams("Managing the cluster")
        return await self.inner.add_member(node, raft=raft)

    async def remove_member(self, node: str) -> Sequence[str]:
        self._check_all_teams("Managing the cluster")
        return await self.inner.remove_member(node)

    async def drain(self, *, undo: bool = False) -> NodeView:
        self._check_all_teams("Managing the cluster")
        return await self.inner.drain(undo=undo)

    def backup(self) -> AsyncGenerator[bytes]:
        self._check_all_teams("Taking a backup")
        return self.inner.backup()

    def ready(self) -> str | None:
        return self.inner.ready()

    def metrics_text(self) -> tuple[bytes, str]:
        self._check_all_teams("Reading metrics")
        return self.inner.metrics_text()

    def node_addresses(self) -> Mapping[str, str]:
        return self.inner.node_addresses()

    def _check_all_teams(self, action: str) -> None:
        if self.own_team is not None:
            raise Forbidden(f"{action} requires a token that is not limited to a team.")
