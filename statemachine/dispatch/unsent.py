"""Handle an attempt that could not be sent or started: try another node, or else wait for the destination."""

from statemachine.dispatch.reroute import may_reroute, reroute
from statemachine.model.records import AttemptOutcome, Job, Run
from statemachine.model.transitions import Transition
from statemachine.protocol.commands import FinishUnsent, PlainReply, Reply
from statemachine.runs.attempts.refusals import definition_of, wait_after_unsent
from statemachine.runs.attempts.reports import OK, attempt_of, finish, held_run
from statemachine.runs.cancel import RUN_TIMEOUT, stop
from statemachine.runs.deadlines import has_whole_timeout, is_past_run_timeout, missed_start_deadline_at
from statemachine.store.apply_context import ApplyContext
from statemachine.store.destinations import destination_of


def finish_unsent(ctx: ApplyContext, command: FinishUnsent) -> Reply:
    """Queue the run for another node if one is left to try. Otherwise, its destination is down."""
    if command.outcome not in (AttemptOutcome.FAILED, AttemptOutcome.TIMED_OUT):
        return PlainReply(code="malformed", detail="outcome must be failed or timed_out")
    run = held_run(ctx, command, Transition.LOSE)
    if isinstance(run, Reply):
        return run
    if run.lease is not None:  # Its target has accepted it, so it was sent.
        return finish(ctx, command)
    job = definition_of(ctx, run)
    if job is not None and _ran_out_of_time(job, run, command):
        stop(ctx, run, run.stop or RUN_TIMEOUT)
        return finish(ctx, command, has_result=False)
    if run.stop is not None:
        return finish(ctx, command, has_result=False)
    attempt = attempt_of(ctx, run, command)
    if job is None:
        reroute(ctx, run, attempt)  # Dispatch skips it, like any unstarted run of a deleted job.
        return OK
    key = ctx.destinations.ensure(run.team, destination_of(job, run), ctx.now_ms)
    has_other_node = may_reroute(ctx, run, ctx.destinations.note_failed_node(key, attempt.node, ctx.now_ms))
    if not has_other_node:
        ctx.destinations.note_down(key, ctx.now_ms)
    if has_other_node and not _is_past_a_limit(ctx, run):
        reroute(ctx, run, attempt)
    else:
        wait_after_unsent(ctx, job, run, attempt)
    return OK


def _is_past_a_limit(ctx: ApplyContext, run: Run) -> bool:
    """Return whether it is too late for another node. Such a run dies with its error, which a skip would hide.

    One node's failure then still says nothing about the destination, so it must not hold back the team's other runs.
    """
    return is_past_run_timeout(run, ctx.now_ms) or missed_start_deadline_at(ctx, run, ctx.now_ms)


def _ran_out_of_time(job: Job, run: Run, command: FinishUnsent) -> bool:
    """Return whether earlier attempts left this one too little time. That says nothing about the destination."""
    is_repeat = run.has_started and run.destination_wait is None and not has_whole_timeout(job, run)
    return is_repeat and command.outcome is AttemptOutcome.TIMED_OUT and is_past_run_timeout(run, command.finished_ms)
