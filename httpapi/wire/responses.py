"""The shapes of successful answers, as types: `/openapi.json` describes them, and tests hold what render.py makes
against them. Times are RFC 3339 UTC with milliseconds; a field that is UNSET by default is there only when it says
something."""

from __future__ import annotations

from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET, UnsetType

from node.interface import (
    AttemptOutcome,
    DeliveryMode,
    JobState,
    MisfirePolicy,
    Notify,
    OverlapPolicy,
    Role,
    RunKind,
    RunState,
    Target,
)

Instant = Annotated[str, msgspec.Meta(extra_json_schema={"format": "date-time"})]
Count = Annotated[int, msgspec.Meta(ge=0)]


class ResponseBody(msgspec.Struct, frozen=True, kw_only=True):
    """Base of all answers."""


class FieldFault(ResponseBody, frozen=True, kw_only=True):
    """A field or parameter that was refused: what is wrong with it, and what to write instead."""

    path: str
    message: str


class Problem(ResponseBody, frozen=True, kw_only=True):
    """RFC 9457 problem details. `type` is stable, for programs; `outcome` is there when something was to change:
    `definite`: nothing changed, nor will; `indefinite`: it may have, and the same request again is safe."""

    type: str
    title: str
    status: int
    detail: str
    errors: list[FieldFault] | UnsetType = UNSET
    outcome: Literal["definite", "indefinite"] | UnsetType = UNSET
    instance: str | UnsetType = UNSET


class JobCreatedResponse(ResponseBody, frozen=True, kw_only=True):
    """A job that was made, now or by an earlier try of the same request."""

    job_id: str
    next_run_at: Instant | None
    version: int


class EndedRun(ResponseBody, frozen=True, kw_only=True):
    """A run that is over, and when it was."""

    run_id: str
    at: Instant


class RunCounts(ResponseBody, frozen=True, kw_only=True):
    """Runs that are over, by how they ended."""

    succeeded: Count
    dead: Count
    cancelled: Count
    skipped: Count


class JobStatsResponse(ResponseBody, frozen=True, kw_only=True):
    """A job's history added up; it follows the runs by a second or two."""

    runs: RunCounts
    ticks_skipped: Count
    attempts_retried: Count
    consecutive_failures: Count
    last_outcome: RunState | None
    last_run: EndedRun | None
    last_success: EndedRun | None
    last_failure: EndedRun | None


class JobResponse(ResponseBody, frozen=True, kw_only=True):
    """A job: its definition, with every default filled in, and what the cluster added."""

    job_id: str
    name: str
    team: str
    schedule: str | list[str] | None
    run_at: Instant | None
    tz: str
    target: Target
    args: Any
    timeout_s: float
    delivery: DeliveryMode
    max_retries: int
    backoff_base_s: float
    backoff_multiplier: float
    backoff_max_s: float
    backoff_jitter: float
    priority: Annotated[int, msgspec.Meta(ge=0, le=9)]
    overlap_policy: OverlapPolicy
    max_concurrent: int | None
    start_deadline_s: float | None
    run_timeout_s: float | None
    misfire_policy: MisfirePolicy
    misfire_grace_s: float
    misfire_window_s: float | None
    max_runs: int | None
    jitter_s: float
    dst_gap: Literal["after", "skip"]
    dst_fold: Literal["default", "first", "both", "last"]
    starts_at: Instant | None
    ends_at: Instant | None
    exclude_calendars: list[str]
    labels: dict[str, str]
    run_on: dict[str, str]
    notify: Notify | None
    pause_on_failure: int | None
    after_completion: str
    keep_runs: int | None
    keep_days: float | None
    state: JobState
    paused_at: Instant | None
    pause_reason: str | None
    quarantined_at: Instant | None
    quarantine_reason: str | None
    version: int
    next_run_at: Instant | None
    created_at: Instant
    updated_at: Instant
    stats: JobStatsResponse


class JobChangedResponse(JobResponse, frozen=True, kw_only=True):
    """A job as a change left it. `effective` false: a node that does not answer may still start what the definition
    before made, until its session ends a few seconds later."""

    effective: bool


class JobDeletedResponse(ResponseBody, frozen=True, kw_only=True):
    """A job that is gone; its history stays readable."""

    job_id: str
    effective: bool


class JobPageResponse(ResponseBody, frozen=True, kw_only=True):
    """A page of jobs."""

    items: list[JobResponse]
    next_cursor: str | None


class AttemptResponse(ResponseBody, frozen=True, kw_only=True):
    """An attempt that has ended."""

    attempt: int
    node: str | None
    outcome: AttemptOutcome
    status: int | None
    started_at: Instant | None
    finished_at: Instant | None
    detail: str | UnsetType = UNSET


class RunResponse(ResponseBody, frozen=True, kw_only=True):
    """A run of a job: one tick, one backfilled tick or one manual run, with its attempts."""

    run_id: str
    job_id: str
    team: str
    kind: RunKind
    state: RunState
    due_at: Instant
    release_at: Instant
    started_at: Instant | None
    finished_at: Instant | None
    attempt: int
    node: str | None
    fence_token: int
    reason: str | None
    job_version: int
    attempts: list[AttemptResponse]
    log_url: str
    log_bytes: int | UnsetType = UNSET
    retry_at: Instant | UnsetType = UNSET
    parked: bool | UnsetType = UNSET
    catch_up: bool | UnsetType = UNSET
    overlap_policy: OverlapPolicy | UnsetType = UNSET
    stop: str | UnsetType = UNSET
    lease_until: Instant | UnsetType | None = UNSET
    progress: str | UnsetType | None = UNSET
    until_at: Instant | UnsetType = UNSET
    count: int | UnsetType = UNSET


