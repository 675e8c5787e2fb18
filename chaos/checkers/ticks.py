"""I1, I2: each due time of a job has one run or stands in one recorded skip, and there are no others.

What is expected is computed without the product (calendar_ticks.py).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any

import msgspec

from chaos.checkers.backfills import backfill_of
from chaos.history.calendar_oracle import CalendarOracle
from chaos.history.events import CalendarSet, Defined, FinalState, Fired, History, Operation, Violation
from chaos.history.queries import latest_state, requested_definitions, requested_retries
from chaos.history.tick_oracle import ticks_of
from node.interface import Job, JobRequest, Run, RunKind, RunState, SkipReason

BOUND_MS = 10_000
"""A tick that is due so long before the end must be accounted for."""
AHEAD_MS = 60_000
"""Runs are made no longer ahead of their time than this."""
CLOCKS_MS = 4_000
"""How far the wall clocks of the nodes may be off: first ticks are computed on them."""
TAKEN_BACK = (SkipReason.PAUSED.value, SkipReason.SUPERSEDED.value)


def one_run_per_tick(history: History) -> Iterator[Violation]:
    """I1: no tick was fired twice, nor both fired and skipped, by one definition of its job. A later one may come to a
    tick that an earlier one had fired ahead: there is one run of it all the same, since its name is the tick."""
    fires = _fires(history)
    seen = Counter((entry.job_id, entry.version, due_ms) for entry in fires for due_ms in entry.runs_ms)
    for (job_id, _, due_ms), count in seen.items():
        if count > 1:
            yield Violation(guarantee="one-run-per-tick", message=f"job {job_id} was fired {count} times for {due_ms}")
    for entry in fires:
        for from_ms, until_ms, _, reason in entry.skips:
            for job_id, version, due_ms in seen:
                if (job_id, version) == (entry.job_id, entry.version) and from_ms <= due_ms <= until_ms:
                    yield Violation(
                        guarantee="one-run-per-tick",
                        message=f"job {job_id}: {due_ms} has a run and is skipped ({reason})",
                    )


def _fires(history: History) -> list[Fired]:
    """Return the accepted Fires. `max_runs` may cut one short after its first tick; the next Fire then shows where."""
    limited = {job.job_id for job in latest_state(history).jobs.values() if job.max_runs is not None}
    next_start_ms: dict[tuple[str, int], int] = {}
    fires = []
    for entry in reversed(history.truth):
        if not isinstance(entry, Fired):
            continue
        key = entry.job_id, entry.version
        start_ms = min([*entry.runs_ms, *(skip[0] for skip in entry.skips)])
        cut_ms, next_start_ms[key] = next_start_ms.get(key, start_ms), start_ms
        if entry.job_id in limited and cut_ms > start_ms:
            runs_ms = [due_ms for due_ms in entry.runs_ms if due_ms < cut_ms]
            fires.append(replace(entry, runs_ms=runs_ms, skips=[skip for skip in entry.skips if skip[0] < cut_ms]))
        else:
            fires.append(entry)
    return fires


def every_tick_is_recorded(history: History) -> Iterator[Violation]:
    """I2: from a job's first tick up to shortly before the end (of a deleted job: up to the last tick that was
    accounted for; of one that has had all its runs: up to the last of them; of a paused one: up to where its pause
    began), no tick is missing, doubled or invented."""
    created = {
        entry.job_id: entry.first_ms for entry in history.truth if isinstance(entry, Defined) and entry.version == 1
    }
    for state in history.states:
        for job in state.jobs.values():
            yield from _faults_of_job(history, state, job, created.get(job.job_id, job.first_due_ms))


def _faults_of_job(history: History, state: FinalState, job: Job, first_ms: int | None) -> Iterator[Violation]:
    where = f"{state.node}: job {job.job_id}"
    begin_ms = max(job.created_ms, job.starts_at_ms or 0)
    until_ms = history.wall_ms(history.end_s) - BOUND_MS
    ticks = _ticks_between(job, begin_ms - CLOCKS_MS, history.wall_ms(history.end_s) + AHEAD_MS)
    if first_ms is None and job.deleted_ms is not None:
        return
    if not _is_first(first_ms, ticks, begin_ms):
        yield Violation(
            guarantee="no-silent-skips", message=f"{where}: first tick {first_ms}, made at {job.created_ms}"
        )
        return
    if first_ms is None:
        return
    accounted = Counter(_ticks_in(state, job.job_id, ticks))
    if has_reached_max_runs(state, job):
        until_ms = max(run.due_ms for run in scheduled_runs(state, job.job_id))
    elif job.deleted_ms is not None:
        until_ms = max(accounted, default=0)
    elif job.paused_ms is not None and job.first_due_ms is not None:
        until_ms = min(until_ms, job.first_due_ms - 1)
    # A change that is stamped by another clock may come to a tick that the creation took for past.
    earliest_ms = first_ms if job.version == 1 else min(first_ms, begin_ms - CLOCKS_MS)
    expected = {tick for tick in ticks if first_ms <= tick <= until_ms}
    for due_ms in sorted(expected - accounted.keys()):
        yield Violation(guarantee="no-silent-skips", message=f"{where}: tick {due_ms} has neither run nor skip")
    for due_ms, count in sorted(accounted.items()):
        if due_ms < 0:
            what = f"{where}: the range from {-due_ms} does not count the ticks without a record of their own"
            yield Violation(guarantee="no-silent-skips", message=what)
        elif due_ms < earliest_ms or due_ms not in ticks:
            yield Violation(guarantee="no-silent-skips", message=f"{where}: {due_ms} is no tick of it")
        elif count > 1:
            yield Violation(
                guarantee="no-silent-skips", message=f"{where}: tick {due_ms} is accounted for {count} times"
            )


def _ticks_between(job: Job, from_ms: int, until_ms: int) -> set[int]:
    if job.run_at_ms is not None:
        return {job.run_at_ms}
    ends_ms = until_ms if job.ends_at_ms is None else min(until_ms, job.ends_at_ms)
    return ticks_of(job.expressions, job.tz, max(from_ms, job.starts_at_ms or 0), ends_ms)


def has_reached_max_runs(state: FinalState, job: Job) -> bool:
    """Whether the job's `max_runs` is used up."""
    return job.max_runs is not None and counted_runs(state, job.job_id) >= job.max_runs


