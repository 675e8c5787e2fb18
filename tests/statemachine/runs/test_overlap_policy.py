"""The verdict of each overlap policy, as in "Overlapping runs" in docs/concepts/policies.md."""

from itertools import product
from typing import get_args

import pytest

from statemachine.model.job_spec import OverlapPolicy
from statemachine.model.limits import PARKED_MAX
from statemachine.runs.overlap_policy import DueRun, Unfinished, Verdict, decide, has_room

START, WAIT, SKIP, REPLACE = Verdict.START, Verdict.WAIT, Verdict.SKIP, Verdict.REPLACE
POLICIES = ("allow", "skip", "queue_one", "queue_all", "replace")
every_policy = pytest.mark.parametrize("policy", POLICIES)
BEHIND = (Unfinished(active=1, is_catching_up=True), Unfinished(active=1, parked=1, will_catch_up=True))


def test_the_tables_have_every_policy() -> None:
    assert set(POLICIES) == set(get_args(OverlapPolicy))


@pytest.mark.parametrize(
    ("limit", "active", "parked", "verdicts"),
    [
        (1, 0, 0, (START, START, START, START, START)),
        (1, 1, 0, (WAIT, SKIP, WAIT, WAIT, REPLACE)),
        (1, 1, 1, (WAIT, SKIP, SKIP, WAIT, REPLACE)),
        (1, 1, PARKED_MAX - 1, (WAIT, SKIP, SKIP, WAIT, REPLACE)),
        (1, 1, PARKED_MAX, (SKIP, SKIP, SKIP, SKIP, REPLACE)),
        (3, 2, 0, (START, START, START, START, START)),
        (3, 3, 0, (WAIT, SKIP, WAIT, WAIT, REPLACE)),
        (3, 4, 0, (WAIT, SKIP, WAIT, WAIT, REPLACE)),
        pytest.param(3, 2, 1, (WAIT, SKIP, WAIT, WAIT, REPLACE), id="no run overtakes a parked one"),
        pytest.param(1, 0, 1, (WAIT, SKIP, WAIT, WAIT, REPLACE), id="a run that is about to start is not queued"),
        pytest.param(1, 0, 2, (WAIT, SKIP, SKIP, WAIT, REPLACE), id="the one behind it is"),
        pytest.param(3, 1, 1, (WAIT, WAIT, WAIT, WAIT, REPLACE), id="there is room for both"),
    ],
)
def test_verdicts_under_a_limit(limit: int, active: int, parked: int, verdicts: tuple[Verdict, ...]) -> None:
    assert tuple(decide(DueRun(policy, limit), Unfinished(active, parked)) for policy in POLICIES) == verdicts


@pytest.mark.parametrize("parked", [0, PARKED_MAX])
def test_a_run_without_a_limit_starts(parked: int) -> None:
    assert decide(DueRun("allow", None), Unfinished(active=9, parked=parked)) is START


@every_policy
def test_a_missed_tick_runs_alone_and_is_never_dropped(policy: OverlapPolicy) -> None:
    for limit in (None, 1, 3):
        missed = DueRun(policy, limit, is_catching_up=True)
        assert decide(missed, Unfinished(0, 0)) is START
        for active, parked in ((1, 0), (0, 1), (1, PARKED_MAX)):
            assert decide(missed, Unfinished(active, parked)) is WAIT


@every_policy
def test_newer_runs_queue_behind_missed_ticks(policy: OverlapPolicy) -> None:
    for limit, others in product((None, 1, 3), BEHIND):
        assert decide(DueRun(policy, limit), others) is WAIT
        assert decide(DueRun(policy, limit), others._replace(parked=PARKED_MAX)) is SKIP


@pytest.mark.parametrize(("limit", "verdict"), [(None, START), (1, WAIT)])
@pytest.mark.parametrize("others", BEHIND)
def test_a_request_for_allow_overtakes_missed_ticks_within_the_limit(
    limit: int | None, others: Unfinished, verdict: Verdict
) -> None:
    assert decide(DueRun("allow", limit, may_overtake=True), others) is verdict


@pytest.mark.parametrize(("active", "expected"), [(1, True), (2, False)])
def test_parked_runs_take_no_room(active: int, expected: bool) -> None:
    assert has_room(DueRun("queue_all", 2), Unfinished(active, parked=5, will_catch_up=True)) is expected
