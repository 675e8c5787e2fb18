"""Let runs wait for an unavailable destination, probe it, and release them.

A waiting run is `queued`, but in its destination's queue, which no scan reads. A *released* run is dispatched like any
other. It keeps its `destination_wait` until it has a result, so that it can return to its place.
See "Unavailable destinations" in DESIGN.md.
"""

from __future__ import annotations

from hashlib import blake2b
from itertools import islice, takewhile
from typing import Any

from msgspec.structs import replace

from statemachine.dispatch.groups import outdated_rows
from statemachine.dispatch.reroute import may_reroute, reroute
from statemachine.misfires import is_outdated
from statemachine.model.limits import (
    BULK_RUNS_MAX,
    DESTINATION_FAILURES_KEPT,
    DESTINATION_FAILURES_TO_HOLD,
    DESTINATION_IDLE_MS,
    DESTINATION_PASSED_OVER_MAX,
    DESTINATION_PROBE_MS_MAX,
    DESTINATION_PROBE_MS_MIN,
    DESTINATION_PROBES,
    DESTINATION_ROUNDS_PER_S,
    GROUP_VISITS_MAX,
    REROUTES_MAX,
    UNREACHABLE_TEXT_MAX,
)
from statemachine.model.records import (
    DESTINATION_MISFIRE,
    AttemptOutcome,
    Destination,
    DestinationWait,
    FailedCall,
    Job,
    Run,
    RunKind,
    Wait,
)
from statemachine.model.transitions import Transition
from statemachine.protocol.codec import encode
from statemachine.protocol.commands import FinishUnavailable, PlainReply, Reply
from statemachine.runs.abort import abort_run
from statemachine.runs.attempts import OK, attempt_of, clamp_time, finish, held_run
from statemachine.runs.cancel import RUN_TIMEOUT, stop
from statemachine.runs.deadlines import end_by_ms, has_whole_timeout, is_past_run_timeout
from statemachine.runs.destinations import (
    give_up,
    release_waiting,
    skip_outdated_ticks,
)
from statemachine.runs.finished_queue import record_refused_start, record_unavailable
from statemachine.runs.groups import with_turn
from statemachine.runs.lifecycle import (
    RUN_ID_AT,
    UNCLAIMED,
    change,
    deadline_ms,
    move_times,
    reschedule,
    skip,
    with_attempt,
    with_wait,
)
from statemachine.runs.locks import holds_lock
from statemachine.runs.misdated import is_unused_tick
from statemachine.runs.supersede import supersede
from statemachine.runs.ticks import definition_at
from statemachine.store.apply_context import ApplyContext
from statemachine.store.destinations import BY_TIME, IN_ORDER, destination_key, destination_name
from statemachine.store.keys import TAGS_BYTES, U64, group_key
from statemachine.store.usage import count_of

# Failed calls


def finish_unavailable(ctx: ApplyContext, command: FinishUnavailable) -> Reply:
    """Let the run try another node or wait for its destination, or else record the failure like any other."""
    if command.outcome not in (AttemptOutcome.FAILED, AttemptOutcome.TIMED_OUT):
        return PlainReply(code="malformed", detail="outcome must be failed or timed_out")
    run = held_run(ctx, command, Transition.LOSE)
    if isinstance(run, Reply):
        return run
    if command.is_unconfirmed and holds_lock(ctx, run):
        return finish(ctx, command, is_confirmed=False)
    job = definition_at(ctx, run.job_id, run.job_version) or ctx.job(run.job_id)
    if job is None and command.is_unsent and run.lease is None:
        reroute(ctx, run, command)  # Dispatch skips it, like any unstarted run of a deleted job.
        return OK
    if job is None or run.lease is not None or job.target.route() is None:
        return finish(ctx, command)
    if _ran_out_of_time(job, run, command):
        stop(ctx, run, run.stop or RUN_TIMEOUT)
        return finish(ctx, command, uses_no_retry=True)
    key = ctx.destinations.ensure(run.team, destination_name(job), ctx.now_ms)
    if command.is_unsent and may_reroute(ctx, run, _note_failed_node(ctx, key, str(run.node))):
        reroute(ctx, run, command)
        return OK
    _note_failure(ctx, key, job, run, command)
    wait = _wait_of(ctx, run, job)
    if not command.is_unsent:
        run, wait = _count_passed_over(ctx, ctx.destinations[key], run, wait)
        if run.delivery == "at_most_once" or run.passed_over >= DESTINATION_PASSED_OVER_MAX:
            ctx.put_run(run)
            return finish(ctx, command)
    if run.stop is not None:
        return finish(ctx, command, uses_no_retry=True)
    _wait_after_attempt(ctx, job, run, wait, command)
    return OK