def counted_runs(state: FinalState, job_id: str) -> int:
    """Count the ticks that executed or still may, by their records. check_endings.py compares with the target."""
    dropped = (RunState.SKIPPED, RunState.CANCELLED)
    return sum(run.state not in dropped or bool(run.attempts) for run in scheduled_runs(state, job_id))


def scheduled_runs(state: FinalState, job_id: str) -> list[Run]:
    """The runs that were made of a job's ticks, whatever became of them; what was skipped from the beginning stands for
    a range."""
    return [
        run
        for run in state.runs.values()
        if run.job_id == job_id and run.kind is RunKind.SCHEDULED and run.until_ms is None
    ]


def _is_first(first_ms: int | None, ticks: set[int], begin_ms: int) -> bool:
    """The first tick after the job was made, on a clock that may be a little off; if that is beyond all that happened,
    it is not looked at."""
    surely_later = {tick for tick in ticks if tick > begin_ms + CLOCKS_MS}
    if first_ms in ticks:
        return first_ms <= min(surely_later, default=first_ms)
    return not surely_later and (first_ms is None or first_ms > max(ticks, default=0))


def _ticks_in(state: FinalState, job_id: str, ticks: set[int]) -> Iterator[int]:
    """What was made ahead of its time and taken back is accounted for by its own record, unless the job came past it
    once more."""
    runs = [run for run in state.runs.values() if run.job_id == job_id and run.kind is RunKind.SCHEDULED]
    single = {run.due_ms for run in runs if run.until_ms in (None, run.due_ms)}
    accounted = [tick for run in runs if not _was_taken_back(run) for tick in _ticks_of(run, ticks, single)]
    yield from accounted
    yield from {run.due_ms for run in runs if _was_taken_back(run)} - set(accounted)


def _was_taken_back(run: Run) -> bool:
    """A single tick that was skipped because its job was paused or changed, or cancelled before it began."""
    word = (run.reason or "").partition(": ")[0]
    if run.state is RunState.CANCELLED:
        return not run.attempts
    return run.state is RunState.SKIPPED and run.until_ms is None and word in TAKEN_BACK


def _ticks_of(run: Run, ticks: set[int], single: set[int]) -> Iterator[int]:
    """A skip stands for those of a range that have no record of their own (`single`); its count must fit, or the odd
    ones show as invented ticks."""
    if run.until_ms in (None, run.due_ms):
        yield run.due_ms
        return
    skipped = [tick for tick in ticks - single if run.due_ms <= tick <= run.until_ms]
    yield from skipped
    if len(skipped) != run.count:
        yield -run.due_ms


COUNTS_S = 20.0
"""A change of a calendar counts for what is proposed from then on; what was proposed before may be applied so much
later: a proposal is given up then."""


