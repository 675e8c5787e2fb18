"""Conversion of records to JSON response bodies."""

from collections.abc import Iterable, Sequence
from functools import cache
from typing import Any

import msgspec

from httpapi.formats import responses
from httpapi.formats.job_definition import job_definition, source_changes, version_changes, with_secrets_masked
from httpapi.formats.job_warnings import job_warnings
from node.base.clock import rfc3339, rfc3339_or_none
from node.interface.access import Caller
from node.interface.cluster import ClusterView
from node.interface.dead_runs import DeadGroups
from node.interface.edits import Step
from node.interface.explanations import Explanation, Verdict
from node.interface.jobs import (
    JobChanged,
    JobCreated,
    JobDeleted,
    JobValidated,
    JobView,
    Preview,
    Upcoming,
    job_state,
    seed_in_use,
)
from node.interface.runs import Heartbeat, RunCancelled
from node.policy.resources import days_of
from node.service.backfills import BackfillPlan, BackfillView
from node.service.cluster.pause import ResumePreview
from node.service.teams import TeamView
from statemachine.access.audit_actions import action_in, verb_in
from statemachine.access.audit_actor import actor_of
from statemachine.dead.causes import cause_of
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import (
    ROLES,
    Attempt,
    AuditEntry,
    Calendar,
    ClusterPause,
    Job,
    JobStats,
    Run,
    RunKind,
    RunState,
    Token,
)
from statemachine.model.timekeeping import ClockJump
from statemachine.model.workers import WorkerSession
from statemachine.store.keys import parent_id_of

Json = dict[str, Any]
EFFECTS = ("dropped_runs", "already_started")
"""The response fields that appear only if a change affected due work."""


def _fill(kind: type[msgspec.Struct], source: object, /, **given: Any) -> Json:
    """Return the fields of a response type, taken from `given` or else from the attributes of `source`.

    A time field `x_at` comes from the attribute `x_ms`, and `at` from `at_ms`. Optional (UNSET) fields are left out.
    """
    return {
        key: given[key] if key in given else rfc3339_or_none(getattr(source, ms)) if ms else getattr(source, key)
        for key, ms in _fields(kind)
    }


@cache
def _fields(kind: type[msgspec.Struct]) -> list[tuple[str, str | None]]:
    """Return the JSON name of each field that is always present, with its `_ms` attribute if it is a time."""
    return [
        (field.encode_name, _ms_attribute(field.name))
        for field in msgspec.structs.fields(kind)
        if field.default is not msgspec.UNSET
    ]


def _ms_attribute(name: str) -> str | None:
    if name == "at":
        return "at_ms"
    return f"{name.removesuffix('_at')}_ms" if name.endswith("_at") else None


def job_created(created: JobCreated) -> Json:
    return {"job_id": created.job_id, "next_run_at": rfc3339_or_none(created.next_run_ms), "version": created.version}


def job(view: JobView) -> Json:
    record, error = view.job, view.last_error
    return {
        "job_id": record.job_id,
        **job_definition(record),
        "state": job_state(record),
        "health": view.health,
        "last_error": error and _fill(responses.JobErrorResponse, error, missed=view.missed),
        "paused_at": rfc3339_or_none(record.paused_ms),
        "paused_until": rfc3339_or_none(record.paused_until_ms),
        "pause_reason": record.pause_reason,
        "paused_by": record.paused_by,
        "effective_misfire_grace_s": record.misfire_grace_s,
        "quarantined_at": None if record.quarantine is None else rfc3339(record.quarantine.since_ms),
        "quarantine_reason": None if record.quarantine is None else record.quarantine.reason,
        "runs_used": view.runs_used,
        "finished": view.finished,
        "previous_success_due_at": rfc3339_or_none(view.previous_success_ms),
        "hash_seed": seed_in_use(record),
        "version": record.version,
        "next_tick_at": rfc3339_or_none(view.next_tick_ms),
        "next_run_at": rfc3339_or_none(view.next_run_ms),
        "created_at": rfc3339(record.created_ms),
        "updated_at": rfc3339(record.updated_ms),
        "updated_by": record.updated_by,
        "stats": _stats(view.stats),
        "notification_failures": [
            _fill(responses.NotificationFailureResponse, failure) for failure in view.notification_failures
        ],
    }


def job_summary(record: Job) -> Json:
    until = rfc3339_or_none(record.paused_until_ms)
    return _fill(responses.JobSummaryResponse, record, state=job_state(record), paused_until=until)


def deleted_job(record: Job) -> Json:
    return _fill(responses.DeletedJobResponse, record)