class RunCancelledResponse(RunResponse, frozen=True, kw_only=True):
    """A run that is, or will be, cancelled. `effective`: its attempt is known to be gone."""

    effective: bool


class RunPageResponse(ResponseBody, frozen=True, kw_only=True):
    """A page of runs."""

    items: list[RunResponse]
    next_cursor: str | None


class RedrivenResponse(ResponseBody, frozen=True, kw_only=True):
    """How many dead runs are tried anew, how many could not be, and whether there are more."""

    redriven: Count
    refused: Count
    remaining: bool
    next_cursor: str | None


class HeartbeatResponse(ResponseBody, frozen=True, kw_only=True):
    """Until when the target has to be heard again."""

    run_id: str
    lease_until: Instant | None


class BackfillPlanResponse(ResponseBody, frozen=True, kw_only=True):
    """What a backfill would run."""

    count: Count
    first_at: Instant | None
    last_at: Instant | None


class BackfillResponse(ResponseBody, frozen=True, kw_only=True):
    """A backfill. `outstanding`: its runs that are not over."""

    backfill_id: str
    job_id: str
    team: str
    state: str
    begin: Instant = msgspec.field(name="from")
    to: Instant
    next_at: Instant | None
    overlap_policy: OverlapPolicy | None
    made: Count
    outstanding: Count
    reason: str | None
    created_at: Instant
    finished_at: Instant | None


class BackfillPageResponse(ResponseBody, frozen=True, kw_only=True):
    """A page of backfills."""

    items: list[BackfillResponse]
    next_cursor: str | None


class CalendarResponse(ResponseBody, frozen=True, kw_only=True):
    """A named calendar of days on which the jobs that name it do not run."""

    name: str
    tz: str | None
    days: list[str]
    version: int
    updated_at: Instant


class CalendarPageResponse(ResponseBody, frozen=True, kw_only=True):
    """A page of calendars."""

    items: list[CalendarResponse]
    next_cursor: str | None


class TeamResponse(ResponseBody, frozen=True, kw_only=True):
    """A team: its settings, and what it has. Version 0: it has the defaults."""

    team: str
    max_concurrent: int | None
    weight: int
    max_jobs: int | None
    notify: Notify | None
    keep_runs: int | None
    keep_days: float | None
    target_types: list[str] | None
    version: int
    jobs: Count
    claims: Count
    updated_at: Instant | None


class TeamPageResponse(ResponseBody, frozen=True, kw_only=True):
    """A page of teams."""

    items: list[TeamResponse]
    next_cursor: str | None


class NodeResponse(ResponseBody, frozen=True, kw_only=True):
    """A node of the cluster. `skew_s`: how far its wall clock is from the others'."""

    node: str
    http: str
    raft: str
    role: str
    live: bool
    buckets: int
    running: int
    slots: int
    kind_slots: dict[str, int]
    tags: dict[str, str]
    applied_index: int | None
    skew_s: float | None
    draining: bool
    disk_low: bool
    version: str


class ClusterResponse(ResponseBody, frozen=True, kw_only=True):
    """The cluster as the node that answers sees it."""

    cluster_id: str
    node: str
    leader: str | None
    term: int
    applied_index: int
    quorum: bool
    tzdata: str
    nodes: list[NodeResponse]


class MembersResponse(ResponseBody, frozen=True, kw_only=True):
    """Who the members are now."""

    members: list[str]


class LeaderResponse(ResponseBody, frozen=True, kw_only=True):
    """Who leads now."""

    leader: str


class UpcomingResponse(ResponseBody, frozen=True, kw_only=True):
    """Something that will start."""

    at: Instant
    due_at: Instant
    job_id: str
    name: str
    team: str
    run_id: str | None
    state: RunState | None
    attempt: int | None


class UpcomingPageResponse(ResponseBody, frozen=True, kw_only=True):
    """A page of what will start."""

    items: list[UpcomingResponse]
    next_cursor: str | None


class PreviewResponse(ResponseBody, frozen=True, kw_only=True):
    """What a schedule means: in words, its next ticks, and what is special about it."""

    schedule: list[str]
    tz: str
    description: str
    ticks: list[Instant]
    special: list[str]
    jitter_s: float
    excluded: list[Instant]


class StatusResponse(ResponseBody, frozen=True, kw_only=True):
    """That it is so."""

    status: Literal["ok", "ready"]


class TokenResponse(ResponseBody, frozen=True, kw_only=True):
    """Somebody who may call the API. `team` null: all teams."""

    token_id: str
    name: str
    role: Role
    team: str | None
    created_at: Instant
    expires_at: Instant | None


class TokenCreatedResponse(TokenResponse, frozen=True, kw_only=True):
    """A new token; `token` is shown this once."""

    token: str


class TokenPageResponse(ResponseBody, frozen=True, kw_only=True):
    """A page of tokens."""

    items: list[TokenResponse]
    next_cursor: str | None


class SecretResponse(ResponseBody, frozen=True, kw_only=True):
    """A secret, without its value."""

    name: str
    team: str
    version: int
    created_at: Instant
    updated_at: Instant


class SecretPageResponse(ResponseBody, frozen=True, kw_only=True):
    """A page of secrets."""

    items: list[SecretResponse]
    next_cursor: str | None


class AuditResponse(ResponseBody, frozen=True, kw_only=True):
    """A change that somebody asked for."""

    number: int
    at: Instant
    caller: str
    caller_name: str
    address: str
    verb: str
    about: str
    name: str | None
    team: str | None
    version_before: int | None
    version_after: int | None
    outcome: str


class AuditPageResponse(ResponseBody, frozen=True, kw_only=True):
    """A page of changes, newest first."""

    items: list[AuditResponse]
    next_cursor: str | None
