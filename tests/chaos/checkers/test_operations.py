"""Tests of the checkers for cancel, pause, update, delete and redrive."""

from collections.abc import Sequence
from dataclasses import replace

import pytest

from chaos.checkers.operations import (
    cancelled_runs_stop,
    cancels_are_durable,
    deleted_jobs_start_nothing,
    no_unrequested_redrives,
    old_definitions_start_nothing,
    paused_cluster_starts_nothing,
    redriven_runs_are_dispatched,
    redrives_are_durable,
)
from chaos.checkers.verdict import Checker
from chaos.history.events import Completed, History, Operation, Outage, Released, RunChanged, Truth
from statemachine.model.records import Run, RunKind, RunState
from tests.support.chaos.cases import (
    FIRST_CLAIM,
    REDRIVE,
    SECOND_CLAIM,
    InvalidCase,
    ValidCase,
    assert_violation,
    change_op,
    dead_run_history,
    params,
    redrive_op,
    redriven,
)
from tests.support.chaos.histories import (
    DELETED_JOB,
    GOOD,
    JOB,
    claimed,
    finished,
    operation,
    run,
    state,
    target_call,
    target_call_end,
    with_calls,
)

CANCELLED_ID = run(8).run_id


def cancelled(
    final: RunState = RunState.CANCELLED,
    *,
    effective: bool = True,
    starts_s: float = 8.0,
    ended_s: float | None = 9.5,
    outages: Sequence[Outage] = (),
) -> History:
    """Return a history in which a cancellation takes from 9 s to 10 s. The only attempt ran on n1."""
    operation = Operation(
        kind="cancel", node="n1", invoked_s=9.0, ended_s=10.0, result="ok", subject=CANCELLED_ID, effective=effective
    )
    ends = [] if ended_s is None else [target_call_end(8, at_s=ended_s, outcome="killed")]
    return replace(
        GOOD,
        operations=[operation],
        states=[state([run(8, final)])],
        calls=[target_call(8, at_s=starts_s)],
        call_ends=ends,
        outages=outages,
    )


def outage(kind: str, until_s: float) -> Outage:
    return Outage(node=target_call(8).node, from_s=9.2, until_s=until_s, kind=kind)  # type: ignore[arg-type]


def changed(*changes: Operation, runs: tuple[Run, ...], starts_s: tuple[float, ...]) -> History:
    """Return a history with these changes, in which each of `runs` starts at its time in `starts_s`."""
    calls = [replace(target_call(4), run_id=one.run_id, at_s=at_s) for one, at_s in zip(runs, starts_s, strict=True)]
    truth = [claimed(4, run_id=one.run_id, job_version=one.job_version) for one in runs]
    return replace(GOOD, operations=list(changes), states=[state(list(runs))], calls=calls, truth=truth)


OLD, NEW, MANUAL = run(4), run(6, job_version=2), run(8, job_version=2, kind=RunKind.MANUAL)
UPDATE = change_op("update", 4.0, 5.0)
PAUSE, RESUME = change_op("pause", 4.0, 5.0), change_op("resume", 7.0, 8.0, version=3)
STARTED_AFTER = changed(UPDATE, runs=(OLD,), starts_s=(5.1,))
REDELIVERED = replace(
    changed(UPDATE, runs=(run(4, job_version=2),), starts_s=(5.1,)), truth=[claimed(4), claimed(4, 2, job_version=2)]
)
"""The first claim, of version 1, starts after the update. The run is then redelivered with version 2."""
DEAD_AGAIN = run(4, RunState.DEAD)
QUEUED = run(4, RunState.QUEUED)


def after_refused_connection(*between: Truth) -> History:
    """Return a history in which attempt 1 cannot connect, and attempt 2, of version 1, starts after the update."""
    unsent = replace(finished(4), outcome="failed", is_unsent=True)
    truth = [claimed(4), unsent, *between, claimed(4, 2)]
    return replace(STARTED_AFTER, truth=truth, calls=[target_call(4, 2, at_s=5.1)])


def cluster_paused(call_s: float) -> History:
    """Return a history with one call, in which the cluster is paused from 3 s to 8 s."""
    pause = Operation(kind="pause_cluster", node="n1", invoked_s=2.0, ended_s=3.0, result="ok")
    resume = Operation(kind="resume_cluster", node="n1", invoked_s=8.0, ended_s=9.0, result="info")
    return replace(GOOD, operations=[pause, resume], calls=[target_call(8, at_s=call_s)])


def died_again(reason: str) -> History:
    death = RunChanged(index=41, at_s=41.0, run_id=REDRIVE.run_id, state=RunState.DEAD, reason=reason)
    return redriven(FIRST_CLAIM, REDRIVE, death, final=DEAD_AGAIN)


