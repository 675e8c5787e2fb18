"""The parts of the scheduler that need nothing of the rest: backfills, calendars, teams, tokens, secrets, members.
Each by its class."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from node.interface import (
    ANY_CHANGE,
    LIST_LIMIT_DEFAULT,
    AuditFilter,
    AuditPage,
    BackfillPage,
    BackfillPlan,
    BackfillView,
    Calendar,
    CalendarDraft,
    CalendarPage,
    Caller,
    Consistency,
    OverlapPolicy,
    Read,
    SecretDraft,
    SecretPage,
    SecretView,
    TeamDraft,
    TeamPage,
    TeamView,
    TokenCreated,
    TokenDraft,
    TokenPage,
)
from node.service.backfills import Backfills
from node.service.calendars import Calendars
from node.service.cluster import Membership
from node.service.secrets import TeamSecrets
from node.service.teams import Teams
from node.service.tokens import Tokens


class ServiceParts:
    """A part of Service, which sets these up."""

    _backfills: Backfills
    _calendars: Calendars
    _teams: Teams
    _tokens: Tokens
    _secrets: TeamSecrets
    _membership: Membership

    async def plan_backfill(self, job_id: str, *, from_ms: int, to_ms: int) -> BackfillPlan:
        return await self._backfills.plan(job_id, from_ms=from_ms, to_ms=to_ms)

    async def start_backfill(
        self,
        job_id: str,
        *,
        from_ms: int,
        to_ms: int,
        args: Any = None,
        overlap_policy: OverlapPolicy | None = None,
        idempotency_key: str | None = None,
    ) -> BackfillView:
        return await self._backfills.start(
            job_id,
            from_ms=from_ms,
            to_ms=to_ms,
            args=args,
            overlap_policy=overlap_policy,
            idempotency_key=idempotency_key,
        )

    async def backfills(
        self,
        job_id: str,
        *,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> BackfillPage:
        return await self._backfills.of_job(job_id, limit=limit, cursor=cursor, consistency=consistency)

    async def cancel_backfill(self, backfill_id: str, *, reason: str | None = None) -> BackfillView:
        return await self._backfills.cancel(backfill_id, reason=reason)

    async def calendar(self, name: str, *, consistency: Consistency = "linearizable") -> tuple[Calendar, Read]:
        return await self._calendars.calendar(name, consistency=consistency)

    async def calendars(
        self,
        *,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> CalendarPage:
        return await self._calendars.calendars(limit=limit, cursor=cursor, consistency=consistency)

    async def put_calendar(self, name: str, draft: CalendarDraft, *, expected_version: int | None = None) -> Calendar:
        return await self._calendars.put(name, draft, expected_version=expected_version)

    async def delete_calendar(self, name: str, *, expected_version: int | None = None) -> None:
        await self._calendars.delete(name, expected_version=expected_version)

    async def team(self, team: str, *, consistency: Consistency = "linearizable") -> tuple[TeamView, Read]:
        return await self._teams.team(team, consistency=consistency)

    async def teams(
        self,
        *,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> TeamPage:
        return await self._teams.teams(limit=limit, cursor=cursor, consistency=consistency)

    async def put_team(self, team: str, draft: TeamDraft, *, expected_version: int | None = None) -> TeamView:
        return await self._teams.put(team, draft, expected_version=expected_version)

    async def delete_team(self, team: str, *, expected_version: int | None = None) -> None:
        await self._teams.delete(team, expected_version=expected_version)

    async def create_token(self, draft: TokenDraft) -> TokenCreated:
        return await self._tokens.create(draft)

    async def tokens(
        self,
        *,
        team: str | None = None,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> TokenPage:
        return await self._tokens.page(team=team, limit=limit, cursor=cursor, consistency=consistency)

    async def revoke_token(self, token_id: str, *, team: str | None = None) -> None:
        await self._tokens.revoke(token_id, team=team)

    async def caller_of(self, text: str) -> Caller:
        return await self._tokens.caller_of(text)

    def fence_of(self, run_id: str, text: str) -> int | None:
        return self._tokens.fence_of(run_id, text)

    async def backfill(self, backfill_id: str) -> BackfillView:
        return await self._backfills.one(backfill_id)

    async def audit(
        self,
        *,
        where: AuditFilter = ANY_CHANGE,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> AuditPage:
        return await self._tokens.audit(where, limit=limit, cursor=cursor, consistency=consistency)

    async def put_secret(self, name: str, draft: SecretDraft, *, expected_version: int | None = None) -> SecretView:
        return await self._secrets.put(name, draft, expected_version=expected_version)

    async def secret(
        self, name: str, *, team: str | None = None, consistency: Consistency = "linearizable"
    ) -> tuple[SecretView, Read]:
        return await self._secrets.one(name, team=team, consistency=consistency)

    async def secrets(
        self,
        *,
        team: str | None = None,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> SecretPage:
        return await self._secrets.page(team=team, limit=limit, cursor=cursor, consistency=consistency)

    async def delete_secret(self, name: str, *, team: str | None = None, expected_version: int | None = None) -> None:
        await self._secrets.delete(name, team=team, expected_version=expected_version)

    async def add_member(self, node: str, *, raft: str) -> Sequence[str]:
        return await self._membership.add(node, raft=raft)

    async def remove_member(self, node: str) -> Sequence[str]:
        return await self._membership.remove(node)
