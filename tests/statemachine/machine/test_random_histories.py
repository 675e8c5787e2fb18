"""Apply random command histories, and check after each apply what must hold whatever the scheduling rules are."""

from collections import defaultdict
from typing import Any

import pytest
from hypothesis import given, settings

from chaos.fuzz import invariants
from statemachine.model.records import OVERDUE
from statemachine.protocol import commands as c
from statemachine.protocol import events as ev
from statemachine.protocol.codec import decode_run
from statemachine.store import unfinished
from tests.support.marks import example_count, long_cases
from tests.support.statemachine.driver import Driver, Outcome, scratch_driver
from tests.support.statemachine.random_histories import (
    NODES,
    PROPOSALS,
    SLOW,
    State,
    commands,
    proposals,
    random_history,
    ticking_commands,
)


class Guarantees:
    """Black-box checks: tokens increase, quotas hold and every tick has a record."""

    def __init__(self) -> None:
        self.tokens: dict[str, int] = defaultdict(int)

    def watch(self, driver: Driver, sent: list[c.Command], outcome: Outcome) -> None:
        claims = [claim for _, claim in outcome.sent(ev.RunClaimed) if claim.attempt_lease is None]  # not adoptions
        for claim in claims:
            assert claim.token > self.tokens[claim.run_id], "the token increases with every claim"
            self.tokens[claim.run_id] = claim.token
        for team in {driver.run(claim.run_id).team for claim in claims}:
            self.within_quota(driver, team)
        for command, reply in zip(sent, outcome.replies, strict=True):
            if isinstance(command, c.Fire):
                fired = [item for item, code in zip(command.items, reply.codes, strict=True) if code == "ok"]
                for item in fired:
                    self.accounted(driver, item)

    def within_quota(self, driver: Driver, team: str) -> None:
        """Recount the team's claims and detached runs, and compare them with its quota."""
        with driver.read_view() as view:
            settings = view.team(team)
            held = [run_id for node in NODES for number in range(40) for run_id, _ in view.claims_of(node, number)]
        detached = [key.decode() for key, value in driver.table("runs").items() if decode_run(value).lease is not None]
        ours = [run_id for run_id in [*held, *detached] if driver.run(run_id).team == team]
        if settings is not None and settings.max_concurrent is not None:
            assert len(ours) <= settings.max_concurrent

    def accounted(self, driver: Driver, item: c.FireItem) -> None:
        """Check that each fired tick has a record."""
        for tick in item.runs:
            assert (
                self.is_over(driver, item, tick.due_ms)
                or driver.run(f"{tick.due_ms:012x}-{item.job_id}").due_ms == tick.due_ms
            )
        for ticks in item.skips:
            assert (
                self.is_over(driver, item, ticks.from_ms)
                or driver.run(f"{ticks.from_ms:012x}-{item.job_id}").due_ms == ticks.from_ms
            )

    def is_over(self, driver: Driver, item: c.FireItem, due_ms: int) -> bool:
        """Return whether `max_runs` stopped the job before this tick. A refund continues from where it stopped."""
        with driver.read_view() as view:
            job = view.job_version(item.job_id, item.version)
            next_ms = view.next_run_ms(item.job_id)
        if job is None or job.max_runs is None:
            return False
        stop_ms = job.first_due_ms
        return stop_ms is None or (stop_ms <= due_ms and (stop_ms > item.expected_ms or stop_ms == next_ms))


def play(history: list[list[int]], generate: Any = commands) -> State:
    """Apply a history to two replicas, check them after each proposal, and return the final state."""
    guarantees = Guarantees()
    with scratch_driver() as driver, scratch_driver() as replica:
        for sent, node, _ in proposals(driver, history, generate):
            outcome = driver.apply(*sent, node=node)
            assert replica.apply(*sent, node=node) == outcome
            invariants.check(driver)
            guarantees.watch(driver, sent, outcome)
            with driver.read_view() as view:
                assert list(view.quarantined_jobs()) == []
        assert replica.digest() == driver.digest()
        return State(driver)


@pytest.mark.slow
@settings(SLOW, max_examples=example_count(100))
@given(PROPOSALS)
def test_invariants_hold(history: list[list[int]]) -> None:
    play(history)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, *long_cases(1, 2)])
def test_invariants_hold_in_a_long_history(seed: int) -> None:
    play(random_history(seed))


@pytest.mark.slow
@pytest.mark.parametrize("seed", [16, *long_cases(17, 39)])
def test_invariants_hold_when_runs_become_overdue(seed: int) -> None:
    state = play(random_history(seed)[:60], ticking_commands)
    assert any(run.reason == OVERDUE for run in state.runs.values())


@pytest.mark.slow
@pytest.mark.parametrize("seed", [4, *long_cases(5, 6, 7, 8, 9)])
def test_invariants_hold_with_marks_and_unfinished_walks(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"RECENT_RUNS_MAX": 2, "_PAGE": 3, "HISTORY_READS_MAX": 4}.items():
        monkeypatch.setattr(unfinished, name, value)
    monkeypatch.setattr("statemachine.history.rollup.RECENT_RUNS_MAX", 1)
    walked = set()

    def generate(state: State, values: list[int], now_ms: int) -> tuple[list[c.Command], str, int]:
        sent, node, now_ms = commands(state, values, now_ms)
        walked.update(state.walked)
        return [*sent, c.WalkRuns(now_ms=now_ms, job_ids=state.walked[values[-1] % 2 :])], node, now_ms

    play(random_history(seed), generate)
    assert walked


@pytest.mark.long
@pytest.mark.parametrize("seed", range(100, 400))
def test_invariants_hold_in_many_histories(seed: int) -> None:
    play(random_history(seed))
