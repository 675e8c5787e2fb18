"""The part of the scoped scheduler that knows backfills."""

from __future__ import annotations

from typing import Any

from httpapi.middleware.team_scope import TeamScope
from node.interface import (
    LIST_LIMIT_DEFAULT,
    BackfillPage,
    BackfillPlan,
    BackfillView,
    Consistency,
    NotFound,
    OverlapPolicy,
)


class ScopedBackfills(TeamScope):
    """Each does what its namesake of the scheduler does, for one team."""

    async def plan_backfill(self, job_id: str, *, from_ms: int, to_ms: int) -> BackfillPlan:
        await self.check_job(job_id)
        return await self.inner.plan_backfill(job_id, from_ms=from_ms, to_ms=to_ms)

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
        await self.check_job(job_id)
        return await self.inner.start_backfill(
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
        await self.check_job(job_id)
        return await self.inner.backfills(job_id, limit=limit, cursor=cursor, consistency=consistency)

    async def backfill(self, backfill_id: str) -> BackfillView:
        view = await self.inner.backfill(backfill_id)
        if self.own_team not in (None, view.backfill.team):
            raise NotFound(f"There is no backfill {backfill_id}.")
        return view

    async def cancel_backfill(self, backfill_id: str, *, reason: str | None = None) -> BackfillView:
        if self.own_team is not None:
            await self.backfill(backfill_id)
        return await self.inner.cancel_backfill(backfill_id, reason=reason)
