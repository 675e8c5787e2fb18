"""Backfills: each runs every tick of its range once and no other, whatever crashes meanwhile, and nothing more once it
is cancelled.

The ticks of a range are computed without the product (calendar_ticks.py, closed_days.py).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime

from chaos.checkers.retention import STAYS_MS
from chaos.history.calendar_oracle import CalendarOracle
from chaos.history.events import (
    BackfillCancelled,
    BackfillRange,
    BackfillStepped,
    Claimed,
    FinalState,
    History,
    Operation,
    Redriven,
    Violation,
)
from chaos.history.queries import latest_state, redriven_runs
from chaos.history.tick_oracle import ticks_of
from node.interface import FINAL_STATES, Backfill, Job, Run, RunKind, RunState, SkipReason

STEPPED_S = 12.0
"""So long after the healing, and after the end of its last run, a backfill has gone on."""


def backfills_cover_their_range(history: History) -> Iterator[Violation]:
    """I2: the runs of a backfill are those of the ticks of its range, on days that are open, one each; of one that was
    cancelled those of the first of them."""
    closed = CalendarOracle(history)
    for state in history.states:
        runs = _runs_by_backfill(state)
        for backfill in state.backfills.values():
            job = state.jobs.get(backfill.job_id)
            if job is not None:
                yield from _flaws_of_runs(state.node, backfill, job, runs.get(backfill.backfill_id, []), closed)


def _flaws_of_runs(
    node: str, backfill: Backfill, job: Job, runs: list[Run], closed: CalendarOracle
) -> Iterator[Violation]:
    where = f"{node}: backfill {backfill.backfill_id} of job {job.job_id}"
    ticks_ms = _ticks_of(job, backfill.from_ms, backfill.to_ms)
    made_ms = sorted(run.due_ms for run in runs)
    if len(made_ms) != backfill.made:
        yield Violation(
            guarantee="no-silent-skips", message=f"{where} has {len(made_ms)} runs, and says {backfill.made}"
        )
    for due_ms in made_ms:
        if due_ms not in ticks_ms:
            yield Violation(
                guarantee="no-silent-skips", message=f"{where} has a run of {due_ms}, which is no tick of its range"
            )
    until_ms = backfill.to_ms if backfill.state == "completed" else max(made_ms, default=0)
    for due_ms in sorted(ticks_ms - set(made_ms)):
        if due_ms < until_ms and not closed.may_be_excluded(job, due_ms):
            yield Violation(guarantee="no-silent-skips", message=f"{where} has no run of {due_ms}")
    for due_ms in made_ms:
        if not closed.may_be_allowed(job, due_ms):
            yield Violation(
                guarantee="no-silent-skips", message=f"{where} has a run of {due_ms}, on a day that is excluded"
            )


def backfills_finish(history: History) -> Iterator[Violation]:
    """I4: a backfill is completed when all its runs are over, and is cancelled by nobody but a client or the delete of
    its job; soon after the healing it is one or the other."""
    asked = {one.subject for one in history.operations if one.kind in ("cancel_backfill", "delete")}
    redriven = redriven_runs(history)
    for state in history.states:
        runs = _runs_by_backfill(state)
        for backfill in state.backfills.values():
            where = f"{state.node}: backfill {backfill.backfill_id}"
            if backfill.state == "cancelled" and not asked & {backfill.backfill_id, backfill.job_id}:
                yield Violation(
                    guarantee="at-least-once",
                    message=f"{where} is cancelled ({backfill.reason}), nobody asked for that",
                )
            made = runs.get(backfill.backfill_id, [])
            if backfill.state == "running" and _has_rested(history, made):
                what = f"{where} is running {STEPPED_S:.0f} s after the healing, and all its runs are over"
                yield Violation(guarantee="at-least-once", message=what)
            for run in made:
                open_ = backfill.state == "completed" and run.state not in FINAL_STATES
                if open_ and run.run_id not in redriven:
                    yield Violation(
                        guarantee="at-least-once", message=f"{where} is completed, its run {run.run_id} is {run.state}"
                    )


def _has_rested(history: History, runs: list[Run]) -> bool:
    ended_ms = max((run.finished_ms or 0 for run in runs), default=0)
    since_ms = max(ended_ms, history.wall_ms(history.healed_s))
    return (
        all(run.state in FINAL_STATES for run in runs) and history.wall_ms(history.end_s) - since_ms > STEPPED_S * 1000
    )


def backfills_match_requests(history: History) -> Iterator[Violation]:
    """I5: a backfill that was acknowledged is there, and what it is to fill; there is none that nobody asked for, by a
    dry run least of all."""
    asked = [one for one in history.operations if one.kind == "backfill" and one.result != "fail"]
    wanted = {one.backfill_range for one in asked}
    for state in history.states:
        for one in asked:
            found = state.backfills.get(one.subject or "")
            if found is None and _may_be_forgotten(history, state, one):
                continue
            if one.result == "ok" and (found is None or _asked_of(found) != one.backfill_range):
                what = f"{state.node}: backfill {one.subject} was acknowledged and is {found}"
                yield Violation(guarantee="durability", message=what)
        for backfill in state.backfills.values():
            if _asked_of(backfill) not in wanted:
                what = f"{state.node}: nobody asked for backfill {backfill.backfill_id} of job {backfill.job_id}"
                yield Violation(guarantee="durability", message=what)


def _may_be_forgotten(history: History, state: FinalState, backfill: Operation) -> bool:
    """Whether retention may have removed a deleted job's backfill."""
    job = None if backfill.backfill_range is None else state.jobs.get(backfill.backfill_range.job_id)
    rests_s = history.end_s - backfill.invoked_s
    return job is not None and job.deleted_ms is not None and rests_s >= STAYS_MS / 1000


