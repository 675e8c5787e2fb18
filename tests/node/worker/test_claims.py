"""A worker's copy of its claims."""

import pytest

from node.base.worker_protocol import Assigned, Update
from node.runner.target_secrets import SecretMissing
from node.worker.claims import Claims
from statemachine.model.records import Run, RunKind, RunState
from tests.support.node.runner import claimed


def update(values: dict[str, str], removed: list[str]) -> Update:
    """Return an update that assigns a run for each entry of `values`, with that value of the secret `key`."""
    job = claimed("any").definition.job
    fields = {
        "job_id": "j",
        "job_version": 1,
        "team": "t",
        "due_ms": 0,
        "release_ms": 0,
        "created_ms": 0,
        "priority": 5,
    }
    assigned = [
        Assigned(
            run=Run(run_id=run_id, kind=RunKind.MANUAL, state=RunState.CLAIMED, **fields),
            job=job,
            secrets={"key": value},
        )
        for run_id, value in values.items()
    ]
    return Update(
        assigned=assigned, removed=removed, paused=False, complete=False, incarnation=1, live=True, cluster_version=7
    )


def test_a_secret_has_its_latest_value_until_its_last_claim_ends() -> None:
    claims = Claims()
    claims.apply(update({"a": "first", "b": "first"}, []))
    claims.apply(update({"b": "second", "c": "second"}, []))
    claims.apply(update({}, ["b", "c"]))
    assert claims.secret_value("t", "key").text == "second"
    claims.apply(update({}, ["a"]))
    with pytest.raises(SecretMissing):
        claims.secret_value("t", "key")