def job_version(step: Step) -> Json:
    return _fill(
        responses.JobVersionResponse,
        step.job,
        change=step.kind,
        paused_until=rfc3339_or_none(step.job.paused_until_ms),
        changes=[]
        if step.before is None
        else version_changes(step.before, step.job) or source_changes(step.before, step.job),
        definition=job_definition(step.job),
    )


def job_validated(found: JobValidated) -> Json:
    return _fill(responses.JobValidatedResponse, found)


def explanation(found: Explanation) -> Json:
    findings = [_fill(responses.FindingResponse, finding) for finding in found.findings]
    return _fill(responses.ExplanationResponse, found, findings=findings)


def verdict(found: Verdict) -> Json:
    findings = [_fill(responses.FindingResponse, finding) for finding in found.findings]
    return _fill(responses.VerdictResponse, found, severity=found.severity, findings=findings)


def _stats(stats: JobStats) -> Json:
    return _fill(
        responses.JobStatsResponse,
        stats,
        runs=_fill(responses.RunCounts, stats),
        attempts_retried=stats.retried,
        last_run=_ended_run(stats.last_run_id, stats.last_ms),
        last_success=_ended_run(stats.last_success_run_id, stats.last_success_ms),
        last_failure=_ended_run(stats.last_failure_run_id, stats.last_failure_ms),
    )


def _ended_run(run_id: str | None, at_ms: int | None) -> Json | None:
    return None if run_id is None or at_ms is None else {"run_id": run_id, "at": rfc3339(at_ms)}


def run(record: Run, job_name: str | None) -> Json:
    versions = {record.attempt: record.job_version} | {
        one.attempt: one.job_version for one in record.earlier_claims or ()
    }
    body = _fill(
        responses.RunResponse,
        record,
        job_name=job_name,
        fence_token=record.token,
        attempts=[_attempt(attempt, versions.get(attempt.attempt)) for attempt in record.attempts],
        log_url=f"/v1/runs/{record.run_id}/log",
    )
    if record.log_bytes is not None:
        body["log_bytes"] = record.log_bytes
    if record.retry_at_ms is not None:
        body["retry_at"] = rfc3339(record.retry_at_ms)
    for name in ("waits_for", "parked", "catch_up", "overlap_policy", "stop"):
        if (value := getattr(record, name)) not in (None, False):
            body[name] = value
    if record.lease is not None:
        body |= {"lease_until": rfc3339(record.lease.until_ms), "progress": record.lease.progress}
    if record.until_ms is not None:
        body |= {"until_at": rfc3339(record.until_ms), "count": record.count}
    if record.fan_out is not None:
        body["nodes"] = _fill(responses.NodeRunCounts, record.fan_out, total=record.fan_out.total)
    if record.state is RunState.DEAD:
        body["cause"] = cause_of(record)
    if record.kind is RunKind.NODE:
        body["parent_run_id"] = parent_id_of(record.run_id)
    if record.pull is not None:
        body["worker"] = record.pull.worker
        if record.pull.result is not None:
            body["result"] = msgspec.Raw(record.pull.result)
    return body


def _attempt(record: Attempt, version: int | None) -> Json:
    optional = {"detail": record.detail, "job_version": version}
    return _fill(responses.AttemptResponse, record) | {name: one for name, one in optional.items() if one is not None}


def effects(result: JobChanged | JobCreated | JobDeleted) -> Json:
    """Return what a change has done to the job's runs."""
    return {"effective": result.effective} | {name: one for name in EFFECTS if (one := getattr(result, name, None))}


def warnings(job: Job | JobRequest, result: JobCreated | JobChanged) -> Json:
    """Return the warnings about a job that was saved, if there are any."""
    schedule = job.schedule if isinstance(job, JobRequest) else job.expressions
    found = [*job_warnings(job.args, schedule), *result.warnings]
    return {"warnings": found} if found else {}


def run_cancelled(cancelled: RunCancelled, job_name: str | None) -> Json:
    stopping = (
        f"The cancellation is accepted. The run ends when node {cancelled.run.node} has stopped its attempt, which can "
        "take the job's kill_grace_s, or its lease_s if the node is down."
    )
    if cancelled.run.fan_out is not None:
        stopping = "The cancellation is accepted. The run ends when all nodes have stopped their attempts."
    elif (lease := cancelled.run.lease) is not None:
        stopping = (
            "The cancellation is accepted. The target may still be working, so the run keeps its lock until "
            f"{rfc3339(lease.until_ms)}, or until its attempt is completed (`horae run complete`)."
        )
    detail = "The run is cancelled." if cancelled.effective else stopping
    return run(cancelled.run, job_name) | {"effective": cancelled.effective, "detail": detail}


