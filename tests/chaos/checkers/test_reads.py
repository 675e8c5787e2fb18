"""Tests of the checkers for linearizable reads, idempotency keys and invalid requests."""

from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.reads import (
    idempotency_keys_hold,
    invalid_requests_are_rejected,
    job_names_are_linearizable,
    listed_names_are_unique,
    read_indexes_are_monotonic,
    repeated_puts_create_one_job,
    repeats_are_accepted,
    run_reads_are_monotonic,
    same_index_reads_agree,
    writes_by_name_are_linearizable,
)
from chaos.checkers.verdict import Checker
from chaos.history.events import History, JobAutoChanged, JobRescheduled, Observation, Operation, OperationKind, Pruned
from tests.support.chaos.cases import (
    AUTO_PAUSED,
    REDRIVEN_RUN,
    InvalidCase,
    ValidCase,
    assert_violation,
    change_op,
    job_history,
    params,
    redrive_op,
    redriven,
)
from tests.support.chaos.histories import DELETED_JOB, GOOD, JOB, operation


def read_version(at_s: float, version: int) -> Operation:
    seen = Observation(applied_index=round(at_s), stale_s=0.0, jobs={JOB: ("j", version)})
    return Operation(
        kind="read", node="n1", invoked_s=at_s, ended_s=at_s + 0.1, result="ok", subject=JOB, observed=seen
    )


def name_violations(*operations: Operation) -> list[str]:
    create = Operation(kind="create", node="n1", invoked_s=0, ended_s=1, result="ok", subject=JOB, name="j")
    return [op.message for op in job_names_are_linearizable(replace(GOOD, operations=[create, *operations]))]


def read_job(at_s: float, version: int | None) -> Operation:
    seen = Observation(applied_index=None, stale_s=0.0, jobs={} if version is None else {JOB: (JOB, version)})
    return replace(operation("read", JOB), invoked_s=at_s, ended_s=at_s + 0.1, observed=seen)


CREATE = replace(operation("create", JOB), invoked_s=1.0, ended_s=2.0, name=JOB)
OTHER, NAME = "job2", "backup"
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


def timed_op(kind: OperationKind, from_s: float, until_s: float, **changes: Any) -> Operation:
    values = {"kind": kind, "node": "n1", "invoked_s": from_s, "ended_s": until_s, "result": "ok"}
    return Operation(**{**values, **changes})


def create_op(from_s: float, until_s: float, job_id: str | None = JOB, **changes: Any) -> Operation:
    return timed_op("create", from_s, until_s, **{"subject": job_id, "name": NAME, **changes})


def conflict(from_s: float, until_s: float) -> Operation:
    return create_op(from_s, until_s, None, result="fail", error_status=409)


def delete(from_s: float, until_s: float, **changes: Any) -> Operation:
    return timed_op("delete", from_s, until_s, **{"subject": JOB, **changes})


def observation(*job_ids: str, version: int = 1, index: int | None = None, stale_s: float = 0.0) -> Observation:
    jobs = dict.fromkeys(job_ids, (NAME, version))
    return Observation(applied_index=index, stale_s=stale_s, jobs=jobs)


def read(from_s: float, until_s: float, observed: Observation, **changes: Any) -> Operation:
    return timed_op("read", from_s, until_s, **{"subject": JOB, "observed": observed, **changes})


def listed(from_s: float, until_s: float, observed: Observation, **changes: Any) -> Operation:
    return timed_op("list", from_s, until_s, **{"observed": observed, **changes})


def read_run(from_s: float, until_s: float, run: tuple[str, int] | None, **changes: Any) -> Operation:
    return timed_op("read_run", from_s, until_s, subject="r1", observed=replace(observation(), run=run), **changes)


def history(*operations: Operation) -> History:
    return replace(EMPTY, operations=operations)


def pruned_at(at_s: float) -> History:
    created = history(timed_op("run_now", 0, 1, subject="r1"), read_run(2, 3, None))
    return replace(created, truth=[Pruned(index=9, at_s=at_s, run_id="r1", job_id=JOB)])