INVALID: list[InvalidCase] = [
    ("attempt starts in a paused cluster", paused_cluster_starts_nothing, cluster_paused(7.9), "effective-changes"),
    ("cancelled run succeeded", cancels_are_durable, cancelled(RunState.SUCCEEDED), "succeeded"),
    ("cancelled run is retried", cancels_are_durable, cancelled(RunState.RETRYING, effective=False), "retrying"),
    ("cancelled run is missing", cancels_are_durable, replace(cancelled(), states=[state([])]), "unknown"),
    (
        "attempt starts after cancellation",
        cancelled_runs_stop,
        cancelled(starts_s=10.5, ended_s=11.0),
        "started at 10.5",
    ),
    ("attempt continues after cancellation", cancelled_runs_stop, cancelled(ended_s=12.0), "until 12"),
    ("attempt never ends", cancelled_runs_stop, cancelled(ended_s=None), "until"),
    (
        "attempt continues after its node resumes",
        cancelled_runs_stop,
        cancelled(ended_s=15.0, outages=[outage("paused", 12.0)]),
        "until 15",
    ),
    (
        "run of an earlier definition",
        old_definitions_start_nothing,
        changed(UPDATE, runs=(OLD, NEW), starts_s=(5.1, 6.0)),
        OLD.run_id,
    ),
    (
        "retry after the update",
        old_definitions_start_nothing,
        replace(
            STARTED_AFTER,
            calls=[replace(STARTED_AFTER.calls[0], at_s=3.0), replace(STARTED_AFTER.calls[0], attempt=2, token=2)],
        ),
        "of version 1",
    ),
    (
        "retry of an attempt that could not connect",
        old_definitions_start_nothing,
        after_refused_connection(Released(index=3, run_id=OLD.run_id)),
        "of version 1",
    ),
    ("earlier definition, on another node", old_definitions_start_nothing, after_refused_connection(), "of version 1"),
    ("earlier definition, then redelivered", old_definitions_start_nothing, REDELIVERED, "of version 1"),
    (
        "dead again without an attempt",
        redriven_runs_are_dispatched,
        redriven(FIRST_CLAIM, REDRIVE, final=DEAD_AGAIN),
        "without an attempt",
    ),
    ("timed out without an attempt", redriven_runs_are_dispatched, died_again("run_timeout"), "without an attempt"),
    (
        "redriven twice without an attempt",
        redriven_runs_are_dispatched,
        redriven(FIRST_CLAIM, REDRIVE, replace(REDRIVE, index=42), SECOND_CLAIM),
        "index 40 but finished without",
    ),
    (
        "redriven with an old token",
        redriven_runs_are_dispatched,
        redriven(FIRST_CLAIM, REDRIVE, replace(SECOND_CLAIM, token=1)),
        "attempt 2 with token 1",
    ),
    (
        "redriven with an old attempt number",
        redriven_runs_are_dispatched,
        redriven(FIRST_CLAIM, REDRIVE, replace(SECOND_CLAIM, attempt=1)),
        "as attempt 1",
    ),
    (
        "redriven with the number of an attempt that finished without a call",
        redriven_runs_are_dispatched,
        replace(redriven(FIRST_CLAIM, finished(4), REDRIVE, replace(SECOND_CLAIM, attempt=1)), calls=[]),
        "as attempt 1",
    ),
    (
        "redriven with the number of an attempt that called its target and was fenced",
        redriven_runs_are_dispatched,
        redriven(FIRST_CLAIM, finished(4, code="fenced"), REDRIVE, replace(SECOND_CLAIM, attempt=1)),
        "as attempt 1",
    ),
    ("redrive not applied", redrives_are_durable, redriven(FIRST_CLAIM), "but had 0"),
    (
        "redrive applied before the request",
        redrives_are_durable,
        redriven(FIRST_CLAIM, replace(REDRIVE, at_s=20.0)),
        "but had 0",
    ),
    (
        "redrive count too high",
        redrives_are_durable,
        redriven(FIRST_CLAIM, REDRIVE, operations=[redrive_op("redrive_dead", redriven=2)]),
        "reported 2 runs",
    ),
    (
        "unrequested redrive",
        no_unrequested_redrives,
        redriven(FIRST_CLAIM, REDRIVE, operations=[]),
        "requested 0 times",
    ),
    (
        "two redrives for one request",
        no_unrequested_redrives,
        redriven(FIRST_CLAIM, REDRIVE, SECOND_CLAIM, replace(REDRIVE, index=50)),
        "redriven 2 times",
    ),
    (
        "started after deletion",
        deleted_jobs_start_nothing,
        with_calls(target_call(9, job_id=DELETED_JOB)),
        "was deleted at",
    ),
]
VALID: list[ValidCase] = [
    ("redriven into an outage", redriven_runs_are_dispatched, died_again("unavailable: cannot connect")),
    ("request in flight at a cluster pause", paused_cluster_starts_nothing, cluster_paused(3.1)),
    ("attempt starts during the resume", paused_cluster_starts_nothing, cluster_paused(8.1)),
    (
        "slow 202 of a completed attempt",
        cancelled_runs_stop,
        replace(
            cancelled(ended_s=12.0),
            truth=[Completed(index=4, run_id=CANCELLED_ID, token=1, outcome="failed", code="ok")],
        ),
    ),
    ("durable cancellation", cancels_are_durable, cancelled()),
    ("attempt killed", cancelled_runs_stop, cancelled()),
    ("cancellation not yet effective", cancelled_runs_stop, cancelled(effective=False, ended_s=12.0)),
    ("suspended node", cancelled_runs_stop, cancelled(ended_s=12.5, outages=[outage("paused", 12.0)])),
    ("killed node", cancelled_runs_stop, cancelled(ended_s=None, outages=[outage("down", 12.0)])),
    ("started before the update", old_definitions_start_nothing, changed(UPDATE, runs=(OLD, NEW), starts_s=(4.9, 6.0))),
    (
        "only the new definition starts",
        old_definitions_start_nothing,
        replace(REDELIVERED, calls=[target_call(4, 2, at_s=5.1)]),
    ),
    (
        "suspended between the lease check and the call",
        old_definitions_start_nothing,
        replace(
            REDELIVERED, preemptive_pauses=True, outages=[Outage(node="n1", from_s=4.0, until_s=5.05, kind="paused")]
        ),
    ),
    (
        "update not yet effective",
        old_definitions_start_nothing,
        changed(replace(UPDATE, effective=False), runs=(OLD,), starts_s=(5.1,)),
    ),
    (
        "indeterminate update",
        old_definitions_start_nothing,
        changed(replace(UPDATE, result="info", version=None), runs=(OLD,), starts_s=(5.1,)),
    ),
    ("redriven as a later attempt", redriven_runs_are_dispatched, redriven(FIRST_CLAIM, REDRIVE, SECOND_CLAIM)),
    (
        "redriven with the number of an attempt that never ran",
        redriven_runs_are_dispatched,
        replace(redriven(FIRST_CLAIM, REDRIVE, replace(SECOND_CLAIM, attempt=1)), calls=[]),
    ),
    (
        "redriven with the number of an attempt that has only a zombie report",
        redriven_runs_are_dispatched,
        replace(redriven(FIRST_CLAIM, finished(4, code="fenced"), REDRIVE, replace(SECOND_CLAIM, attempt=1)), calls=[]),
    ),
    ("redriven run waits", redriven_runs_are_dispatched, redriven(FIRST_CLAIM, REDRIVE, final=QUEUED)),
    (
        "redriven run cancelled",
        redriven_runs_are_dispatched,
        redriven(FIRST_CLAIM, REDRIVE, final=run(4, RunState.CANCELLED)),
    ),
    ("single redrive applied", redrives_are_durable, redriven(FIRST_CLAIM, REDRIVE, SECOND_CLAIM)),
    (
        "bulk redrive applied",
        redrives_are_durable,
        redriven(REDRIVE, operations=[redrive_op("redrive_dead", redriven=1)]),
    ),
    ("bulk redrive of no runs", redrives_are_durable, redriven(operations=[redrive_op("redrive_dead", redriven=0)])),
    ("rejected redrive", redrives_are_durable, redriven(operations=[redrive_op(result="fail", error_status=409)])),
    (
        "two redrives for two tries",
        no_unrequested_redrives,
        redriven(REDRIVE, replace(REDRIVE, index=50), operations=[redrive_op(tries=2)]),
    ),
    (
        "indeterminate bulk redrive",
        no_unrequested_redrives,
        redriven(REDRIVE, operations=[redrive_op("redrive_dead", result="info")]),
    ),
    ("retry of a deleted job", deleted_jobs_start_nothing, with_calls(target_call(8, 2, job_id=DELETED_JOB))),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_invalid_history_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


@pytest.mark.parametrize(("checker", "history"), params(VALID))
def test_valid_history_passes(checker: Checker, history: History) -> None:
    assert list(checker(history)) == []


def test_first_delivery_counts_whatever_its_attempt_number() -> None:
    change = replace(operation("delete", JOB), ended_s=9.5, effective=True)
    assert any(deleted_jobs_start_nothing(replace(dead_run_history("unstarted called"), operations=[change])))
    assert not any(deleted_jobs_start_nothing(replace(dead_run_history("failed called"), operations=[change])))