def calendars_are_obeyed(history: History) -> Iterator[Violation]:
    """I2: no tick became a run on a day that was excluded by every version of a calendar of its job that counted when
    it was fired, and none was skipped for a calendar whose versions all leave its day alone."""
    closed = CalendarOracle(history)
    jobs = {job.job_id: job for state in history.states for job in state.jobs.values() if job.exclude_calendars}
    for entry in history.truth:
        if not isinstance(entry, Fired) or entry.job_id not in jobs or entry.at_s is None:
            continue
        job, since_s = jobs[entry.job_id], entry.at_s - COUNTS_S
        for due_ms in entry.runs_ms:
            if not closed.may_be_allowed(job, due_ms, since_s, entry.at_s):
                what = f"job {job.job_id}: {due_ms} was fired at index {entry.index}, on a day that is excluded"
                yield Violation(guarantee="no-silent-skips", message=what)
        for from_ms, until_ms, _, reason in entry.skips:
            if not reason.startswith(SkipReason.CALENDAR):
                continue
            for due_ms in ticks_of(job.expressions, job.tz, from_ms, until_ms):
                if not closed.may_be_excluded(job, due_ms, since_s, entry.at_s):
                    what = f"job {job.job_id}: {due_ms} was skipped at index {entry.index}, on a day that is open"
                    yield Violation(guarantee="no-silent-skips", message=what)


def calendars_are_durable(history: History) -> Iterator[Violation]:
    """I5: a calendar that was acknowledged was set, at that version; and its versions count up by one."""
    known = {(entry.name, entry.version) for entry in history.truth if isinstance(entry, CalendarSet)}
    for operation in history.operations:
        if operation.kind != "calendar" or operation.result != "ok" or operation.version is None:
            continue
        # Whoever reads it back may find what another client has made of it since.
        if not {(operation.subject, version) for version in range(1, operation.version + 1)} <= known:
            what = f"calendar {operation.subject} was acknowledged as version {operation.version}, never set"
            yield Violation(guarantee="durability", message=what)


# I2, I5: the cluster stores the definitions that clients sent, and drops a run only for a reason they asked for.
# Many checkers read a job's policy from the final state. That is sound only because it is compared with the request
# here.

_DEFAULTED = ("tz", "misfire_policy")
"""The server chooses these when the request leaves them out."""


def stored_jobs_match_requests(history: History) -> Iterator[Violation]:
    """I5: every stored job equals, field by field, the last acknowledged definition or one whose outcome is unknown."""
    jobs = latest_state(history).jobs
    for job_id, drafts in requested_definitions(history, current=True).items():
        if job_id in jobs and (fields := min((_differences(jobs[job_id], draft) for draft in drafts), key=len)):
            yield Violation(
                guarantee="durability", message=f"job {job_id} differs from its request in {', '.join(fields)}"
            )


def _differences(job: Job, draft: JobRequest) -> list[str]:
    expected: dict[str, Any] = msgspec.structs.asdict(draft) | {
        "max_retries": requested_retries(draft),
        "args": msgspec.json.encode(draft.args),
        "expressions": (draft.schedule,) if isinstance(draft.schedule, str) else tuple(draft.schedule or ()),
        "exclude_calendars": tuple(draft.exclude_calendars),
    }
    for name in ("run_at", "starts_at", "ends_at"):
        expected[f"{name}_ms"] = expected[name] and round(datetime.fromisoformat(expected[name]).timestamp() * 1000)
    return [
        name
        for name, value in expected.items()
        if getattr(job, name, value) != value and not (value is None and name in _DEFAULTED)
    ]


def dropped_runs_have_a_cause(history: History) -> Iterator[Violation]:
    """I2: a run is skipped or cancelled only for a reason that its job's definition or a client's request allows."""
    requested = requested_definitions(history)
    operations = [one for one in history.operations if one.result != "fail" and one.observed is None]
    for run in latest_state(history).runs.values():
        if run.state not in (RunState.SKIPPED, RunState.CANCELLED) or run.job_id not in requested:
            continue
        subjects = (run.job_id, run.run_id, backfill_of(run.run_id) or run.run_id)
        relevant = [one for one in operations if one.subject in subjects or one.job_id == run.job_id]
        if not _has_cause(run, requested[run.job_id], relevant):
            what = f"run {run.run_id} is {run.state.value} ({run.reason}), which no definition or request allows"
            yield Violation(guarantee="no-silent-skips", message=what)


def _has_cause(run: Run, drafts: Sequence[JobRequest], operations: Sequence[Operation]) -> bool:
    kinds = {one.kind for one in operations}
    policies = {one.overlap_policy for one in operations} | {draft.overlap_policy for draft in drafts}
    if run.state is RunState.CANCELLED:
        return bool(kinds & {"cancel", "cancel_backfill", "delete"}) or "replace" in policies
    paused = "pause" in kinds or any(draft.pause_on_failure for draft in drafts)
    causes = {
        "misfire": True,  # judged by check_clocks.py and check_catch_up.py
        "overlap": bool(policies - {None, "allow"}) or any(draft.max_concurrent for draft in drafts),
        "deadline": any(draft.start_deadline_s for draft in drafts),
        "calendar": any(draft.exclude_calendars for draft in drafts),
        "paused": paused,
        "superseded": paused or bool(kinds & {"update", "delete"}),
    }
    return causes.get((run.reason or "").partition(":")[0], False)