FOUND, NOTHING = observation(JOB), observation()
LOST_CREATE = create_op(0, 1, None, result="info")
LOST_DELETE = delete(2, 3, result="info")
LINEARIZABLE: dict[str, History] = {
    "job lifecycle": history(
        create_op(0, 1), read(1, 2, FOUND), conflict(1, 2), listed(2, 3, FOUND), delete(3, 4), read(5, 6, NOTHING)
    ),
    "name reused": history(create_op(0, 1), delete(2, 3), create_op(4, 5, OTHER), listed(6, 7, observation(OTHER))),
    "one of two creates wins": history(create_op(0, 3), create_op(1, 2, OTHER, result="fail", error_status=409)),
    "conflict with a concurrent create": history(create_op(0, 5), conflict(1, 2)),
    "reads during a delete": history(create_op(0, 1), delete(2, 9), read(3, 4, FOUND), read(5, 6, NOTHING)),
    "indeterminate create applied": history(LOST_CREATE, listed(2, 3, FOUND), conflict(4, 5)),
    "indeterminate create applied late": history(LOST_CREATE, listed(2, 3, NOTHING), listed(4, 5, FOUND)),
    "indeterminate create not applied": history(LOST_CREATE, create_op(2, 3, OTHER), listed(4, 5, observation(OTHER))),
    "indeterminate delete applied late": history(create_op(0, 1), LOST_DELETE, read(4, 5, FOUND), read(6, 7, NOTHING)),
    "indeterminate delete not applied": history(create_op(0, 1), LOST_DELETE, read(4, 5, FOUND)),
    "failed create has no effect": history(
        create_op(0, 1, None, result="fail", error_status=503), listed(2, 3, NOTHING)
    ),
    "second delete fails": history(create_op(0, 1), delete(2, 3), delete(4, 5, result="fail", error_status=404)),
    "local read within its staleness": history(create_op(0, 1), listed(3, 4, observation(stale_s=2.5), local=True)),
    "incomplete page": history(create_op(0, 1), listed(2, 3, replace(NOTHING, complete=False))),
    "equal reads at one index": history(
        read(0, 1, observation(JOB, index=5)), read(0, 1, observation(JOB, index=5)), create_op(-1, 0)
    ),
    "concurrent indexes": history(
        read(0, 1, observation(JOB, index=5)), read(0.5, 2, observation(JOB, index=4)), create_op(0, 0.1)
    ),
    "stale local index": history(
        listed(0, 1, observation(index=9)),
        listed(2, 3, observation(index=5, stale_s=1.5), local=True),
        listed(4, 5, observation(index=9)),
    ),
    "run lifecycle": history(
        timed_op("run_now", 0, 1, subject="r1"),
        read_run(2, 3, ("claimed", 1)),
        read_run(3.5, 4, ("queued", 1)),
        read_run(4, 5, None, local=True),
        read_run(5.5, 6, ("succeeded", 2)),
    ),
    "pruned run": pruned_at(2.5),
}
CHECKERS = (
    job_names_are_linearizable,
    listed_names_are_unique,
    read_indexes_are_monotonic,
    same_index_reads_agree,
    run_reads_are_monotonic,
)


def resumed(from_s: float, until_s: float, version: int) -> Operation:
    return timed_op("resume", from_s, until_s, subject=JOB, version=version)


def read_redriven(at_s: float, final: str, token: int) -> Operation:
    observed = Observation(applied_index=int(at_s), stale_s=0.0, jobs={}, run=(final, token))
    return redrive_op("read_run", subject=REDRIVEN_RUN.run_id, invoked_s=at_s, ended_s=at_s + 0.1, observed=observed)


def with_request(kind: Any, **changes: Any) -> History:
    values = {"kind": kind, "node": "n1", "invoked_s": 1.0, "ended_s": 2.0, "result": "ok", "original_job_id": JOB}
    return replace(GOOD, operations=[Operation(**{**values, **changes})])


def repeat_with_delete(deleted_s: float, **changes: Any) -> History:
    history = with_request("repeat", **changes)
    delete = Operation(kind="delete", node="n1", invoked_s=deleted_s, ended_s=deleted_s + 0.1, result="ok", subject=JOB)
    return replace(history, operations=[*history.operations, delete])


