"""Apply overlap policies: decide whether a due run starts, waits, replaces other runs or is skipped.

A run of any kind is active from its release until it finishes, including retry delays and lost sessions. Blocked runs
are parked in release order. Whatever ends an active run promotes parked ones in the same apply, so a crash cannot block
a job. A scope with parked runs therefore has an active run, or is recorded as postponed because its team has used up
the apply's budget. See early_release.py for ticks of idle jobs.

For an `all_nodes` job, all this applies to each node separately: a *scope* is a job, or a job on one node.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice, takewhile
from typing import Any, NamedTuple

from msgspec.structs import replace

from statemachine.misfires import SUPERSEDED, can_catch_up, has_no_node, is_missed, may_misfire, misfire_reason
from statemachine.model.health import REPLACED, WAITING, WAITING_DETAIL
from statemachine.model.job_spec import OverlapPolicy, concurrency_limit
from statemachine.model.limits import (
    CLOCK_SKEW_MAX_MS,
    LATE_THRESHOLD_MS,
    OVERLAP_SCAN_MAX,
    OVERLAP_SCAN_MIN,
    PARKED_MAX,
    POSTPONED_SCOPES_MAX,
)
from statemachine.model.records import (
    FINAL_STATES,
    GROUP_FULL,
    FanOut,
    Job,
    JobError,
    Run,
    RunKind,
    RunState,
    SkipReason,
    Wait,
    has_concurrency_limit,
)
from statemachine.model.transitions import Transition
from statemachine.runs.abort import abort_run
from statemachine.runs.cancel import stop
from statemachine.runs.deadlines import backfill_deadline_fields, missed_start_deadline
from statemachine.runs.destinations import give_way, skip_outdated_ticks
from statemachine.runs.early_release import take_back
from statemachine.runs.groups import has_earlier_run, is_queue_full
from statemachine.runs.lifecycle import (
    CATCHING_UP,
    activate,
    active_key,
    change,
    deactivate,
    is_unstarted,
    skip,
    with_wait,
)
from statemachine.runs.supersede import has_moved, is_superseded, supersede
from statemachine.store.apply_context import ApplyContext
from statemachine.store.checksums import Transaction
from statemachine.store.destinations import may_give_way
from statemachine.store.interruptions import read_cluster_pauses
from statemachine.store.job_health import late_after_ms, mark_late, read_stats
from statemachine.store.keys import (
    AFTER_SEPARATOR,
    PAUSED_SCOPE,
    SEPARATOR,
    U64,
    is_backfill_id,
    is_tick,
    node_scopes_prefix,
    overlap_scope,
    parked_prefix,
    parse_run_id,
    scope_prefixes,
)
from statemachine.store.schedule_cursor import is_over_budget, newest_runs
from statemachine.store.tables import POSTPONED_KEY, Tables

_PARKED_SCAN_MAX = 2 * PARKED_MAX
"""The number of parked runs that one run may visit. An edit that adds a limit parks any number of waiting runs."""

USUAL_FACTOR = 2
"""A run may take this many times as long as the last successful one, so that routine overlaps are not reported."""


def apply_overlap_policy(ctx: ApplyContext, run: Run) -> None:
    """Queue, park or skip a run that is due."""
    job = ctx.job(run.job_id)
    if job is None or is_superseded(ctx, run):
        if supersede(ctx, run):
            apply_overlap_policy(ctx, ctx.listed_run(run.run_id))
        return
    if missed_start_deadline(ctx, run):
        skip(ctx, run, SkipReason.DEADLINE.value)
        return
    if job.group is not None and _overflows_group(ctx, job, run):
        skip(ctx, run, GROUP_FULL)
        return
    if job.all_nodes and run.kind is not RunKind.NODE:
        change(ctx, run, Transition.RELEASE, fan_out=FanOut())
        return
    if job.misfire_policy != "skip" and may_misfire(run):
        run = _follow_missed_ticks(ctx, job, run)
    if ctx.destinations.has_any and may_misfire(run):
        run = _follow_waiting_ticks(ctx, job, run)
    scope = overlap_scope(run)
    policy = run.overlap_policy or job.overlap_policy
    if not has_concurrency_limit(job):
        if policy == "allow" and not run.catch_up:
            change(ctx, run, Transition.RELEASE, **backfill_deadline_fields(ctx, job, run))
            return
        mark_active_runs(ctx, job, due_only=True)
    limit, blockers = concurrency_limit(job, policy), _blockers_of(ctx, scope)
    withdrawing = _take_back_early_release(ctx, run, blockers)
    in_order = _is_in_order(ctx, run, job, blockers)
    is_next = blockers.parked is None or (limit is None and not in_order)
    if is_next and _may_start(run, limit, blockers):
        if withdrawing and not _may_start(run, limit, _blockers_of(ctx, scope)):
            _park(ctx, run, blockers)
        else:
            change(ctx, activate(ctx, run), Transition.RELEASE, **backfill_deadline_fields(ctx, job, run))
    elif policy == "replace" and not in_order:
        _replace(ctx, job, run, blockers)
    elif run.catch_up or _may_park(ctx, run, policy, blockers, in_order=in_order):
        _park(ctx, run, blockers)
        note_blocked(ctx, job, run, blockers.active_id)
    else:
        cause = blockers.parked if policy == "queue_one" and blockers.parked is not None else blockers.cause
        reason = f"{SkipReason.OVERLAP.value}: {cause}"
        if _is_overlap_uncertain(ctx, job, run, blockers):
            _park(ctx, replace(run, reason=reason), blockers)
        else:
            skip(ctx, run, reason)
        note_blocked(ctx, job, run, blockers.active_id)


def _is_overlap_uncertain(ctx: ApplyContext, job: Job, run: Run, blockers: _Blockers) -> bool:
    """Return whether a tick may be blocked only by Horae's delay: it is late, or its blocker has yet to report."""
    # Under `max_runs` a skip loses no run, while a parked tick could hold the last unit and stop the schedule.
    if job.overlap_policy != "skip" or job.max_runs is not None or not is_tick(run) or len(blockers.active) != 1:
        return False
    ctx.freed.add(scope := overlap_scope(run))  # An earlier tick may have waited long enough.
    is_unreported = ctx.listed_run(str(blockers.active_id)).state is RunState.CLAIMED
    return (is_unreported or ctx.now_ms - run.ready_ms > LATE_THRESHOLD_MS) and not is_backlog_full(ctx, scope)


