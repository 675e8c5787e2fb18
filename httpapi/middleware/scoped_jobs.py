"""The part of the scoped scheduler that knows jobs and lists of them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from httpapi.middleware.team_scope import TeamScope, no_job
from node.interface import (
    ANY_JOB,
    LIST_LIMIT_DEFAULT,
    Consistency,
    JobChanged,
    JobCreated,
    JobDraft,
    JobFilter,
    JobPage,
    JobSort,
    JobView,
    OverlapPolicy,
    Preview,
    Read,
    ResumeFrom,
    Run,
    UpcomingPage,
)


class ScopedJobs(TeamScope):
    """Each does what its namesake of the scheduler does, for one team."""

    async def create_job(self, draft: JobDraft, *, idempotency_key: str | None = None) -> JobCreated:
        self.check_team(draft.team)
        return await self.inner.create_job(draft, idempotency_key=idempotency_key)

    async def job(self, job_id: str, *, consistency: Consistency = "linearizable") -> tuple[JobView, Read]:
        view, read = await self.inner.job(job_id, consistency=consistency)
        if self.own_team not in (None, view.job.team):
            raise no_job(job_id)
        return view, read

    async def jobs(
        self,
        *,
        where: JobFilter = ANY_JOB,
        sort: JobSort | None = None,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> JobPage:
        where = replace(where, team=self.narrowed(where.team))
        return await self.inner.jobs(where=where, sort=sort, limit=limit, cursor=cursor, consistency=consistency)

    async def upcoming(
        self,
        *,
        within_s: float,
        team: str | None = None,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> UpcomingPage:
        team = self.narrowed(team)
        return await self.inner.upcoming(
            within_s=within_s, team=team, limit=limit, cursor=cursor, consistency=consistency
        )

    async def update_job(self, job_id: str, draft: JobDraft, *, expected_version: int | None = None) -> JobChanged:
        await self.check_job(job_id)
        self.check_team(draft.team)
        return await self.inner.update_job(job_id, draft, expected_version=expected_version)

    async def delete_job(self, job_id: str, *, expected_version: int | None = None) -> bool:
        await self.check_job(job_id)
        return await self.inner.delete_job(job_id, expected_version=expected_version)

    async def pause_job(
        self,
        job_id: str,
        *,
        reason: str | None = None,
        expected_version: int | None = None,
        idempotency_key: str | None = None,
    ) -> JobChanged:
        await self.check_job(job_id)
        return await self.inner.pause_job(
            job_id, reason=reason, expected_version=expected_version, idempotency_key=idempotency_key
        )

    async def release_quarantine(self, job_id: str) -> JobView:
        await self.check_job(job_id)
        return await self.inner.release_quarantine(job_id)

    async def resume_job(
        self,
        job_id: str,
        *,
        since: ResumeFrom = "now",
        expected_version: int | None = None,
        idempotency_key: str | None = None,
    ) -> JobChanged:
        await self.check_job(job_id)
        return await self.inner.resume_job(
            job_id, since=since, expected_version=expected_version, idempotency_key=idempotency_key
        )

    async def run_now(
        self,
        job_id: str,
        *,
        args: Any = None,
        overlap_policy: OverlapPolicy | None = None,
        idempotency_key: str | None = None,
    ) -> Run:
        await self.check_job(job_id)
        return await self.inner.run_now(
            job_id, args=args, overlap_policy=overlap_policy, idempotency_key=idempotency_key
        )

    async def preview(
        self,
        *,
        schedule: Sequence[str],
        tz: str,
        from_ms: int | None = None,
        count: int = 10,
        job_id: str | None = None,
    ) -> Preview:
        if job_id is not None:
            await self.check_job(job_id)
        return await self.inner.preview(schedule=schedule, tz=tz, from_ms=from_ms, count=count, job_id=job_id)
