"""Jobs end when they are to, and go or pause if they say so."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.job_end import completed_jobs_auto_delete, failing_jobs_auto_pause, schedule_limits_hold
from chaos.checkers.reads import job_names_are_linearizable
from chaos.checkers.ticks import every_tick_is_recorded, one_run_per_tick
from chaos.checkers.verdict import Checker
from chaos.history.events import Completed, Defined, Fired, History, JobAutoChanged, Observation, Operation
from node.interface import Run, RunState
from tests.support.chaos.histories import EPOCH_MS, GOOD, JOB, claimed, finished, job, operation, run, skip, state


def at_ms(at_s: float) -> int:
    return EPOCH_MS + round(at_s * 1000)


def over(
    *runs: Run,
    operations: Sequence[Operation] = (),
    truth: Sequence[Any] = (),
    next_s: float | None = None,
    **changes: Any,
) -> History:
    found = state(
        [replace_end(one) for one in runs],
        jobs={JOB: job(**changes)},
        next_ms={JOB: None if next_s is None else at_ms(next_s)},
    )
    return replace(GOOD, operations=list(operations), states=[found], truth=list(truth))


def replace_end(one: Run) -> Run:
    """Each is over a second after it was due."""
    return one if one.finished_ms is not None else run_over(one)


def run_over(one: Run) -> Run:
    values = {name: getattr(one, name) for name in one.__struct_fields__}
    return Run(**{**values, "finished_ms": one.due_ms + 1000})


DELETE: dict[str, Any] = {"after_completion": "delete"}
GONE: dict[str, Any] = {**DELETE, "deleted_ms": at_ms(9)}
THREE = [run(due_s) for due_s in (2, 4, 6)]
DEAD = [run(due_s, RunState.DEAD) for due_s in (2, 4)]
PAUSED_ITSELF = JobAutoChanged(index=50, at_s=50.0, job_id=JOB, version=2)
WENT = JobAutoChanged(index=8, at_s=8.0, job_id=JOB, version=None)
MADE = Defined(index=1, job_id=JOB, version=1, first_ms=at_ms(2), misfire_grace_s=60.0)


def completed(index: int) -> Completed:
    return Completed(index=index, run_id=f"6-{JOB}", token=1, outcome="succeeded", code="ok")


def read(at_s: float, version: int | None) -> Operation:
    seen = Observation(applied_index=None, stale_s=0.0, jobs={} if version is None else {JOB: (JOB, version)})
    return replace(operation("read", JOB), invoked_s=at_s, ended_s=at_s + 0.1, observed=seen)


CREATE = replace(operation("create", JOB), invoked_s=1.0, ended_s=2.0, name=JOB)

BAD: list[tuple[str, Checker, History, str]] = [
    ("a run too many", schedule_limits_hold, over(*THREE, max_runs=2), "made 3 runs"),
    ("a tick before its time", schedule_limits_hold, over(*THREE, starts_at_ms=at_ms(3)), "outside of its times"),
    ("a tick after it", schedule_limits_hold, over(*THREE, ends_at_ms=at_ms(5)), "outside of its times"),
    ("a job that ends too soon", every_tick_is_recorded, over(*THREE, max_runs=4), "neither run nor skip"),
    (
        "one that ends before its time",
        every_tick_is_recorded,
        over(*THREE, ends_at_ms=at_ms(9)),
        "neither run nor skip",
    ),
    (
        "a tick that is lost before the last",
        every_tick_is_recorded,
        over(run(2), run(6), max_runs=2, first_due_ms=None, truth=[MADE]),
        "neither run nor skip",
    ),
    ("one that stays", completed_jobs_auto_delete, over(*THREE, **DELETE), "has not gone"),
    (
        "one that goes before its last tick",
        completed_jobs_auto_delete,
        over(*THREE, ends_at_ms=at_ms(9), **GONE),
        "was not over",
    ),
    ("one that goes before its last run", completed_jobs_auto_delete, over(*THREE, max_runs=4, **GONE), "was not over"),
    (
        "one whose last run goes on",
        completed_jobs_auto_delete,
        over(*THREE, max_runs=3, truth=[claimed(6), WENT, replace(finished(6), index=9)], **GONE),
        "was not over",
    ),
    (
        "one that withdrew its last run",
        completed_jobs_auto_delete,
        over(*THREE[:2], run(6, RunState.SKIPPED, reason="superseded"), max_runs=3, **GONE),
        "was not over",
    ),
    (
        "one whose last run was to begin",
        completed_jobs_auto_delete,
        over(*THREE, max_runs=3, truth=[claimed(6), WENT, claimed(6, token=2, index=9)], **GONE),
        "was not over",
    ),
    (
        "one whose last run its target had taken over",
        completed_jobs_auto_delete,
        over(*THREE, max_runs=3, truth=[claimed(6), WENT, completed(9)], **GONE),
        "was not over",
    ),
    ("one that never said so", completed_jobs_auto_delete, over(*THREE, max_runs=3, deleted_ms=at_ms(9)), "not over"),
    ("one that dies on", failing_jobs_auto_pause, over(*DEAD, pause_on_failure=2), "is not paused"),
    (
        "one that pauses too soon",
        failing_jobs_auto_pause,
        over(*DEAD, pause_on_failure=3, version=2, truth=[claimed(2), claimed(4), PAUSED_ITSELF]),
        "paused itself",
    ),
    (
        "one that never said so",
        failing_jobs_auto_pause,
        over(*DEAD, truth=[claimed(2), PAUSED_ITSELF]),
        "paused itself",
    ),
    (
        "a read that does not see the pause",
        job_names_are_linearizable,
        over(truth=[PAUSED_ITSELF], operations=[CREATE, read(51.0, 1)]),
        "version 1",
    ),
    (
        "a read that sees it too soon",
        job_names_are_linearizable,
        over(truth=[PAUSED_ITSELF], operations=[CREATE, read(40.0, 2)]),
        "version 2",
    ),
    (
        "a read that finds what is gone",
        job_names_are_linearizable,
        over(truth=[replace(PAUSED_ITSELF, version=None)], operations=[CREATE, read(51.0, 1)]),
        "version 1",
    ),
]
GOOD_ONES: dict[str, tuple[Checker, History]] = {
    "as many runs as may be": (schedule_limits_hold, over(*THREE, max_runs=3)),
    "skips, which are no runs": (schedule_limits_hold, over(*THREE, skip(count=41), max_runs=3)),
    "ticks at its very ends": (schedule_limits_hold, over(*THREE, starts_at_ms=at_ms(2), ends_at_ms=at_ms(6))),
    "no tick after the last run": (
        every_tick_is_recorded,
        over(*THREE, max_runs=3, first_due_ms=None, truth=[MADE]),
    ),
    "no tick after the end": (every_tick_is_recorded, over(*THREE, ends_at_ms=at_ms(6))),
    "no tick before the beginning": (
        every_tick_is_recorded,
        over(*THREE[1:], starts_at_ms=at_ms(3), ends_at_ms=at_ms(6), first_due_ms=at_ms(4)),
    ),
    "one that went by a clock that is behind": (
        completed_jobs_auto_delete,
        over(
            *THREE[:2],
            run(6, finished_ms=at_ms(3600)),
            max_runs=3,
            truth=[claimed(6), finished(6), WENT, replace(finished(6, code="stale_token"), index=9)],
            **GONE,
        ),
    ),
    "one whose update had withdrawn a run": (
        completed_jobs_auto_delete,
        over(*THREE, run(6, RunState.SKIPPED, reason="superseded"), version=2, ends_at_ms=at_ms(7), **GONE),
    ),
    "one whose target reports twice": (
        completed_jobs_auto_delete,
        over(*THREE, max_runs=3, truth=[claimed(6), completed(7), WENT, completed(9)], **GONE),
    ),
    "one that went": (completed_jobs_auto_delete, over(*THREE, max_runs=3, **GONE)),
    "one that went at its end": (completed_jobs_auto_delete, over(*THREE, ends_at_ms=at_ms(7), **GONE)),
    "one that was deleted by hand": (
        completed_jobs_auto_delete,
        over(*THREE, max_runs=4, operations=[operation("delete", JOB)], **GONE),
    ),
    "one that goes on": (completed_jobs_auto_delete, over(*THREE, next_s=96.0, **DELETE)),
    "one that has just ended": (completed_jobs_auto_delete, over(run(88), **DELETE)),
    "one that is paused": (failing_jobs_auto_pause, over(*DEAD, pause_on_failure=2, version=2, paused_ms=at_ms(8))),
    "one that does not die always": (failing_jobs_auto_pause, over(*DEAD, run(6), pause_on_failure=2)),
    "one that paused in time": (
        failing_jobs_auto_pause,
        over(*DEAD, pause_on_failure=2, version=2, truth=[claimed(2), claimed(4), PAUSED_ITSELF]),
    ),
    "reads before and after it": (
        job_names_are_linearizable,
        over(truth=[PAUSED_ITSELF], operations=[CREATE, read(48.0, 1), read(51.0, 2)]),
    ),
    "a name that is free again": (
        job_names_are_linearizable,
        over(
            truth=[replace(PAUSED_ITSELF, version=None)],
            operations=[CREATE, read(51.0, None), replace(CREATE, subject="job3", invoked_s=52.0, ended_s=53.0)],
        ),
    ),
}


@pytest.mark.parametrize(("checker", "bad", "says"), [bad[1:] for bad in BAD], ids=[bad[0] for bad in BAD])
def test_a_bad_history_is_caught(checker: Checker, bad: History, says: str) -> None:
    found = [str(violation) for violation in checker(bad)]
    assert any(says in one for one in found), found


@pytest.mark.parametrize(("checker", "good"), GOOD_ONES.values(), ids=GOOD_ONES)
def test_what_is_right_or_excused_passes(checker: Checker, good: History) -> None:
    assert [str(violation) for violation in checker(good)] == []


def test_fire_cut_short_by_max_runs_is_continued_but_not_repeated() -> None:
    first = Fired(index=1, job_id=JOB, runs_ms=[at_ms(2), at_ms(4)], skips=[])
    rest = replace(first, runs_ms=[at_ms(4)])
    assert not any(one_run_per_tick(over(truth=[first, rest], max_runs=1)))
    assert any(one_run_per_tick(over(truth=[first, first], max_runs=1)))
    assert any(one_run_per_tick(over(truth=[first, rest])))