def _ran_out_of_time(job: Job, run: Run, command: FinishUnavailable) -> bool:
    """Return whether earlier attempts left this one too little time. That says nothing about the destination."""
    is_repeat = run.has_started and run.destination_wait is None and not has_whole_timeout(job, run)
    return is_repeat and command.outcome is AttemptOutcome.TIMED_OUT and is_past_run_timeout(run, command.finished_ms)


def _note_failed_node(ctx: ApplyContext, key: bytes, node: str) -> tuple[str, ...]:
    """Return the other nodes that could not connect either. They are forgotten each minute, and so tried again."""
    known = ctx.destinations[key]
    is_recent = known.failed_ms // DESTINATION_IDLE_MS == ctx.now_ms // DESTINATION_IDLE_MS
    others = tuple(other for other in known.nodes if is_recent and other != node)[-REROUTES_MAX:]
    ctx.destinations.update(key, nodes=(*others, node), failed_ms=ctx.now_ms)
    return others


def _note_failure(ctx: ApplyContext, key: bytes, job: Job, run: Run, command: FinishUnavailable) -> None:
    known, route = ctx.destinations[key], _routes(job, run)[not command.is_unsent]
    others = [call for call in known.failures if call.job_id != job.job_id]
    failures = (*others, FailedCall(job.job_id, route, ctx.now_ms + command.retry_after_ms))
    ctx.destinations.update(
        key,
        error=(command.detail or command.outcome.value)[:UNREACHABLE_TEXT_MAX],
        failures=failures[-DESTINATION_FAILURES_KEPT:],
        since_ms=known.since_ms if known.failures else ctx.now_ms,
        failed_ms=ctx.now_ms,
        clean_rounds=0,
    )


def _routes(job: Job, run: Run) -> list[bytes]:
    """Return the digests of what a failure to connect depends on, and of what a refusal depends on."""
    connection, path = job.target.route() or (None, None)
    origin = sorted(job.run_on.items()), run.node if run.kind is RunKind.NODE else None
    return [blake2b(encode((origin, connection, part)), digest_size=TAGS_BYTES).digest() for part in (None, path)]


def _count_passed_over(
    ctx: ApplyContext, known: Destination, run: Run, wait: DestinationWait
) -> tuple[Run, DestinationWait]:
    """Count a refusal against the run if the destination serves other calls, but none that it had refused before.

    A destination that is down serves nothing, and one that sheds load gets round to the calls that it refused.
    """
    if not wait.failures:
        count = run.passed_over
    elif known.progress_ms >= wait.compared_ms:
        count = 0
    elif known.success_ms > wait.compared_ms:
        count = run.passed_over + 1
    else:
        return run, wait
    return replace(run, passed_over=count), replace(wait, compared_ms=ctx.now_ms)


def _wait_of(ctx: ApplyContext, run: Run, job: Job) -> DestinationWait:
    """Return the wait that the run begins or resumes."""
    wait, name = run.destination_wait, destination_name(job)
    if wait is None or wait.name != name:
        wait = DestinationWait(name=name, since_ms=ctx.now_ms, compared_ms=ctx.now_ms)
    return replace(wait, released_ms=None, joined_ms=ctx.now_ms, attempt=run.attempt, group=job.group)