def dry_runs_are_accurate(history: History) -> Iterator[Violation]:
    """I10: a dry run says how many ticks the range has, the first and the last, as computed apart; of jobs whose days
    off may have changed meanwhile, no more than all and no fewer than those that nothing ever excluded."""
    closed = CalendarOracle(history)
    jobs = {job.job_id: job for state in history.states for job in state.jobs.values()}
    for operation in history.operations:
        planned, asked = operation.planned, operation.backfill_range
        if planned is None or asked is None or asked.job_id not in jobs:
            continue
        job = jobs[asked.job_id]
        all_ms = _ticks_of(job, asked.from_ms, asked.to_ms)
        least_ms = {tick for tick in all_ms if not closed.may_be_excluded(job, tick)}
        told = (planned.count, planned.first_ms, planned.last_ms)
        exact = (len(all_ms), min(all_ms, default=None), max(all_ms, default=None))
        if told != exact if least_ms == all_ms else not len(least_ms) <= planned.count <= len(all_ms):
            what = f"a dry run at {operation.ended_s:.3f} of job {job.job_id} says {told}, there are {exact}"
            yield Violation(guarantee="linearizable-reads", message=what)


def cancelled_backfills_stop(history: History) -> Iterator[Violation]:
    """I8: once a backfill is cancelled it makes no run, and none of those that it made is handed out any more (but by a
    redrive); nor is a cancel that was acknowledged lost."""
    cancelled: dict[str, int] = {}
    redriven: set[str] = set()
    for entry in history.truth:
        match entry:
            case BackfillCancelled(backfill_id=backfill_id):
                cancelled[backfill_id] = entry.index
            case BackfillStepped(backfill_id=backfill_id, ticks_ms=ticks_ms) if backfill_id in cancelled and ticks_ms:
                what = f"backfill {backfill_id} made {len(ticks_ms)} runs at index {entry.index}, after its cancel"
                yield Violation(guarantee="effective-changes", message=what)
            case Redriven(run_id=run_id):
                redriven.add(run_id)
            case Claimed(run_id=run_id) if backfill_of(run_id) in cancelled and run_id not in redriven:
                what = f"run {run_id} was handed out at index {entry.index}, its backfill had been cancelled"
                yield Violation(guarantee="effective-changes", message=what)
    for operation in history.operations:
        if operation.kind == "cancel_backfill" and operation.result == "ok":
            yield from _lost_cancels(history, operation)


def _lost_cancels(history: History, operation: Operation) -> Iterator[Violation]:
    requests = [one for one in history.operations if one.kind == "backfill" and one.subject == operation.subject]
    for state in history.states:
        found = state.backfills.get(operation.subject or "")
        if found is None and any(_may_be_forgotten(history, state, one) for one in requests):
            continue
        if found is None or found.state != "cancelled":
            word = "unknown" if found is None else found.state
            what = f"{state.node}: backfill {operation.subject} is {word}, it was cancelled by {operation.ended_s:.3f}"
            yield Violation(guarantee="effective-changes", message=what)


