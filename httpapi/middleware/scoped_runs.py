"""The part of the scoped scheduler that knows runs, what becomes of them, and their logs."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence

from httpapi.middleware.team_scope import TeamScope, no_job, no_run
from node.interface import (
    LIST_LIMIT_DEFAULT,
    Completion,
    Consistency,
    EventGap,
    EventPlace,
    Heartbeat,
    LogPiece,
    NotFound,
    Read,
    Redriven,
    Run,
    RunCancelled,
    RunEvent,
    RunLog,
    RunPage,
    RunState,
)


class ScopedRuns(TeamScope):
    """Each does what its namesake of the scheduler does, for one team."""

    async def runs_of_job(
        self,
        job_id: str,
        *,
        states: Sequence[RunState] = (),
        from_ms: int | None = None,
        to_ms: int | None = None,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> RunPage:
        await self._check_history(job_id, consistency)
        return await self.inner.runs_of_job(
            job_id, states=states, from_ms=from_ms, to_ms=to_ms, limit=limit, cursor=cursor, consistency=consistency
        )

    async def _check_history(self, job_id: str, consistency: Consistency) -> None:
        """Of a deleted job nothing but its runs says whose it was."""
        own = self.own_team
        if own is None:
            return
        try:
            team = (await self.inner.job(job_id, consistency=consistency))[0].job.team
        except NotFound:
            last = (await self.inner.runs_of_job(job_id, limit=1, consistency=consistency)).items
            team = last[0].team if last else ""
        if team != own:
            raise no_job(job_id)

    async def run(self, run_id: str, *, consistency: Consistency = "linearizable") -> tuple[Run, Read]:
        run, read = await self.inner.run(run_id, consistency=consistency)
        if self.own_team not in (None, run.team):
            raise no_run(run_id)
        return run, read

    async def cancel_run(self, run_id: str, *, reason: str | None = None) -> RunCancelled:
        await self.check_run(run_id)
        return await self.inner.cancel_run(run_id, reason=reason)

    async def dead_runs(
        self,
        *,
        team: str | None = None,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> RunPage:
        team = self.narrowed(team)
        return await self.inner.dead_runs(team=team, limit=limit, cursor=cursor, consistency=consistency)

    async def redrive_run(self, run_id: str) -> Run:
        await self.check_run(run_id)
        return await self.inner.redrive_run(run_id)

    async def redrive_dead(
        self, *, team: str | None = None, job_id: str | None = None, cursor: str | None = None
    ) -> Redriven:
        if job_id is not None:
            await self._check_history(job_id, "linearizable")
        if job_id is None or team is not None:
            team = self.narrowed(team)
        return await self.inner.redrive_dead(team=team, job_id=job_id, cursor=cursor)

    async def run_log(self, run_id: str, *, attempt: int | None = None, archived: bool = False) -> RunLog:
        await self.check_run(run_id)
        return await self.inner.run_log(run_id, attempt=attempt, archived=archived)

    async def follow_log(
        self, run_id: str, *, attempt: int, offset: int = 0, archived: bool = False
    ) -> AsyncIterator[LogPiece]:
        await self.check_run(run_id)
        async for piece in self.inner.follow_log(run_id, attempt=attempt, offset=offset, archived=archived):
            yield piece

    async def run_events(self, *, after: EventPlace | None = None) -> AsyncIterator[RunEvent | EventGap]:
        own = self.own_team
        async for event in self.inner.run_events(after=after):
            if own is None or isinstance(event, EventGap) or event.change.team == own:
                yield event

    async def complete_run(self, run_id: str, *, token: int, completion: Completion) -> Run:
        await self.check_run(run_id)
        return await self.inner.complete_run(run_id, token=token, completion=completion)

    async def heartbeat_run(self, run_id: str, *, token: int, progress: str | None = None) -> Heartbeat:
        await self.check_run(run_id)
        return await self.inner.heartbeat_run(run_id, token=token, progress=progress)
