"""Begin and end the wait of a run for its destination."""

from msgspec.structs import replace

from statemachine.model.records import UNAVAILABLE, DestinationWait, Job, Run, Wait, WaitsFor
from statemachine.model.transitions import Transition
from statemachine.runs.groups import with_turn
from statemachine.runs.lanes import waiting_fields
from statemachine.runs.lifecycle import change, move_times, with_wait
from statemachine.store.apply_context import ApplyContext
from statemachine.store.destinations import destination_of, waited_key


def wait_for(ctx: ApplyContext, job: Job, run: Run) -> DestinationWait:
    """Return the wait that the run begins or resumes."""
    wait = run.destination_wait
    name, connection = destination_of(job, run)
    if wait is None or (wait.name, wait.connection) != (name, connection):
        wait = DestinationWait(name=name, connection=connection, since_ms=ctx.now_ms)
    return replace(wait, joined_ms=ctx.now_ms, attempt=run.attempt, group=job.group)


def with_evidence(ctx: ApplyContext, run: Run, wait: DestinationWait) -> tuple[Wait, ...]:
    """Return the obstacles to the run's first start, including its destination."""
    return with_wait(run, Wait(cause="destination_unavailable", at_ms=ctx.now_ms, about=wait.name))


def release_waiting(ctx: ApplyContext, run: Run, start_ms: int) -> None:
    """Queue a run that has waited for its destination, at its old place. Its holder starts it at `start_ms`."""
    assert run.destination_wait is not None
    wait = replace(run.destination_wait, released_ms=ctx.now_ms, next_ms=start_ms)
    moved = replace(run, waits_for=WaitsFor.NODE, destination_wait=wait)
    move_times(ctx, run, with_turn(ctx, replace(moved, **waiting_fields(ctx, moved))))


def suspend_wait(run: Run) -> Run:
    """Return the run without its wait, so that it can be parked. It keeps the end of a backoff in `retry_at_ms`."""
    wait = run.destination_wait
    if wait is None:
        return run
    is_backing_off = run.waits_for is WaitsFor.DESTINATION and run.waits_after_answer
    return replace(run, destination_wait=None, retry_at_ms=wait.next_ms if is_backing_off else None)


def resume_backoff(ctx: ApplyContext, job: Job, run: Run) -> None:
    """Let a run that is no longer parked wait for what is left of its backoff.

    A target that asked at 09:00 to be left alone for an hour is not called at 09:10 because the job was resumed.
    """
    if run.retry_at_ms is None:
        return
    resumed = replace(run, retry_at_ms=None)
    if run.retry_at_ms > ctx.now_ms:
        error = run.attempts[-1].detail or run.attempts[-1].outcome.value
        ctx.destinations.note_refusal(run.team, destination_of(job, run), error, ctx.now_ms)
        wait = replace(wait_for(ctx, job, run), next_ms=run.retry_at_ms, failures=run.backoffs)
        resumed = with_turn(ctx, replace(resumed, waits_for=WaitsFor.DESTINATION, destination_wait=wait))
    move_times(ctx, run, resumed)


def give_up(ctx: ApplyContext, run: Run) -> None:
    """End a waiting run as dead."""
    error = run.refusal_detail or ctx.destinations[waited_key(run)].error
    attempt = run.attempts[-1].attempt if run.attempts else run.attempt
    change(ctx, run, Transition.EXHAUST, reason=f"{UNAVAILABLE}: {error}", attempt=attempt, finished_ms=ctx.now_ms)