def backfill_of(run_id: str) -> str | None:
    """The id of the backfill that a run belongs to, if it does: what follows the job's id and a b."""
    parts = run_id.split("-", 2)
    return parts[2][1:] if len(parts) == 3 and parts[2].startswith("b") else None


def _runs_by_backfill(state: FinalState) -> Mapping[str, list[Run]]:
    runs: defaultdict[str, list[Run]] = defaultdict(list)
    for run in state.runs.values():
        if run.kind is RunKind.BACKFILL:
            runs[backfill_of(run.run_id) or ""].append(run)
    return runs


def _ticks_of(job: Job, from_ms: int, to_ms: int) -> set[int]:
    if job.run_at_ms is not None:
        return {job.run_at_ms} if from_ms <= job.run_at_ms < to_ms else set()
    ends_ms = to_ms - 1 if job.ends_at_ms is None else min(to_ms - 1, job.ends_at_ms)
    return ticks_of(job.expressions, job.tz, max(from_ms, job.starts_at_ms or 0), ends_ms)


def _asked_of(backfill: Backfill) -> BackfillRange:
    return BackfillRange(job_id=backfill.job_id, from_ms=backfill.from_ms, to_ms=backfill.to_ms)


# Targets are told what they are called for, the run's own args and due time; and what is asked for by hand is run as
# it was asked for.


def targets_receive_args(history: History) -> Iterator[Violation]:
    """I5: a target is called with the args of its run, if somebody gave it some, else with those of its job. (Clients
    never change the args of a job.)"""
    latest = latest_state(history)
    jobs, runs = latest.jobs, latest.runs
    for effect in history.calls:
        run, job = runs.get(effect.run_id), jobs.get(effect.job_id)
        if run is None or job is None or effect.args is None:
            continue
        expected = _own_args(latest, run) or job.args.decode()
        if effect.args != expected:
            what = f"run {run.run_id} was called with {effect.args[:100]}, its args are {expected[:100]}"
            yield Violation(guarantee="durability", message=what)


def targets_receive_due_time(history: History) -> Iterator[Violation]:
    """I2: a target is told the due time of its run: of a tick that is made good, or filled, the tick's own."""
    runs = latest_state(history).runs
    for effect in history.calls:
        run = runs.get(effect.run_id)
        if run is None or effect.due_at is None:
            continue
        due_at = datetime.fromtimestamp(run.due_ms / 1000, UTC).isoformat(timespec="milliseconds")
        if effect.due_at != due_at.replace("+00:00", "Z"):
            what = f"run {run.run_id} was called as due at {effect.due_at}, it was due at {due_at}"
            yield Violation(guarantee="no-silent-skips", message=what)


def overrides_match_requests(history: History) -> Iterator[Violation]:
    """I5: a manual run, and each run of a backfill, has the args and the overlap policy that its request was
    acknowledged with. A redrive gives it the policy of its job again."""
    latest = latest_state(history)
    runs = latest.runs
    redriven = redriven_runs(history)
    asked = {one.subject: one for one in history.operations if one.result == "ok"}
    for run in runs.values():
        operation = asked.get(backfill_of(run.run_id) or run.run_id)
        if operation is None or operation.kind not in ("run_now", "backfill"):
            continue
        args = _own_args(latest, run)
        if args != operation.args:
            yield Violation(
                guarantee="durability", message=f"run {run.run_id} has args {args}, {operation.args} were asked for"
            )
        is_own = operation.kind == "run_now" or operation.overlap_policy is not None
        if is_own and run.overlap_policy != operation.overlap_policy and run.run_id not in redriven:
            what = f"run {run.run_id} has overlap policy {run.overlap_policy}, asked for was {operation.overlap_policy}"
            yield Violation(guarantee="durability", message=what)


def waiting_runs_are_not_skipped(history: History) -> Iterator[Violation]:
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
            yield Violation(
                guarantee="concurrency-limits",
                message=f"run {run.run_id} may wait ({run.overlap_policy}) and is {run.reason}",
            )


def _policy_of(run: Run, jobs: Mapping[str, Job], before_redrive: Mapping[str, str | None]) -> str | None:
    """Before it was redriven, if it was: after that it waits."""
    job = jobs.get(run.job_id)
    own = before_redrive.get(run.run_id, run.overlap_policy)
    return own or (None if job is None else job.overlap_policy)


def _own_args(state: FinalState, run: Run) -> str | None:
    args = state.backfills.get(backfill_of(run.run_id) or "", run).args
    return None if args is None else args.decode()