def _has_overlapped(ctx: ApplyContext, job: Job, tick: Run) -> bool:
    """Return whether the run in a parked tick's `reason` spanned its due time, or the grace to find out has ended."""
    blocker = ctx.run(str(tick.reason).partition(": ")[2])
    if blocker is None or ctx.now_ms - tick.ready_ms > ctx.grace_ms(job, tick.ready_ms):
        return True
    starts_ms = filter(None, (blocker.claimed_ms, *(attempt.started_ms for attempt in blocker.attempts)))
    return any(start_ms <= tick.ready_ms < (blocker.finished_ms or 0) for start_ms in starts_ms)


def _overflows_group(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Return whether a tick would lengthen a full group queue. Catch-up and the job's own limit park it instead.

    Such a tick is skipped. Deferring it would make one team's pause look like a stuck ticker to alerts and repair.
    """
    is_unlimited = run.kind is RunKind.SCHEDULED and not run.catch_up and not has_concurrency_limit(job)
    return is_unlimited and is_unstarted(run) and is_queue_full(ctx, job) and has_earlier_run(ctx, run)


def _follow_missed_ticks(ctx: ApplyContext, job: Job, run: Run) -> Run:
    """Keep the overlap policy from dropping a due tick that the misfire policy wants to run. Return the tick."""
    if job.misfire_policy == "catch_up":
        is_held = has_no_node(ctx, job, run) or is_missed(ctx, job, run) or _is_held_by_cluster_pause(ctx, job, run)
        return replace(run, catch_up=True) if is_held or _is_behind_missed_tick(ctx, job, run) else run
    if job.overlap_policy == "skip" and (active_id := _first_active_id(ctx, run)):
        active = ctx.listed_run(active_id)
        if is_unstarted(active) and is_missed(ctx, job, active):
            skip(ctx, active, SUPERSEDED)
    return run


def _is_behind_missed_tick(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Return whether the active tick was released early and then missed. Only its next dispatch would notice."""
    active_id = _first_active_id(ctx, run)
    active = None if active_id is None else ctx.listed_run(active_id)
    return active is not None and not active.catch_up and active.started_ms is None and is_missed(ctx, job, active)


def _is_held_by_cluster_pause(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Return whether a cluster pause, however short, has delayed a tick that an overlap policy could then drop."""
    ends_ms = (pause.until_ms or 0 for pause in read_cluster_pauses(ctx.transaction, ctx.tables))
    # An end in the future is from before the clock was set back.
    was_paused = any(run.ready_ms < end_ms <= ctx.now_ms + CLOCK_SKEW_MAX_MS for end_ms in ends_ms)
    return job.overlap_policy != "allow" and (was_paused or ctx.scheduling.pause is not None)


def _follow_waiting_ticks(ctx: ApplyContext, job: Job, run: Run) -> Run:
    """Keep the overlap policy from dropping a due tick for an older one that waits for its destination. Return it."""
    skip_outdated_ticks(ctx, job, run)
    active = None if (active_id := _first_active_id(ctx, run)) is None else ctx.listed_run(active_id)
    if active is None or active.destination_wait is None:
        return run
    if job.misfire_policy == "catch_up":
        # Fire stops an ordinary job long before its backlog is full, but not an `all_nodes` job.
        return run if is_backlog_full(ctx, overlap_scope(run)) else replace(run, catch_up=True)
    blockers = _blockers_of(ctx, overlap_scope(run))
    is_dropped = job.overlap_policy == "skip" and not _may_start(run, concurrency_limit(job, "skip"), blockers)
    if is_dropped and active.waits_for_destination and may_give_way(active):
        give_way(ctx, active)
    return run


def apply_misfire_policy(ctx: ApplyContext, job: Job, run: Run) -> bool:
    """Skip a queued run, or make it catch up in order, if it was missed. Return whether it has changed."""
    if not is_missed(ctx, job, run):
        return False
    if reason := misfire_reason(ctx, job, run):
        skip(ctx, run, reason)
        return True
    if job.misfire_policy != "catch_up" or run.catch_up or not can_catch_up(ctx, job, run):
        return False
    catch_up(ctx, run)
    return True


def catch_up(ctx: ApplyContext, run: Run) -> None:
    """Make a queued tick run alone, in the order of due times."""
    deactivate(ctx, run)
    # A promotion has moved the release time, by which parked runs are ordered.
    run = change(ctx, run, Transition.REARM, catch_up=True, exclusive=False, release_ms=run.due_ms, reason=None)
    apply_overlap_policy(ctx, run)


def promote_freed(ctx: ApplyContext) -> None:
    """Promote the parked runs that are no longer blocked, for each scope in `ctx.freed`."""
    if not ctx.freed:
        return
    if not ctx.transaction.count(ctx.tables.parked):
        ctx.freed.clear()
        return
    for job_id in sorted(ctx.freed & ctx.redefined):
        ctx.freed.update(_node_scopes(ctx, job_id))
    # The ticks of a resumed job return to their scopes first, so that no later run overtakes them.
    paused = [scope for scope in ctx.freed if scope.endswith(PAUSED_SCOPE)]
    _promote_all(ctx, paused)
    _promote_all(ctx, ctx.freed.difference(paused))
    ctx.freed.clear()


def _promote_all(ctx: ApplyContext, scopes: Iterable[str]) -> None:
    for scope in ctx.each(sorted(scopes), _job_id_of):
        if ctx.is_quarantined(_job_id_of(scope)):
            abort_parked(ctx, _job_id_of(scope))
        else:
            _promote(ctx, scope)


def resume_postponed(ctx: ApplyContext) -> None:
    """Add the scopes that have been postponed for longest to `ctx.freed`."""
    for key, _ in list(islice(ctx.transaction.rows(POSTPONED_KEY, db=ctx.tables.meta), POSTPONED_SCOPES_MAX)):
        ctx.transaction.delete(key, db=ctx.tables.meta)
        ctx.freed.add(key[len(POSTPONED_KEY) + U64.size :].decode())


def _postpone(ctx: ApplyContext, scope: str) -> None:
    """Leave the scope's parked runs to a later maintenance step."""
    ctx.transaction.put(POSTPONED_KEY + U64.pack(ctx.now_ms) + scope.encode(), b"", db=ctx.tables.meta)


def _job_id_of(scope: str) -> str:
    return scope.partition("@")[0]


def _node_scopes(ctx: ApplyContext, job_id: str) -> Iterator[str]:
    """Yield the scopes of the job's parked node runs, and of its ticks that wait for a resume."""
    start = prefix = node_scopes_prefix(job_id)
    while row := next(ctx.transaction.rows(prefix, start, db=ctx.tables.parked), None):
        scope = row[0].partition(SEPARATOR)[0]
        yield scope.decode()
        start = scope + AFTER_SEPARATOR


def abort_parked(ctx: ApplyContext, job_id: str) -> None:
    """Abort the parked runs of a quarantined job."""
    for key in list(islice(parked_keys_of_job(ctx, job_id), _PARKED_SCAN_MAX)):
        run_id = key.partition(SEPARATOR)[2][U64.size :].decode()
        if (run := ctx.run(run_id)) is not None:
            if not ctx.has_bulk_budget(run.team):
                _postpone(ctx, job_id)
                return
            ctx.charge_bulk(run.team, run)
        ctx.items += 1
        ctx.transaction.delete(key, db=ctx.tables.parked)
        abort_run(ctx, run_id)


def parked_keys_of_job(ctx: ApplyContext, job_id: str) -> Iterator[bytes]:
    """Yield the job's keys in `parked`, including those of its node runs."""
    for prefix in scope_prefixes(job_id):
        for key, _ in _scan_prefix(ctx, ctx.tables.parked, prefix):
            yield key


def has_active_runs(transaction: Transaction, tables: Tables, job_id: str) -> bool:
    """Return whether a run counts towards the job's concurrency limit, in any scope."""
    return any(transaction.has_prefix(prefix, db=tables.active_by_job) for prefix in scope_prefixes(job_id))


def mark_active_runs(ctx: ApplyContext, job: Job, *, due_only: bool = False) -> None:
    """Index the job's released runs as active, when it gains a concurrency limit."""
    limit = OVERLAP_SCAN_MIN if is_over_budget(ctx, job.team) else OVERLAP_SCAN_MAX
    for run in newest_runs(ctx, job, limit):
        if _is_active(run) and not run.exclusive and not (due_only and run.release_ms > ctx.now_ms):
            activate(ctx, run)


def _is_active(run: Run) -> bool:
    return run.state not in FINAL_STATES and run.state is not RunState.SCHEDULED and not (run.parked or run.fan_out)


class _Blockers(NamedTuple):
    """The runs of a job that may block another one."""

    active: list[bytes]
    """Keys of the active runs in `active_by_job`, the earliest due first."""
    is_catching_up: bool
    """True if an active run is a catch-up run."""
    parked: str | None
    """The id of the first parked run."""

    @property
    def active_id(self) -> str | None:
        """The id of the oldest active run."""
        return _active_id(self.active[0]) if self.active else None

    @property
    def cause(self) -> str | None:
        """The id of the blocking run, for the skip reason."""
        return self.active_id or self.parked


def _blockers_of(ctx: ApplyContext, scope: str) -> _Blockers:
    active = dict(_scan_prefix(ctx, ctx.tables.active_by_job, parked_prefix(scope)))
    return _Blockers(list(active), CATCHING_UP in active.values(), next(parked_ids(ctx, scope), None))


def _first_active_id(ctx: ApplyContext, run: Run) -> str | None:
    """Return the id of the oldest active run in the run's scope."""
    row = next(_scan_prefix(ctx, ctx.tables.active_by_job, parked_prefix(overlap_scope(run))), None)
    return None if row is None else _active_id(row[0])


def _take_back_early_release(ctx: ApplyContext, run: Run, blockers: _Blockers) -> bool:
    """Remove a tick that was released early from the blockers of `run`. Return whether a session still holds it."""
    key = next((key for key in reversed(blockers.active) if key.count(b"-") == 1), None)  # the latest scheduled run
    if key is None or not take_back(ctx, early := ctx.listed_run(_active_id(key)), other=run):
        return False
    blockers.active.remove(key)
    return early.node is not None


def _active_id(key: bytes) -> str:
    return key.partition(SEPARATOR)[2].decode()


def _is_in_order(ctx: ApplyContext, run: Run, job: Job, blockers: _Blockers) -> bool:
    """Return whether the run must wait its turn behind catch-up runs, regardless of the job's overlap policy."""
    if run.catch_up:
        return True
    if run.overlap_policy == "allow":
        return False
    may_await = job.misfire_policy == "catch_up" and blockers.parked is not None
    return blockers.is_catching_up or (may_await and awaits_catching_up(ctx, run))


def awaits_catching_up(ctx: ApplyContext, run: Run) -> bool:
    """Return whether any parked run in the run's scope, not only the first, is a catch-up run."""
    rows = _scan_prefix(ctx, ctx.tables.parked, parked_prefix(overlap_scope(run)))
    return any(value == CATCHING_UP for _, value in islice(rows, _PARKED_SCAN_MAX))


def _may_start(run: Run, limit: int | None, blockers: _Blockers) -> bool:
    """Return whether the active runs allow this run to start."""
    if run.catch_up:
        return not blockers.active
    if blockers.is_catching_up and run.overlap_policy != "allow":
        return False
    return limit is None or len(blockers.active) < limit


def _may_park(ctx: ApplyContext, run: Run, policy: OverlapPolicy, blockers: _Blockers, *, in_order: bool) -> bool:
    if policy == "skip" and not in_order:
        return _is_behind_moved_run(ctx, run, blockers)
    if policy == "queue_one" and not in_order:
        return blockers.parked is None
    return not is_backlog_full(ctx, overlap_scope(run))


def _is_behind_moved_run(ctx: ApplyContext, run: Run, blockers: _Blockers) -> bool:
    """Return whether a one-off job's run is blocked by that of its old time, which will not be retried if it fails."""
    job = ctx.job(run.job_id)
    if job is None or job.run_at_ms != run.due_ms or blockers.active_id is None:
        return False
    return has_moved(ctx, job, ctx.listed_run(blockers.active_id))


def is_backlog_full(ctx: ApplyContext, scope: str) -> bool:
    """Return whether the scope has PARKED_MAX parked runs."""
    return any(islice(_scan_prefix(ctx, ctx.tables.parked, parked_prefix(scope)), PARKED_MAX - 1, None))


def _park(ctx: ApplyContext, run: Run, blockers: _Blockers) -> None:
    wait = Wait(cause="overlap", at_ms=ctx.now_ms, about=blockers.cause or "")
    change(ctx, run, Transition.PARK, parked=True, waits=with_wait(run, wait))
    ctx.freed.add(overlap_scope(run))


def _replace(ctx: ApplyContext, job: Job, run: Run, blockers: _Blockers) -> None:
    """End the parked runs, stop enough active runs to free a slot, and park the new run until they end.

    Each run of a backfill is for its own tick, so only another backfill run replaces it.
    """

    def is_replaced(run_id: str) -> bool:
        return is_backfill_id(run.run_id) or not is_backfill_id(run_id)

    for run_id in list(filter(is_replaced, islice(parked_ids(ctx, overlap_scope(run)), _PARKED_SCAN_MAX))):
        ctx.charge_bulk(job.team, parked := ctx.listed_run(run_id))
        if parked.attempts:  # A retry or a redrive. `skipped` would deny that the work ran.
            stop(ctx, parked, f"{REPLACED}: {run.run_id}")
        else:
            skip(ctx, parked, f"{SkipReason.OVERLAP.value}: {run.run_id}")
    remaining = [run_id for run_id in map(_active_id, blockers.active) if not ctx.is_stopping(run_id)]
    surplus = len(remaining) + 1 - (concurrency_limit(job, "replace") or 1)
    for run_id in islice(filter(is_replaced, remaining), max(surplus, 0)):
        ctx.charge_bulk(job.team, active := ctx.listed_run(run_id))
        stop(ctx, active, f"{REPLACED}: {run.run_id}")
    _park(ctx, run, blockers)


def _promote(ctx: ApplyContext, scope: str) -> None:
    """Queue a scope's parked runs in order while its limit allows, and supersede those of older versions."""
    blockers = None
    while (run_id := next(parked_ids(ctx, scope), None)) is not None:
        run, job = ctx.listed_run(run_id), ctx.job(_job_id_of(scope))
        if not ctx.has_bulk_budget(run.team):
            _postpone(ctx, scope)
            return
        if job is None or is_superseded(ctx, run):
            supersede(ctx, run)
            ctx.charge_bulk(run.team, run)
            continue
        if run.waits_for_resume:
            return
        if run.reason is not None and _has_overlapped(ctx, job, run):
            ctx.charge_bulk(run.team, skip(ctx, run, run.reason))
            continue
        if apply_misfire_policy(ctx, job, run):
            ctx.charge_bulk(run.team, run)
            continue
        blockers = blockers or _blockers_of(ctx, scope)
        if not _may_start(run, concurrency_limit(job, run.overlap_policy or job.overlap_policy), blockers):
            return
        # Time spent parked does not count as lateness.
        fields = {"release_ms": max(run.release_ms, ctx.now_ms)} | backfill_deadline_fields(ctx, job, run)
        activate(ctx, change(ctx, run, Transition.PROMOTE, parked=False, reason=None, **fields))
        ctx.charge_bulk(run.team, run)
        blockers.active.append(active_key(run))
        blockers = blockers._replace(is_catching_up=blockers.is_catching_up or run.catch_up)


def parked_ids(ctx: ApplyContext, scope: str) -> Iterator[str]:
    """Yield the ids of the scope's parked runs in release order."""
    prefix = parked_prefix(scope)
    for key, _ in _scan_prefix(ctx, ctx.tables.parked, prefix):
        yield key[len(prefix) + U64.size :].decode()


def _scan_prefix(ctx: ApplyContext, table: Any, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Iterate over a job's rows without running Python code per row: a job can have a thousand."""
    cursor = ctx.transaction.cursor(db=table)
    end: tuple[bytes, ...] = (prefix + b"\xff",)
    return takewhile(end.__gt__, cursor if cursor.set_range(prefix) and cursor.key() < end[0] else ())


def note_parked(ctx: ApplyContext, job: Job, run: Run) -> None:
    """Check the blocker of a parked run again, because the job's next tick may be far away or never come."""
    blocker_id = _first_active_id(ctx, run)
    if blocker_id is not None and ctx.run(blocker_id) is not None:  # Repair removes a row that has no run.
        note_blocked(ctx, job, run, blocker_id)


def note_blocked(ctx: ApplyContext, job: Job, run: Run, blocker_id: str | None) -> None:
    """Make the job late if `run`, which was skipped or parked, is a tick and its blocker is overdue."""
    if blocker_id is None or not is_tick(run):
        return
    blocker = ctx.listed_run(blocker_id)
    if blocker.claimed_ms is None:
        # history/lateness.py reports any other waiting run, and a retry makes the job failing.
        waited_ms = ctx.now_ms - max(blocker.release_ms, blocker.created_ms)
        if is_backfill_id(blocker_id) and waited_ms >= late_after_ms(ctx, job):
            mark_late(ctx, job, JobError(run_id=blocker_id, at_ms=ctx.now_ms, reason=WAITING, detail=WAITING_DETAIL))
        return
    running_ms = ctx.now_ms - max(blocker.claimed_ms, blocker.release_ms)
    if running_ms >= late_after_ms(ctx, job) and running_ms > USUAL_FACTOR * _usual_ms(ctx, job):
        detail = "this run is taking unusually long, and blocks the next ticks"
        mark_late(
            ctx, job, JobError(run_id=blocker_id, at_ms=ctx.now_ms, reason=SkipReason.OVERLAP.value, detail=detail)
        )


def _usual_ms(ctx: ApplyContext, job: Job) -> int:
    """Return how long the job's last successful run took, or 0 if that is unknown."""
    stats = read_stats(ctx.transaction, ctx.tables, job.job_id)
    if stats.last_success_run_id is None or stats.last_success_ms is None:
        return 0
    if (run := ctx.run(stats.last_success_run_id)) is not None:
        return stats.last_success_ms - (run.started_ms or run.release_ms)
    key = parse_run_id(stats.last_success_run_id)  # The run was archived, but its id has its due time.
    return 0 if key is None or key.kind is RunKind.BACKFILL else stats.last_success_ms - key.due_ms