def _wait_after_attempt(
    ctx: ApplyContext, job: Job, run: Run, wait: DestinationWait, command: FinishUnavailable
) -> None:
    times = (clamp_time(ctx, run, at_ms) for at_ms in (command.started_ms, command.finished_ms))
    attempt = attempt_of(run, command, *times)
    if command.is_unsent:
        attempt = replace(attempt, outcome=AttemptOutcome.UNREACHABLE)
    else:
        record_refused_start(ctx, run, attempt.started_ms)
    # The backoff is shorter than the destination's, so that the first run in line is ready for each round of probes.
    backoff_ms = min((1 + wait.failures) * DESTINATION_PROBE_MS_MIN // 8, DESTINATION_PROBE_MS_MAX // 2)
    next_ms = ctx.now_ms + max(backoff_ms, command.retry_after_ms)
    ctx.count("attempts_retried")
    waiting = change(
        ctx,
        replace(run, attempts=with_attempt(run, attempt), waits=_with_evidence(ctx, run, wait)),
        Transition.LOSE,
        **UNCLAIMED,
        attempt=run.attempt + 1,
        attempts_max=run.attempts_max + 1,
        destination_wait=replace(wait, failures=wait.failures + 1, next_ms=next_ms, attempt=run.attempt + 1),
    )
    # Health and alerts see as many failures as retries would give.
    if wait.failures <= max(run.attempts_max - run.attempt, 0):
        record_unavailable(ctx, run, attempt.detail)
    if _check_waiting(ctx, waiting):
        skip_outdated_ticks(ctx, job, waiting)


def _with_evidence(ctx: ApplyContext, run: Run, wait: DestinationWait) -> tuple[Wait, ...]:
    return with_wait(run, Wait(cause="destination_unavailable", at_ms=ctx.now_ms, about=wait.name))


# Runs that have not been tried


def hold_back(ctx: ApplyContext, run: Run) -> bool:
    """Take a run out of the ready queue if it would fail or overtake its group. Return whether it has left."""
    job = ctx.job(run.job_id)
    assert job is not None, "the runs of a deleted job are superseded"
    known = ctx.destinations.get(key := destination_key(run.team, destination_name(job)))
    if known is None:
        return False
    is_failing = _is_bound_to_fail(ctx, known, job, run)
    if not (is_failing or _would_overtake(ctx, key, job, run)):
        return False
    if run.ready_ms > ctx.now_ms + DESTINATION_PROBE_MS_MIN and is_unused_tick(run):
        reschedule(ctx, run)  # The destination may be back when the tick is due.
        return True
    wait = _wait_of(ctx, run, job)
    waiting = replace(run, destination_wait=wait, waits=_with_evidence(ctx, run, wait))
    move_times(ctx, run, waiting := with_turn(ctx, replace(waiting, end_by_ms=end_by_ms(ctx, job, run))))
    if is_failing and run.destination_wait is None:
        record_unavailable(ctx, run, known.error)
    skip_outdated_ticks(ctx, job, waiting)
    return True


def _would_overtake(ctx: ApplyContext, key: bytes, job: Job, run: Run) -> bool:
    # A released run may overtake, or one broken job would stop its whole group for a day.
    if job.group is None or run.destination_wait is not None:
        return False
    # Among parallel calls that get answers, a refused one has had its turn. Otherwise each refusal of a server that
    # sheds load would send the group's whole queue through that of the destination.
    is_shedding = key in ctx.destinations.answers and ctx.groups[group_key(run.team, job.group)].max_concurrent != 1
    return ctx.destinations.has_run_before(key, job.group, run, only_untried=is_shedding)


def _is_bound_to_fail(ctx: ApplyContext, known: Destination, job: Job, run: Run) -> bool:
    if len(known.failures) < DESTINATION_FAILURES_TO_HOLD:
        return False
    if run.run_id in ctx.returned_by and run.ready_ms <= ctx.now_ms:  # Its node has given up on the destination.
        return True
    wait = run.destination_wait
    is_probe = run.kind is RunKind.MANUAL if wait is None else (wait.released_ms or 0) >= known.since_ms
    return not is_probe and _failing_until_ms(known, job, run) is not None


def _failing_until_ms(known: Destination, job: Job, run: Run) -> int | None:
    """If several jobs have failed on the run's route, return the end of the latest one's Retry-After, or else None."""
    routes = _routes(job, run) if known.failures else ()
    alike = [call for call in known.failures if call.route in routes]
    return alike[-1].retry_ms if len(alike) >= DESTINATION_FAILURES_TO_HOLD else None


# Releasing


def release_runs(ctx: ApplyContext) -> None:
    """Release two runs for each answer in this apply, and a round of runs for each destination whose timer is due."""
    if ctx.scheduling.pause is not None:
        return
    timers = (key for key, _ in ctx.transaction.rows(b"", U64.pack(1), db=ctx.tables.destination_timers))
    due = [key[U64.size :] for key in islice(takewhile(U64.pack(ctx.now_ms + 1).__gt__, timers), GROUP_VISITS_MAX)]
    keys = dict.fromkeys([*due, *ctx.destinations.answers])
    for key in keys:
        known, count = ctx.destinations[key], 2 * ctx.destinations.answers.get(key, 0)
        if key in due:
            count += DESTINATION_PROBES << 2 * known.clean_rounds
        share = max(BULK_RUNS_MAX // len(keys), DESTINATION_PROBES)
        released = _release_from(ctx, key, min(count, share))
        if key in due:
            # Rounds grow while nothing fails, because a long call does not answer for a long time.
            rounds = known.clean_rounds + (released == count)
            ctx.destinations.update(key, probe_ms=ctx.now_ms + _probe_interval_ms(ctx, known), clean_rounds=rounds)


def _probe_interval_ms(ctx: ApplyContext, known: Destination) -> int:
    """Return a quarter of the outage's age, within limits. A team with many outages probes each less often."""
    count = count_of(ctx.transaction, ctx.tables.destination_counts, known.team)
    longest_ms = max(DESTINATION_PROBE_MS_MAX, count * 1000 // DESTINATION_ROUNDS_PER_S)
    return min(max((ctx.now_ms - known.since_ms) // 4 if known.failures else 0, DESTINATION_PROBE_MS_MIN), longest_ms)


def _release_from(ctx: ApplyContext, key: bytes, count: int) -> int:
    """Release up to `count` runs in order, and return how many. One probe is the run that was tried longest ago."""
    released, known = 0, ctx.destinations[key]
    for order, limit in ((IN_ORDER, count - bool(known.failures)), (BY_TIME, count)):
        rows = islice(ctx.destinations.queue(key, order), count + DESTINATION_FAILURES_KEPT)
        for run_id, row in [(run_id, row) for next_ms, run_id, row in rows if next_ms <= ctx.now_ms]:
            if released >= limit or not ctx.has_bulk_budget(known.team):
                break
            ctx.subject = run_id
            released += _release(ctx, known, _listed_run(ctx, run_id, ctx.tables.destination_queue, row))
            ctx.subject = None
    return released


def _release(ctx: ApplyContext, known: Destination, run: Run | None) -> bool:
    job = None if run is None else _check_waiting(ctx, run)
    if run is None or job is None:
        return False
    assert run.destination_wait is not None
    if (until_ms := _failing_until_ms(known, job, run) or 0) > ctx.now_ms:
        move_times(ctx, run, replace(run, destination_wait=replace(run.destination_wait, next_ms=until_ms)))
        return False
    release_waiting(ctx, run)
    return True


def _listed_run(ctx: ApplyContext, run_id: str, table: Any, row: bytes) -> Run | None:
    """Return the run of a queue's row. Remove the row instead if it is orphaned or its job is quarantined."""
    ctx.items += 1
    if ctx.is_quarantined(run_id):
        abort_run(ctx, run_id)
    elif (run := ctx.run(run_id)) is not None and run.waits_for_destination:
        ctx.charge_bulk(run.team, run)
        return run
    ctx.transaction.delete(row, db=table)
    return None


def _check_waiting(ctx: ApplyContext, run: Run) -> Job | None:
    """Return the job of a run that may go on waiting. Otherwise end the run, or move it to its job's new version."""
    job = ctx.job(run.job_id)
    if job is None or job.version != run.job_version:
        supersede(ctx, run)
    elif (deadline_ms(run) or 0) <= (ctx.clock_ms or 0):
        give_up(ctx, run)
    elif is_outdated(ctx, job, run):
        skip(ctx, run, DESTINATION_MISFIRE)
    else:
        return job
    return None


def revisit_changed_jobs(ctx: ApplyContext) -> None:
    """Update the waiting runs of changed jobs, whose address may have been corrected."""
    table = ctx.tables.destination_queue_by_job
    for row in outdated_rows(ctx, ctx.tables.destination_timers, table):
        if (run := _listed_run(ctx, RUN_ID_AT["destination_queue_by_job"](row), table, row)) is not None:
            supersede(ctx, run)