def dead_run_groups(groups: DeadGroups) -> Json:
    items = [
        _fill(
            responses.DeadRunGroupResponse,
            group,
            job_id=group.latest.job_id,
            job_name=groups.job_names.get(group.latest.job_id),
            job_deleted=group.jobs == 1 and group.latest.job_id in groups.deleted_job_ids,
            count=group.runs,
            first_at=rfc3339(group.first_stamp // 1000),
            last_at=rfc3339(group.latest.last_stamp // 1000),
            sample_run_id=group.latest.run_id,
            sample_error=group.latest.error,
        )
        for group in groups.page.items
    ]
    page = {"items": items, "next_cursor": groups.page.next_cursor, "total_runs": groups.total}
    return _fill(responses.DeadRunGroupPageResponse, groups, **page)


def heartbeat(run_id: str, beat: Heartbeat) -> Json:
    return {"run_id": run_id, "lease_until": rfc3339_or_none(beat.until_ms)}


def backfill_plan(plan: BackfillPlan) -> Json:
    return _fill(responses.BackfillPlanResponse, plan)


def backfill(view: BackfillView) -> Json:
    return _fill(responses.BackfillResponse, view.backfill, outstanding=view.outstanding)


def calendar(record: Calendar) -> Json:
    return _fill(responses.CalendarResponse, record, days=days_of(record))


def calendar_saved(record: Calendar, found: Sequence[str]) -> Json:
    return calendar(record) | ({"warnings": list(found)} if found else {})


def team(view: TeamView) -> Json:
    record = view.team
    return {"team": record.team} | _fill(  # the name comes first
        responses.TeamResponse,
        record,
        notify=with_secrets_masked(record.notify),
        jobs=view.jobs,
        claims=view.held,
        updated_at=rfc3339(record.updated_ms) if record.version else None,
    )


def cluster(view: ClusterView) -> Json:
    return _fill(
        responses.ClusterResponse,
        view,
        database=_fill(responses.DatabaseResponse, view.database),
        archive=_fill(responses.ArchiveResponse, view.archive),
        backups=_fill(responses.BackupsResponse, view.backups, interval_s=view.backup_interval_s),
        alarms=[_fill(responses.AlarmResponse, alarm) for alarm in view.alarms],
        pause=_pause(view.pause),
        workers=_fill(responses.WorkerTotalsResponse, view.workers),
        nodes=msgspec.to_builtins(view.nodes),
        clock_jump=view.clock_jump and clock_jump(view.clock_jump),
        unreachable=msgspec.to_builtins(view.unreachable),
    )


def clock_jump(jump: ClockJump) -> Json:
    return _fill(responses.ClockJumpResponse, jump, offset_s=jump.offset_ms / 1000)


def _pause(pause: ClusterPause | None) -> Json | None:
    return None if pause is None else _fill(responses.ClusterPauseResponse, pause)


def resume_preview(view: ResumePreview) -> Json:
    return _fill(responses.ResumePreviewResponse, view, pause=_pause(view.pause))


def worker(session: WorkerSession) -> Json:
    running = session.running if session.live else 0
    return _fill(responses.WorkerResponse, session, state=_worker_state(session), running=running)


def _worker_state(session: WorkerSession) -> responses.WorkerState:
    if not session.live:
        return "stopped"
    if session.suspect:
        return "unresponsive"
    if session.draining:
        return "draining"
    return "available" if session.is_available else "clock_skewed"


def upcoming(item: Upcoming) -> Json:
    of_run = {name: item.run and getattr(item.run, name) for name in ("run_id", "state", "attempt")}
    return _fill(responses.UpcomingResponse, item, **of_run)


def preview(view: Preview, *, schedule: Iterable[str], tz: str) -> Json:
    return _fill(
        responses.PreviewResponse,
        view,
        schedule=list(schedule),
        tz=tz,
        ticks=[rfc3339(tick_ms) for tick_ms in view.ticks_ms],
        jitter_s=view.jitter_ms / 1000,
        excluded=[rfc3339(tick_ms) for tick_ms in view.excluded_ms],
    )


def token(record: Token, owner: str | None) -> Json:
    return _fill(
        responses.TokenResponse,
        record,
        owner=owner,
        joins_left=record.joins_max - len(record.joined) if record.role == "join" else None,
        role=max(record.roles.values(), key=ROLES.index) if record.roles else record.role,
    )


def caller(record: Caller) -> Json:
    return _fill(responses.CallerResponse, record)


def audit_entry(record: AuditEntry, removed_after: int = 0) -> Json:
    return _fill(
        responses.AuditResponse,
        record,
        caller=record.caller_id,
        caller_name=record.caller,
        actor=actor_of(record.caller_id, record.caller, record.caller_team),
        action=action_in(record),
        verb=verb_in(record),
        outcome=record.code,
        removed_after=removed_after,
    )
