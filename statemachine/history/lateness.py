"""Detect late runs that are still waiting, for the health of their jobs and for `late` notifications.

Each session renewal scans the next LATE_ROWS_MAX rows of the ready queue; 50,000 runs take about two minutes. A run
that is reported as late is marked, so that it is not reported again when it starts.

The scan also removes superseded and quarantined runs that the dispatcher never reaches because no node can run them,
ends node runs whose node is gone, and lets overdue ticks give way. It records why
each run waits, so that a late start can be explained.
"""

from functools import cached_property

from msgspec.structs import replace

from statemachine.dispatch.obstacles import Obstacles, format_tags
from statemachine.dispatch.unavailable import end_if_left, end_if_unmatched
from statemachine.model.health import WAITING, WAITING_DETAIL
from statemachine.model.limits import LATE_ROWS_MAX, LATE_THRESHOLD_MS, STALL_MIN_MS
from statemachine.model.records import Job, JobError, Run, RunKind, Wait
from statemachine.runs.abort import abort_run
from statemachine.runs.finished_queue import record_late_wait
from statemachine.runs.lifecycle import with_wait
from statemachine.runs.overlap.admission import end_if_stale
from statemachine.runs.supersede import is_superseded, supersede
from statemachine.store.apply_context import ApplyContext
from statemachine.store.behind import is_behind, note_waiting_jobs
from statemachine.store.interruptions import last_resume_ms
from statemachine.store.job_health import late_after_ms, mark_late
from statemachine.store.keys import (
    LANE_END,
    PINNED_START,
    SEPARATOR,
    UNMATCHED_START,
    is_backfill_id,
    is_tick,
    queue_of,
    split_waiting_key,
)
from statemachine.store.tables import LATE_KEY, LATE_PINNED_KEY, LATE_UNMATCHED_KEY

_SCANS = (
    (LATE_KEY, b"", UNMATCHED_START),
    (LATE_UNMATCHED_KEY, UNMATCHED_START, PINNED_START),
    (LATE_PINNED_KEY, PINNED_START, LANE_END),
)
"""Separate scans, so that runs that wait for a missing tag or node cannot delay the others."""
_SLOT_CAUSES = ("no_free_slot", "slots_reserved")
_NODE_CAUSES = ("no_matching_node", "nodes_draining", "nodes_unavailable")


def scan_late_runs(ctx: ApplyContext) -> None:
    """Continue the scan for late runs."""
    if not ctx.waiting or ctx.scheduling.pause is not None:
        return
    recorder = _WaitRecorder(ctx)
    for name, first, end in _SCANS:
        start = ctx.transaction.get(name, db=ctx.tables.meta)
        position = _scan(ctx, start or first, end, recorder)
        if position:
            ctx.transaction.put(name, position, db=ctx.tables.meta)
        elif start:
            ctx.transaction.delete(name, db=ctx.tables.meta)
    note_waiting_jobs(ctx, recorder.waiting_jobs)


class _WaitRecorder:
    """Adds obstacles to `Run.waits`. Runs with the same requirements have the same obstacle, which is found once."""

    def __init__(self, ctx: ApplyContext) -> None:
        self._ctx = ctx
        self._found: dict[tuple[bytes, str], Wait | None] = {}
        self.waiting_jobs: list[str] = []
        """The jobs whose runs have waited for the cluster for STALL_MIN_MS."""

    @cached_property
    def _obstacles(self) -> Obstacles:
        return Obstacles(self._ctx.nodes.values(), self._ctx.workers.pools.values(), self._ctx.now_ms)

    def record(self, key: bytes, run: Run) -> tuple[Run, bool]:
        """Store the obstacle of the run with this key. Return the run, and whether it waits for the cluster."""
        ctx, requirements = self._ctx, (queue_of(key), format_tags(run.run_on))
        if requirements not in self._found:
            own_node = ctx.session(str(run.node)) if run.kind is RunKind.NODE else None
            use = ctx.usage[run.team]
            self._found[requirements] = self._obstacles.of(run, ctx.team_record(run.team), use, own_node)
        wait = self._found[requirements]
        if wait is not None and (waits := with_wait(run, wait)) != run.waits:
            ctx.put_run(run := replace(run, waits=waits))
        waits_for_cluster = _is_the_clusters(wait, run)
        if waits_for_cluster and _has_waited(ctx, run, STALL_MIN_MS):
            self.waiting_jobs.append(run.job_id)
        return run, waits_for_cluster


