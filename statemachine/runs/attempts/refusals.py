"""Let a run wait after an attempt that was refused. See "Refusals" in DESIGN.md."""

from msgspec.structs import replace

from statemachine.model.job_spec import outage_retries
from statemachine.model.limits import DESTINATION_PROBE_MS_MAX, DESTINATION_PROBE_MS_MIN, REFUSED_MS_MAX
from statemachine.model.records import Attempt, AttemptOutcome, Ending, Job, Run, WaitsFor
from statemachine.model.transitions import Transition
from statemachine.runs.destinations import give_up, wait_for, with_evidence
from statemachine.runs.finished_queue import record_refused_start, record_unavailable
from statemachine.runs.lifecycle import UNCLAIMED, change, deadline_ms, with_attempt
from statemachine.runs.supersede import supersede
from statemachine.runs.ticks.creation import definition_at
from statemachine.runs.ticks.overdue import give_way
from statemachine.store.apply_context import ApplyContext
from statemachine.store.destinations import destination_of


def definition_of(ctx: ApplyContext, run: Run) -> Job | None:
    """Return the job version of the run's attempt, or the current one if that is gone."""
    return definition_at(ctx, run.job_id, run.job_version) or ctx.job(run.job_id)


def is_declined(run: Run, ending: Ending) -> bool:
    """Return whether the target has asked to be called later, and the run may be executed again."""
    return ending.answer == "rejected" or (ending.answer == "rate_limit" and run.delivery == "at_least_once")


def takes_outage_retry(job: Job, run: Run, ending: Ending) -> bool:
    """Return whether an outage answer finds `max_retries` used up, but not `outage_retries`."""
    return ending.answer == "outage" and run.attempt >= run.attempts_max and run.outage_retries < outage_retries(job)


def wait_after_answer(ctx: ApplyContext, job: Job, run: Run, ending: Ending) -> None:
    """Let the run wait for its backoff after a rate limit or an outage answer, unless its deadline comes first."""
    record_refused_start(ctx, run, ending.attempt.started_ms)
    run = replace(run, backoffs=run.backoffs + 1)
    if ending.answer == "outage":  # Unlike a rate limit, it may have come after the work was done.
        run = replace(run, retries=run.retries + 1, outage_retries=run.outage_retries + 1)
    _wait(ctx, job, run, ending.attempt, ending.retry_at_ms)
    waiting = ctx.listed_run(run.run_id)
    if _backoff_outlasts_deadline(waiting):
        give_up(ctx, waiting)


def _backoff_outlasts_deadline(run: Run) -> bool:
    """Return whether a run waits for an attempt that its `run_timeout_s` or `start_deadline_s` rules out."""
    if run.destination_wait is None:
        return False
    limit_ms = deadline_ms(run)
    return limit_ms is not None and limit_ms <= run.destination_wait.next_ms


def wait_after_unsent(ctx: ApplyContext, job: Job, run: Run, attempt: Attempt) -> None:
    """Let the run wait until its destination is tried again."""
    failures = wait_for(ctx, job, run).failures
    # This is shorter than the time between two rounds, so that the first run in line is ready for each of them.
    delay_ms = min((1 + failures) * DESTINATION_PROBE_MS_MIN // 8, DESTINATION_PROBE_MS_MAX // 2)
    _wait(ctx, job, run, replace(attempt, outcome=AttemptOutcome.UNREACHABLE), ctx.now_ms + delay_ms)


def _wait(ctx: ApplyContext, job: Job, run: Run, attempt: Attempt, next_ms: int) -> None:
    error = attempt.detail or attempt.outcome.value
    ctx.destinations.note_refusal(run.team, destination_of(job, run), error, ctx.now_ms)
    wait = wait_for(ctx, job, run)
    ctx.count("attempts_retried")
    waiting = change(
        ctx,
        run,
        Transition.LOSE,
        **UNCLAIMED,
        waits_for=WaitsFor.DESTINATION,
        attempts=with_attempt(run, attempt),
        waits=with_evidence(ctx, run, wait),
        attempt=run.attempt + 1,
        attempts_max=run.attempts_max + 1,
        log_bytes=None,
        destination_wait=replace(wait, failures=wait.failures + 1, next_ms=next_ms, attempt=run.attempt + 1),
    )
    # Health and alerts see the failures of outage retries, and as many others as retries would give.
    if run.outage_retries or wait.failures <= max(run.attempts_max - run.attempt, 0):
        record_unavailable(ctx, run, attempt.detail)
    goes_on_waiting(ctx, waiting, is_refused=True)


def goes_on_waiting(ctx: ApplyContext, run: Run, *, is_refused: bool) -> bool:
    """End a run that must not wait any longer, or move it to its job's new version. Return whether it is unchanged.

    Only a run that `is_refused` at this moment dies of its age, so that waiting behind other runs ends none.
    """
    assert run.destination_wait is not None
    job = ctx.job(run.job_id)
    clock_ms = ctx.clock_ms or 0
    is_past_deadline = (limit_ms := deadline_ms(run)) is not None and limit_ms <= clock_ms
    is_too_old = is_refused and run.destination_wait.since_ms + REFUSED_MS_MAX <= clock_ms
    if job is None or job.version != run.job_version:
        supersede(ctx, run)
    elif is_past_deadline or is_too_old:
        give_up(ctx, run)
    else:
        return not give_way(ctx, job, run)
    return False
