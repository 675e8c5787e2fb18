"""Targets are told what they are called for, the run's own args and due time; and what is asked for by hand is run as
it was asked for."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import UTC, datetime

from chaos.checkers.backfills import backfill_of
from chaos.history.events import FinalState, History, Violation
from chaos.history.queries import latest_state, redriven_runs
from node.interface import Job, Run, RunState, SkipReason


def targets_are_handed_the_args(history: History) -> Iterator[Violation]:
    """I5: a target is called with the args of its run, if somebody gave it some, else with those of its job. (Clients
    never change the args of a job.)"""
    latest = latest_state(history)
    jobs, runs = latest.jobs, latest.runs
    for effect in history.effects:
        run, job = runs.get(effect.run_id), jobs.get(effect.job_id)
        if run is None or job is None or effect.args is None:
            continue
        expected = _own_args(latest, run) or job.args.decode()
        if effect.args != expected:
            what = f"run {run.run_id} was called with {effect.args[:100]}, its args are {expected[:100]}"
            yield Violation(promise="I5", what=what)


def targets_are_told_when_it_was_due(history: History) -> Iterator[Violation]:
    """I2: a target is told the due time of its run: of a tick that is made good, or filled, the tick's own."""
    runs = latest_state(history).runs
    for effect in history.effects:
        run = runs.get(effect.run_id)
        if run is None or effect.due_at is None:
            continue
        due_at = datetime.fromtimestamp(run.due_ms / 1000, UTC).isoformat(timespec="milliseconds")
        if effect.due_at != due_at.replace("+00:00", "Z"):
            what = f"run {run.run_id} was called as due at {effect.due_at}, it was due at {due_at}"
            yield Violation(promise="I2", what=what)


def overrides_are_kept(history: History) -> Iterator[Violation]:
    """I5: a manual run, and each run of a backfill, has the args and the overlap policy that its request was
    acknowledged with. A redrive gives it the policy of its job again."""
    latest = latest_state(history)
    runs = latest.runs
    redriven = redriven_runs(history)
    asked = {one.subject: one for one in history.operations if one.answer == "ok"}
    for run in runs.values():
        operation = asked.get(backfill_of(run.run_id) or run.run_id)
        if operation is None or operation.kind not in ("run_now", "backfill"):
            continue
        args = _own_args(latest, run)
        if args != operation.args:
            yield Violation(promise="I5", what=f"run {run.run_id} has args {args}, {operation.args} were asked for")
        is_own = operation.kind == "run_now" or operation.overlap_policy is not None
        if is_own and run.overlap_policy != operation.overlap_policy and run.run_id not in redriven:
            what = f"run {run.run_id} has overlap policy {run.overlap_policy}, asked for was {operation.overlap_policy}"
            yield Violation(promise="I5", what=what)


def allowed_is_not_dropped(history: History) -> Iterator[Violation]:
    """I7: a run that was asked for by hand with a policy that drops nothing is not skipped for another; of a backfill
    that is so if nobody said otherwise. (`replace` drops what waits, whatever that is.)"""
    latest = latest_state(history)
    jobs, runs = latest.jobs, latest.runs
    asked = {one.subject: one.overlap_policy for one in history.operations if one.kind in ("run_now", "backfill")}
    before = {run_id: asked.get(backfill_of(run_id) or run_id) for run_id in redriven_runs(history)}
    replacing = {run.run_id for run in runs.values() if _policy_of(run, jobs, before) == "replace"}
    for run in runs.values():
        word, _, cause = (run.reason or "").partition(": ")
        if run.state is not RunState.SKIPPED or word != SkipReason.OVERLAP or cause in replacing:
            continue
        if run.overlap_policy in ("allow", "queue_all"):
            yield Violation(promise="I7", what=f"run {run.run_id} may wait ({run.overlap_policy}) and is {run.reason}")


def _policy_of(run: Run, jobs: Mapping[str, Job], before_redrive: Mapping[str, str | None]) -> str | None:
    """Before it was redriven, if it was: after that it waits."""
    job = jobs.get(run.job_id)
    own = before_redrive.get(run.run_id, run.overlap_policy)
    return own or (None if job is None else job.overlap_policy)


def _own_args(state: FinalState, run: Run) -> str | None:
    args = state.backfills.get(backfill_of(run.run_id) or "", run).args
    return None if args is None else args.decode()
