"""A run that the overlap policy ends names the other run in `displaced_by`, and no other run does."""

import pytest
from msgspec.structs import replace

from statemachine.model.records import AttemptOutcome
from statemachine.protocol import commands as c
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, tick
from tests.support.statemachine.runs import finish, manual, run_now

FIRST, SECOND, THIRD = (manual("A", nonce) for nonce in "xyz")


def start(driver: Driver, policy: str, nonces: str) -> None:
    driver.put("A", overlap_policy=policy, max_retries=0)
    for nonce in nonces:
        driver.apply(run_now("A", nonce))


@pytest.mark.parametrize(
    ("policy", "expected"),
    [
        ("skip", [None, FIRST, FIRST]),
        ("queue_one", [None, None, SECOND]),
        ("queue_all", [None, None, None]),
        ("replace", [SECOND, THIRD, None]),
    ],
)
def test_each_policy_names_the_other_run(owned: Driver, policy: str, expected: list[str | None]) -> None:
    start(owned, policy, "xyz")
    assert [owned.run(run_id).displaced_by for run_id in (FIRST, SECOND, THIRD)] == expected


@pytest.mark.parametrize(
    ("outcome", "state"),
    [
        (AttemptOutcome.CANCELLED, "cancelled"),
        (AttemptOutcome.SUCCEEDED, "succeeded"),
        (AttemptOutcome.FAILED, "dead"),
    ],
)
def test_result_from_before_the_replacement_stands_alone(owned: Driver, outcome: AttemptOutcome, state: str) -> None:
    start(owned, "replace", "x")
    later = replace(run_now("A", "y"), now_ms=NOW_MS + 500)
    successor_id = owned.apply(later).reply.run_id
    owned.apply(replace(finish(FIRST, outcome), now_ms=NOW_MS + 600, finished_ms=NOW_MS + 100))
    run = owned.run(FIRST)
    assert (run.state, run.displaced_by) == (state, successor_id if state == "cancelled" else None)


def test_result_stands_while_the_replacing_tick_waits_for_its_jitter(owned: Driver) -> None:
    due_ms = NOW_MS + 100
    owned.put("A", overlap_policy="replace", first_due_ms=due_ms, jitter_s=1)
    owned.apply(run_now("A", "x"), fire(tick(due_ms, release_ms=NOW_MS + 500)))
    owned.apply(c.Release(now_ms=NOW_MS + 500, run_id=run_id_of("A", due_ms), token=0))
    assert owned.run(FIRST).stop is not None
    owned.apply(replace(finish(FIRST), now_ms=NOW_MS + 600, finished_ms=NOW_MS + 300))
    assert owned.run(FIRST).state == "succeeded"


def test_cancellation_overrides_the_replacement(owned: Driver) -> None:
    start(owned, "replace", "xy")
    owned.apply(c.CancelRun(now_ms=NOW_MS, run_id=FIRST))
    assert (owned.run(FIRST).stop, owned.run(FIRST).displaced_by) == ("cancelled", None)
