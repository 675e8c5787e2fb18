"""I10: each checker of reads passes what linearizable registers do, and catches what they cannot."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.reads import (
    job_names_are_linearizable,
    listed_names_are_unique,
    read_indexes_are_monotonic,
    run_reads_are_monotonic,
    same_index_reads_agree,
)
from chaos.checkers.verdict import Checker
from chaos.history.events import History, JobAutoChanged, Observation, Operation, OperationKind, Pruned

JOB, OTHER, NAME = "job1", "job2", "backup"
EMPTY = History(
    operations=[],
    truth=[],
    calls=[],
    call_ends=[],
    faults=[],
    states=[],
    healed_s=50.0,
    leader_agreed_s=51.0,
    end_s=95.0,
    epoch_ms=0,
)


def operation(kind: OperationKind, from_s: float, until_s: float, **changes: Any) -> Operation:
    values = {"kind": kind, "node": "n1", "invoked_s": from_s, "ended_s": until_s, "result": "ok"}
    return Operation(**{**values, **changes})


def create(from_s: float, until_s: float, job_id: str | None = JOB, **changes: Any) -> Operation:
    return operation("create", from_s, until_s, **{"subject": job_id, "name": NAME, **changes})


def taken(from_s: float, until_s: float) -> Operation:
    return create(from_s, until_s, None, result="fail", error_status=409)


def delete(from_s: float, until_s: float, **changes: Any) -> Operation:
    return operation("delete", from_s, until_s, **{"subject": JOB, **changes})


def seen(*job_ids: str, version: int = 1, index: int | None = None, stale_s: float = 0.0) -> Observation:
    jobs = dict.fromkeys(job_ids, (NAME, version))
    return Observation(applied_index=index, stale_s=stale_s, jobs=jobs)


def read(from_s: float, until_s: float, what: Observation, **changes: Any) -> Operation:
    return operation("read", from_s, until_s, **{"subject": JOB, "observed": what, **changes})


def listed(from_s: float, until_s: float, what: Observation, **changes: Any) -> Operation:
    return operation("list", from_s, until_s, **{"observed": what, **changes})


def read_run(from_s: float, until_s: float, run: tuple[str, int] | None, **changes: Any) -> Operation:
    return operation("read_run", from_s, until_s, subject="r1", observed=replace(seen(), run=run), **changes)


def history(*operations: Operation) -> History:
    return replace(EMPTY, operations=operations)


def forgotten(at_s: float) -> History:
    made = history(operation("run_now", 0, 1, subject="r1"), read_run(2, 3, None))
    return replace(made, truth=[Pruned(index=9, at_s=at_s, run_id="r1", job_id=JOB)])


FOUND, NOTHING = seen(JOB), seen()
LOST_CREATE = create(0, 1, None, result="info")
LOST_DELETE = delete(2, 3, result="info")

GOOD: dict[str, History] = {
    "a life": history(
        create(0, 1), read(1, 2, FOUND), taken(1, 2), listed(2, 3, FOUND), delete(3, 4), read(5, 6, NOTHING)
    ),
    "a name that is free again": history(create(0, 1), delete(2, 3), create(4, 5, OTHER), listed(6, 7, seen(OTHER))),
    "one of two creates": history(create(0, 3), create(1, 2, OTHER, result="fail", error_status=409)),
    "a refusal that came before its time": history(create(0, 5), taken(1, 2)),
    "a delete under way": history(create(0, 1), delete(2, 9), read(3, 4, FOUND), read(5, 6, NOTHING)),
    "a lost create that happened": history(LOST_CREATE, listed(2, 3, FOUND), taken(4, 5)),
    "a lost create that happened late": history(LOST_CREATE, listed(2, 3, NOTHING), listed(4, 5, FOUND)),
    "a lost create that did not": history(LOST_CREATE, create(2, 3, OTHER), listed(4, 5, seen(OTHER))),
    "a lost delete that happened late": history(create(0, 1), LOST_DELETE, read(4, 5, FOUND), read(6, 7, NOTHING)),
    "a lost delete that did not": history(create(0, 1), LOST_DELETE, read(4, 5, FOUND)),
    "a refused create that did nothing": history(
        create(0, 1, None, result="fail", error_status=503), listed(2, 3, NOTHING)
    ),
    "a second delete": history(create(0, 1), delete(2, 3), delete(4, 5, result="fail", error_status=404)),
    "a local read as stale as it says": history(create(0, 1), listed(3, 4, seen(stale_s=2.5), local=True)),
    "pages": history(create(0, 1), listed(2, 3, replace(NOTHING, complete=False))),
    "reads alike": history(read(0, 1, seen(JOB, index=5)), read(0, 1, seen(JOB, index=5)), create(-1, 0)),
    "indexes": history(read(0, 1, seen(JOB, index=5)), read(0.5, 2, seen(JOB, index=4)), create(0, 0.1)),
    "a local index": history(
        listed(0, 1, seen(index=9)), listed(2, 3, seen(index=5, stale_s=1.5), local=True), listed(4, 5, seen(index=9))
    ),
    "a run": history(
        operation("run_now", 0, 1, subject="r1"),
        read_run(2, 3, ("claimed", 1)),
        read_run(3.5, 4, ("queued", 1)),
        read_run(4, 5, None, local=True),
        read_run(5.5, 6, ("succeeded", 2)),
    ),
    "a run that was forgotten": forgotten(2.5),
}

BAD: list[tuple[str, Checker, History, str]] = [
    ("a run that is to be forgotten", run_reads_are_monotonic, forgotten(4.5), "was not found"),
    ("two creates of one name", job_names_are_linearizable, history(create(0, 1), create(2, 3, OTHER)), "create job2"),
    ("two creates at once", job_names_are_linearizable, history(create(0, 3), create(1, 2, OTHER)), "create job"),
    (
        "refused without reason",
        job_names_are_linearizable,
        history(create(0, 1), delete(2, 3), taken(4, 5)),
        "held by nobody",
    ),
    (
        "a stale read",
        job_names_are_linearizable,
        history(create(0, 1), delete(2, 3), read(4, 5, FOUND)),
        "held by nobody",
    ),
    ("a stale absence", job_names_are_linearizable, history(create(0, 1), read(2, 3, NOTHING)), "held by job1"),
    (
        "a job missing in a list",
        job_names_are_linearizable,
        history(create(0, 1), listed(2, 3, NOTHING)),
        "found nobody",
    ),
    (
        "a deleted job in a list",
        job_names_are_linearizable,
        history(create(0, 1), delete(2, 3), listed(4, 5, FOUND)),
        "job1",
    ),
    (
        "a read that goes back",
        job_names_are_linearizable,
        history(create(0, 1), LOST_DELETE, read(4, 5, NOTHING), read(6, 7, FOUND)),
        "version 1 of job1",
    ),
    (
        "a job that comes back",
        job_names_are_linearizable,
        history(create(0, 1), delete(2, 9), read(3, 4, NOTHING), read(5, 6, FOUND)),
        "held by nobody",
    ),
    (
        "a wrong version",
        job_names_are_linearizable,
        history(create(0, 1), read(2, 3, seen(JOB, version=2))),
        "version 2",
    ),
    (
        "a delete of nothing",
        job_names_are_linearizable,
        history(create(0, 1), delete(2, 3), delete(4, 5)),
        "delete job1",
    ),
    (
        "a delete that found nothing",
        job_names_are_linearizable,
        history(create(0, 1), delete(2, 3, result="fail", error_status=404)),
        "holds_not",
    ),
    (
        "staler than it says",
        job_names_are_linearizable,
        history(create(0, 1), listed(3, 4, seen(stale_s=1.5), local=True)),
        "found nobody",
    ),
    (
        "stale, and nobody had allowed it",
        job_names_are_linearizable,
        history(create(0, 1), listed(3, 4, seen(stale_s=9.0))),
        "found nobody",
    ),
    (
        "an old index, and nobody had allowed it",
        read_indexes_are_monotonic,
        history(listed(0, 1, seen(index=9)), listed(3, 4, seen(index=5, stale_s=9.0))),
        "at 5",
    ),
    (
        "one lost create, two jobs",
        job_names_are_linearizable,
        history(LOST_CREATE, listed(2, 3, FOUND), listed(4, 5, seen(OTHER))),
        "held by job1",
    ),
    ("two of a name in a list", listed_names_are_unique, history(listed(0, 1, seen(JOB, OTHER))), "more than once"),
    (
        "an index falls",
        read_indexes_are_monotonic,
        history(read(0, 1, seen(JOB, index=5)), read(2, 3, seen(JOB, index=4))),
        "at 4",
    ),
    (
        "a local index is too old",
        read_indexes_are_monotonic,
        history(listed(0, 1, seen(index=9)), listed(3, 4, seen(index=5, stale_s=1.5), local=True)),
        "at 5",
    ),
    (
        "one index, two answers",
        same_index_reads_agree,
        history(read(0, 1, seen(JOB, index=5)), listed(2, 3, seen(JOB, index=5, version=2))),
        "versions 1 and 2",
    ),
    (
        "one index, there and not there",
        same_index_reads_agree,
        history(create(0, 1), listed(2, 3, seen(JOB, index=5)), listed(4, 5, seen(index=5))),
        "is and is not",
    ),
    (
        "a run is forgotten",
        run_reads_are_monotonic,
        history(operation("run_now", 0, 1, subject="r1"), read_run(2, 3, None)),
        "was not found",
    ),
    (
        "a token falls",
        run_reads_are_monotonic,
        history(read_run(0, 1, ("claimed", 2)), read_run(2, 3, ("claimed", 1))),
        "token 1",
    ),
    (
        "a final run goes on",
        run_reads_are_monotonic,
        history(read_run(0, 1, ("succeeded", 1)), read_run(2, 3, ("claimed", 2))),
        "was succeeded",
    ),
]
CHECKERS = (
    job_names_are_linearizable,
    listed_names_are_unique,
    read_indexes_are_monotonic,
    same_index_reads_agree,
    run_reads_are_monotonic,
)


@pytest.mark.parametrize("good", GOOD.values(), ids=GOOD)
def test_what_can_have_happened_passes(good: History) -> None:
    assert [str(violation) for checker in CHECKERS for violation in checker(good)] == []


@pytest.mark.parametrize(("checker", "bad", "says"), [bad[1:] for bad in BAD], ids=[bad[0] for bad in BAD])
def test_what_cannot_is_caught(checker: Checker, bad: History, says: str) -> None:
    found = [str(violation) for violation in checker(bad)]
    assert any(says in one for one in found), found


def test_what_was_not_decided_is_no_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    at_once = [create(0, 9, f"job{number}") for number in range(12)]
    monkeypatch.setattr("chaos.checkers.reads.CONFIGURATIONS_MAX", 5)
    [violation] = job_names_are_linearizable(history(*at_once, listed(1, 2, seen("job12"))))
    assert not violation.decided


def resumed(from_s: float, until_s: float, version: int) -> Operation:
    return operation("resume", from_s, until_s, subject=JOB, version=version)


def test_a_resumed_job_that_pauses_itself_again_answers_with_that_version() -> None:
    paused_itself = JobAutoChanged(index=50, at_s=3.5, job_id=JOB, version=3)
    told = [create(0, 1), resumed(3, 4, version=3), read(5, 6, seen(JOB, version=3))]
    assert list(job_names_are_linearizable(replace(history(*told), truth=[paused_itself]))) == []
    assert list(job_names_are_linearizable(history(*told))), "two versions by one resume"
    before = replace(paused_itself, at_s=1.5)
    assert list(job_names_are_linearizable(replace(history(*told), truth=[before]))), (
        "it paused itself before it was resumed"
    )
