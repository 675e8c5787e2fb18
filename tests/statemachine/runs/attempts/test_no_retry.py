"""Reports that end a run although it has retries left."""

from typing import Any

import pytest

from statemachine.model.records import AttemptOutcome, RunState
from statemachine.protocol import commands as c
from tests.support.statemachine.driver import NOW_MS, Driver, open_session
from tests.support.statemachine.runs import manual, run_now

RUN_ID = manual("A", "1")


def claimed(driver: Driver) -> Driver:
    driver.apply(open_session("n1", 1, slots=1, ahead=0))
    driver.put("A", max_retries=3, first_due_ms=None)
    driver.apply(run_now("A", "1"))
    return driver


def final(outcome: AttemptOutcome, **fields: Any) -> c.FinishFailed:
    times: dict[str, Any] = {"now_ms": NOW_MS, "started_ms": NOW_MS, "finished_ms": NOW_MS}
    return c.FinishFailed(run_id=RUN_ID, token=1, outcome=outcome, **times, **fields)


COMPLETE = c.Complete(now_ms=NOW_MS, run_id=RUN_ID, token=1, outcome=AttemptOutcome.FAILED, retry=False)


@pytest.mark.parametrize(
    ("report", "why", "cause"),
    [
        (
            final(AttemptOutcome.FAILED, answer="no_retry_code", status=2, detail="exit code 2"),
            "2 is in no_retry_codes",
            "exit code 2",
        ),
        (
            final(AttemptOutcome.TIMED_OUT, answer="no_retry_header"),
            "the target sent Horae-Retry: never",
            "other error",
        ),
        (COMPLETE, "the target reported retry: false", "other error"),
    ],
)
def test_refusal_ends_the_run(driver: Driver, report: c.Command, why: str, cause: str) -> None:
    claimed(driver).apply(report)
    run = driver.run(RUN_ID)
    assert (run.state, run.reason) == (RunState.DEAD, f"not_retryable: {why}")
    assert run.death is not None and run.death.cause == cause


def test_success_cannot_refuse_a_retry(driver: Driver) -> None:
    assert claimed(driver).apply(final(AttemptOutcome.SUCCEEDED, answer="no_retry_header")).reply.code == "malformed"