def _is_the_clusters(wait: Wait | None, run: Run) -> bool:
    """Return whether an obstacle is the cluster's. A lack of nodes is the job's own if it asks for certain ones."""
    if wait is None or wait.cause in _SLOT_CAUSES:
        return True
    return wait.cause in _NODE_CAUSES and not run.run_on


def _scan(ctx: ApplyContext, position: bytes, end: bytes, recorder: _WaitRecorder) -> bytes:
    """Scan the next rows. Return the key to resume at, or b"" at the end."""
    for _ in range(LATE_ROWS_MAX):
        key = ctx.waiting.first_from(position)
        if key is None or key >= end:
            return b""
        lane, _, queue_ms, run_id = split_waiting_key(key)
        if ctx.now_ms - queue_ms < LATE_THRESHOLD_MS:
            position = queue_of(key) + lane[:1] + LANE_END  # the team's other runs in this lane are newer
        else:
            ctx.subject = run_id
            _check(ctx, key, run_id, recorder)
            ctx.subject = None
            position = key + SEPARATOR
    return position


def _check(ctx: ApplyContext, key: bytes, run_id: str, recorder: _WaitRecorder) -> None:
    if ctx.is_quarantined(run_id):
        ctx.waiting.discard(key)
        abort_run(ctx, run_id)
        return
    run = ctx.listed_run(run_id)
    job = ctx.job(run.job_id)
    if job is None or is_superseded(ctx, run):
        supersede(ctx, run)
        return
    if run.kind is RunKind.NODE and (end_if_unmatched(ctx, run) or end_if_left(ctx, job, run)):
        return
    run, waits_for_cluster = recorder.record(key, run)
    if not end_if_stale(ctx, job, run):
        note_late(ctx, job, run, waits_for_cluster=waits_for_cluster)


def note_late(ctx: ApplyContext, job: Job, run: Run, *, waits_for_cluster: bool = False) -> None:
    """Make the job of a waiting run late, and queue its `late` notification, once each is due."""
    if not (waits_for_cluster and is_behind(ctx)):
        _mark_job(ctx, job, run)
    notify = ctx.notify_of(job)
    late_ms = ctx.now_ms - run.release_ms
    if notify is None or "late" not in notify.on or late_ms < notify.late_s * 1000:
        return
    if run.has_started or run.late_noted:
        return
    ctx.put_run(replace(run, late_noted=True))
    record_late_wait(ctx, run, late_ms)


def queued_since_ms(run: Run) -> int:
    """Return when a queued run began to wait. That is after its release if it catches up or is redelivered."""
    since_ms = max(run.ready_ms, run.created_ms)
    if is_tick(run) and not run.has_started:
        return since_ms  # Otherwise, a tick whose nodes keep failing before they start it would never be late.
    return max([since_ms, *(attempt.finished_ms or 0 for attempt in run.attempts)])


def _has_waited(ctx: ApplyContext, run: Run, limit_ms: float) -> bool:
    """Return whether a queued run has waited too long. A backfill is expected to queue."""
    return ctx.now_ms - queued_since_ms(run) >= limit_ms and not is_backfill_id(run.run_id)


def _mark_job(ctx: ApplyContext, job: Job, run: Run) -> None:
    if _has_waited(ctx, run, late_after_ms(ctx, job)):
        resumed_ms = last_resume_ms(ctx.transaction, ctx.tables)
        if resumed_ms and 0 <= ctx.now_ms - resumed_ms < late_after_ms(ctx, job):
            return
        mark_late(ctx, job, JobError(run_id=run.run_id, at_ms=ctx.now_ms, reason=WAITING, detail=WAITING_DETAIL))