def by_name(*steps: tuple[Any, dict[str, Any]]) -> History:
    """Return a history of consecutive requests for one name. The first creates the value "a"."""
    return history(
        *(
            Operation(kind=kind, node="n1", invoked_s=at_s, ended_s=at_s + 0.5, name="j", **{"result": "ok"} | fields)
            for at_s, (kind, fields) in enumerate([("put", {"value": "a", "created": True}), *steps])
        )
    )


NOT_THERE = {"result": "fail", "error_status": 404}
INVALID: list[InvalidCase] = [
    ("created twice", writes_by_name_are_linearizable, by_name(("put", {"value": "b", "created": True})), "put"),
    (
        "put conflicts",
        writes_by_name_are_linearizable,
        by_name(("put", {"result": "fail", "error_status": 409})),
        "409",
    ),
    ("stale get", writes_by_name_are_linearizable, by_name(("put", {"value": "b"}), ("get", {"value": "a"})), "get"),
    ("job vanishes", writes_by_name_are_linearizable, by_name(("remove", NOT_THERE)), "remove"),
    (
        "renamed job deleted",
        writes_by_name_are_linearizable,
        by_name(("rename", {"value": "a"}), ("remove", {})),
        "remove",
    ),
    (
        "reminder created again",
        repeated_puts_create_one_job,
        by_name(("remind", {"subject": JOB}), ("remind", {"subject": DELETED_JOB})),
        DELETED_JOB,
    ),
    (
        "read misses an auto-pause",
        job_names_are_linearizable,
        job_history(truth=[AUTO_PAUSED], operations=[CREATE, read_job(51.0, 1)]),
        "version 1",
    ),
    (
        "read sees an auto-pause too early",
        job_names_are_linearizable,
        job_history(truth=[AUTO_PAUSED], operations=[CREATE, read_job(40.0, 2)]),
        "version 2",
    ),
    (
        "read finds an auto-deleted job",
        job_names_are_linearizable,
        job_history(truth=[replace(AUTO_PAUSED, version=None)], operations=[CREATE, read_job(51.0, 1)]),
        "version 1",
    ),
    ("run missing before it is pruned", run_reads_are_monotonic, pruned_at(4.5), "was not found"),
    (
        "two creates of one name",
        job_names_are_linearizable,
        history(create_op(0, 1), create_op(2, 3, OTHER)),
        "create job2",
    ),
    (
        "two concurrent creates",
        job_names_are_linearizable,
        history(create_op(0, 3), create_op(1, 2, OTHER)),
        "create job",
    ),
    (
        "conflict on a free name",
        job_names_are_linearizable,
        history(create_op(0, 1), delete(2, 3), conflict(4, 5)),
        "held by no job",
    ),
    (
        "stale read",
        job_names_are_linearizable,
        history(create_op(0, 1), delete(2, 3), read(4, 5, FOUND)),
        "held by no job",
    ),
    ("stale not-found", job_names_are_linearizable, history(create_op(0, 1), read(2, 3, NOTHING)), "held by job1"),
    (
        "job missing from a list",
        job_names_are_linearizable,
        history(create_op(0, 1), listed(2, 3, NOTHING)),
        "found no job",
    ),
    (
        "deleted job in a list",
        job_names_are_linearizable,
        history(create_op(0, 1), delete(2, 3), listed(4, 5, FOUND)),
        "job1",
    ),
    (
        "read goes back in time",
        job_names_are_linearizable,
        history(create_op(0, 1), LOST_DELETE, read(4, 5, NOTHING), read(6, 7, FOUND)),
        "version 1 of job1",
    ),
    (
        "deleted job reappears",
        job_names_are_linearizable,
        history(create_op(0, 1), delete(2, 9), read(3, 4, NOTHING), read(5, 6, FOUND)),
        "held by no job",
    ),
    (
        "wrong version",
        job_names_are_linearizable,
        history(create_op(0, 1), read(2, 3, observation(JOB, version=2))),
        "version 2",
    ),
    (
        "second delete succeeds",
        job_names_are_linearizable,
        history(create_op(0, 1), delete(2, 3), delete(4, 5)),
        "delete job1",
    ),
    (
        "delete misses an existing job",
        job_names_are_linearizable,
        history(create_op(0, 1), delete(2, 3, result="fail", error_status=404)),
        "holds_not",
    ),
    (
        "staler than reported",
        job_names_are_linearizable,
        history(create_op(0, 1), listed(3, 4, observation(stale_s=1.5), local=True)),
        "found no job",
    ),
    (
        "stale linearizable list",
        job_names_are_linearizable,
        history(create_op(0, 1), listed(3, 4, observation(stale_s=9.0))),
        "found no job",
    ),
    (
        "old index in a linearizable list",
        read_indexes_are_monotonic,
        history(listed(0, 1, observation(index=9)), listed(3, 4, observation(index=5, stale_s=9.0))),
        "index 5 after 9",
    ),
    (
        "two jobs from one indeterminate create",
        job_names_are_linearizable,
        history(LOST_CREATE, listed(2, 3, FOUND), listed(4, 5, observation(OTHER))),
        "held by job1",
    ),
    (
        "duplicate name in a list",
        listed_names_are_unique,
        history(listed(0, 1, observation(JOB, OTHER))),
        "more than once",
    ),
    (
        "index decreases",
        read_indexes_are_monotonic,
        history(read(0, 1, observation(JOB, index=5)), read(2, 3, observation(JOB, index=4))),
        "index 4 after 5",
    ),
    (
        "local index too old",
        read_indexes_are_monotonic,
        history(listed(0, 1, observation(index=9)), listed(3, 4, observation(index=5, stale_s=1.5), local=True)),
        "index 5 after 9",
    ),
    (
        "two versions at one index",
        same_index_reads_agree,
        history(read(0, 1, observation(JOB, index=5)), listed(2, 3, observation(JOB, index=5, version=2))),
        "versions 1 and 2",
    ),
    (
        "present and absent at one index",
        same_index_reads_agree,
        history(create_op(0, 1), listed(2, 3, observation(JOB, index=5)), listed(4, 5, observation(index=5))),
        "present and absent",
    ),
    (
        "run missing",
        run_reads_are_monotonic,
        history(timed_op("run_now", 0, 1, subject="r1"), read_run(2, 3, None)),
        "was not found",
    ),
    (
        "token decreases",
        run_reads_are_monotonic,
        history(read_run(0, 1, ("claimed", 2)), read_run(2, 3, ("claimed", 1))),
        "to claimed (token 1)",
    ),
    (
        "finished run restarts",
        run_reads_are_monotonic,
        history(read_run(0, 1, ("succeeded", 1)), read_run(2, 3, ("claimed", 2))),
        "from succeeded",
    ),
    (
        "successful run is queued again",
        run_reads_are_monotonic,
        redriven(operations=[read_redriven(10.0, "succeeded", 1), read_redriven(20.0, "queued", 1)]),
        "to queued",
    ),
    ("repeat returns another job", idempotency_keys_hold, with_request("repeat", subject=DELETED_JOB), DELETED_JOB),
    ("misused key creates a job", idempotency_keys_hold, with_request("misuse", subject=DELETED_JOB), DELETED_JOB),
    ("misused key returns the first job", idempotency_keys_hold, with_request("misuse", subject=JOB), JOB),
    ("repeat of a deleted job accepted", repeats_are_accepted, repeat_with_delete(0.5, subject=JOB), "was deleted"),
    ("repeat rejected early", repeats_are_accepted, repeat_with_delete(3.0, result="fail", error_status=409), "409"),
    ("repeat rejected", repeats_are_accepted, with_request("repeat", result="fail", error_status=409), "409"),
    (
        "repeat rejected after an indeterminate try",
        repeats_are_accepted,
        with_request("repeat", result="info", error_status=422),
        "422",
    ),
    ("invalid request accepted", invalid_requests_are_rejected, with_request("excess"), "ok"),
    (
        "invalid request causes a 500",
        invalid_requests_are_rejected,
        with_request("excess", result="info", error_status=500),
        "500",
    ),
]
VALID: list[ValidCase] = [
    (
        "reads around an auto-pause",
        job_names_are_linearizable,
        job_history(truth=[AUTO_PAUSED], operations=[CREATE, read_job(48.0, 1), read_job(51.0, 2)]),
    ),
    (
        "name reused after an auto-delete",
        job_names_are_linearizable,
        job_history(
            truth=[replace(AUTO_PAUSED, version=None)],
            operations=[CREATE, read_job(51.0, None), replace(CREATE, subject="job3", invoked_s=52.0, ended_s=53.0)],
        ),
    ),
    (
        "dead run is queued again",
        run_reads_are_monotonic,
        redriven(operations=[read_redriven(10.0, "dead", 1), read_redriven(20.0, "queued", 1)]),
    ),
    ("repeat returns the same job", idempotency_keys_hold, with_request("repeat", subject=JOB)),
    ("indeterminate repeat", idempotency_keys_hold, with_request("repeat", result="info")),
    ("misused key rejected", idempotency_keys_hold, with_request("misuse", result="fail", error_status=409)),
    ("repeat of a deleted job", repeats_are_accepted, repeat_with_delete(0.5, result="fail", error_status=409)),
    (
        "lost delete by name",
        writes_by_name_are_linearizable,
        by_name(("remove", {"result": "info"}), ("get", {"value": "a"}), ("get", NOT_THERE)),
    ),
    ("repeat accepted", repeats_are_accepted, with_request("repeat", subject=JOB)),
    ("repeat without a response", repeats_are_accepted, with_request("repeat", result="fail")),
    (
        "invalid request rejected",
        invalid_requests_are_rejected,
        with_request("excess", result="fail", error_status=422),
    ),
    ("invalid request without a response", invalid_requests_are_rejected, with_request("excess", result="fail")),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_invalid_history_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


@pytest.mark.parametrize(("checker", "history"), params(VALID))
def test_valid_history_passes(checker: Checker, history: History) -> None:
    assert list(checker(history)) == []


def test_change_raises_the_version_by_at_most_one() -> None:
    assert (
        name_violations(read_version(2, 1), change_op("pause", 3, 4), change_op("pause", 5, 6), read_version(7, 2))
        == []
    )
    assert name_violations(change_op("pause", 3, 4), read_version(7, 1)) != [], "an acknowledged change must be visible"
    assert name_violations(change_op("pause", 3, 4, version=3)) != [], "a version was skipped"
    unknown = change_op("update", 3, 4, result="info", version=None, effective=None)
    assert name_violations(unknown, read_version(7, 1), read_version(9, 2)) == [], "it may take effect at any time"
    assert name_violations(unknown, read_version(7, 2), read_version(9, 1)) != [], "it cannot be undone"
    assert name_violations(change_op("pause", 3, 4, result="fail", error_status=404, version=None)) != [], (
        "the job existed"
    )


@pytest.mark.parametrize("valid", LINEARIZABLE.values(), ids=LINEARIZABLE)
def test_linearizable_history_passes_all_read_checkers(valid: History) -> None:
    assert [str(violation) for checker in CHECKERS for violation in checker(valid)] == []


def test_abandoned_search_is_undecided(monkeypatch: pytest.MonkeyPatch) -> None:
    at_once = [create_op(0, 9, f"job{number}") for number in range(12)]
    monkeypatch.setattr("chaos.checkers.reads.CONFIGURATIONS_MAX", 5)
    [violation] = job_names_are_linearizable(history(*at_once, listed(1, 2, observation("job12"))))
    assert not violation.decided


def test_resume_may_return_the_version_of_a_following_auto_pause() -> None:
    paused_itself = JobAutoChanged(index=50, at_s=3.5, job_id=JOB, version=3)
    operations = [create_op(0, 1), resumed(3, 4, version=3), read(5, 6, observation(JOB, version=3))]
    assert list(job_names_are_linearizable(replace(history(*operations), truth=[paused_itself]))) == []
    assert list(job_names_are_linearizable(history(*operations))), "one resume cannot add two versions"
    before = replace(paused_itself, at_s=1.5)
    assert list(job_names_are_linearizable(replace(history(*operations), truth=[before]))), (
        "the auto-pause preceded the resume"
    )


def test_a_read_may_find_the_version_of_a_reschedule() -> None:
    found = history(create_op(0, 1), read(5, 6, observation(JOB, version=2)))
    assert list(job_names_are_linearizable(found))
    rescheduled = JobRescheduled(index=50, at_s=3.5, job_id=JOB, version=2)
    assert list(job_names_are_linearizable(replace(found, truth=[rescheduled]))) == []
