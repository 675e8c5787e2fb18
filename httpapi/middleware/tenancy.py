"""A scheduler that shows and does no more than the caller's team allows.

It stands between the routes and the node's scheduler, so no handler can forget it; and it names every call, so that one
that is new does not pass by it. Whoever speaks for one team finds nothing of another: what is named by id is answered
as if it did not exist, lists are of the team alone, and what is no team's (settings of teams, calendars, the cluster)
is read at most."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

import msgspec

from httpapi.wire.problem import Forbidden
from node.interface import (
    ANY_CHANGE,
    ANY_JOB,
    CALLER,
    LIST_LIMIT_DEFAULT,
    AuditFilter,
    AuditPage,
    BackfillPage,
    BackfillPlan,
    BackfillView,
    Calendar,
    CalendarPage,
    CalendarRequest,
    Caller,
    ClusterView,
    Completion,
    Consistency,
    EventGap,
    EventPlace,
    Heartbeat,
    JobChanged,
    JobCreated,
    JobFilter,
    JobPage,
    JobRequest,
    JobSort,
    JobView,
    LogPiece,
    NodeView,
    NotFound,
    OverlapPolicy,
    Preview,
    Read,
    Redriven,
    ResumeFrom,
    Run,
    RunCancelled,
    RunEvent,
    RunLog,
    RunPage,
    RunState,
    Scheduler,
    SecretPage,
    SecretRequest,
    SecretView,
    TeamPage,
    TeamRequest,
    TeamView,
    TokenCreated,
    TokenPage,
    TokenRequest,
    UpcomingPage,
)


class TeamScope:
    """Over `inner`, for whoever is the caller then."""

    def __init__(self, inner: Scheduler) -> None:
        self.inner = inner

    @property
    def own_team(self) -> str | None:
        """None: the caller speaks for all teams."""
        caller = CALLER.get()
        return None if caller is None else caller.team

    def check_team(self, team: str | None) -> None:
        """Raises Forbidden for what is to belong to another team, or to none."""
        own = self.own_team
        if own is not None and team != own:
            raise Forbidden(
                f"The token is for team {own}, not {team or 'all teams'}. Set team to {own} (--team {own})."
            )

    def narrowed(self, team: str | None) -> str | None:
        """The team that a list is of. Raises Forbidden for another one's."""
        own = self.own_team
        if team is not None:
            self.check_team(team)
        return team if own is None else own

    async def check_job(self, job_id: str) -> None:
        """Raises NotFound for a live job of another team, as for one that is not there."""
        own = self.own_team
        if own is not None and (await self.inner.job(job_id))[0].job.team != own:
            raise no_job(job_id)

    async def check_run(self, run_id: str) -> None:
        """The same for a run. A run's team never changes, so this node's own copy will do if it has the run: logs are
        read without a quorum, too."""
        own = self.own_team
        if own is None:
            return
        try:
            run, _ = await self.inner.run(run_id, consistency="local")
        except NotFound:
            run, _ = await self.inner.run(run_id)
        if run.team != own:
            raise no_run(run_id)


def no_job(job_id: str) -> NotFound:
    return NotFound(f"There is no job {job_id}.")


def no_run(run_id: str) -> NotFound:
    return NotFound(f"There is no run {run_id}.")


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


class ScopedJobs(TeamScope):
    """Each does what its namesake of the scheduler does, for one team."""

    async def create_job(self, draft: JobRequest, *, idempotency_key: str | None = None) -> JobCreated:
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

    async def update_job(self, job_id: str, draft: JobRequest, *, expected_version: int | None = None) -> JobChanged:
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


class ScopedSecrets(TeamScope):
    """Each does what its namesake of the scheduler does, for one team: of a team's token, its own is meant."""

    async def put_secret(self, name: str, draft: SecretRequest, *, expected_version: int | None = None) -> SecretView:
        draft = msgspec.structs.replace(draft, team=self.narrowed(draft.team))
        return await self.inner.put_secret(name, draft, expected_version=expected_version)

    async def secret(
        self, name: str, *, team: str | None = None, consistency: Consistency = "linearizable"
    ) -> tuple[SecretView, Read]:
        return await self.inner.secret(name, team=self.narrowed(team), consistency=consistency)

    async def secrets(
        self,
        *,
        team: str | None = None,
        limit: int = LIST_LIMIT_DEFAULT,
        cursor: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> SecretPage:
        team = self.narrowed(team)
        return await self.inner.secrets(team=team, limit=limit, cursor=cursor, consistency=consistency)

    async def delete_secret(self, name: str, *, team: str | None = None, expected_version: int | None = None) -> None:
        await self.inner.delete_secret(name, team=self.narrowed(team), expected_version=expected_version)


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

    async def put_team(self, team: str, draft: TeamRequest, *, expected_version: int | None = None) -> TeamView:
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

    async def put_calendar(self, name: str, draft: CalendarRequest, *, expected_version: int | None = None) -> Calendar:
        self._check_all_teams("Changing calendars")
        return await self.inner.put_calendar(name, draft, expected_version=expected_version)

    async def delete_calendar(self, name: str, *, expected_version: int | None = None) -> None:
        self._check_all_teams("Changing calendars")
        await self.inner.delete_calendar(name, expected_version=expected_version)

    # --- who may call

    async def create_token(self, draft: TokenRequest) -> TokenCreated:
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
