"""Compare the state machine with the reference model on random histories, and check invariants after each apply."""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import Any

import pytest
from hypothesis import given, settings
from msgspec.structs import replace

from chaos.fuzz import invariants
from statemachine.model.records import OVERDUE, Attempt, JobStats, Run, RunState, Session
from statemachine.protocol import commands as c
from statemachine.protocol import events as ev
from statemachine.protocol.codec import decode_backfill, decode_run, decode_stats
from statemachine.store.keys import U64
from tests.support.marks import example_count
from tests.support.statemachine.driver import Driver, Outcome, scratch_driver
from tests.support.statemachine.reference.histories import (
    NODES,
    PROPOSALS,
    SLOW,
    commands,
    initial_commands,
    random_history,
    ticking_commands,
)
from tests.support.statemachine.reference.model import Model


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


def play(history: list[list[int]], generate: Any = commands) -> Model:
    model, guarantees, now_ms = Model(), Guarantees(), 10_000_000
    with scratch_driver() as driver:
        compare(driver, model, guarantees, initial_commands(now_ms), "n1")
        for values in history:
            sent, node, now_ms = generate(model, values, now_ms)
            compare(driver, model, guarantees, sent, node)
    return model


def compare(driver: Driver, model: Model, guarantees: Guarantees, sent: list[c.Command], node: str) -> None:
    """Apply one proposal to both, and compare replies, events and state."""
    replies, events = model.apply(sent, node)
    outcome = driver.apply(*sent, node=node)
    assert outcome.replies == replies
    assert outcome.events == events
    assert state_of(driver) == state_of_model(model)
    invariants.check(driver)
    guarantees.watch(driver, sent, outcome)


def state_of(driver: Driver) -> dict[str, Any]:
    with driver.read_view() as view:
        counters = view.counters()
        return {
            "runs": {key.decode(): without_lane(decode_run(value)) for key, value in driver.table("runs").items()},
            "sessions": {session.node: session for session in view.sessions()},
            "ended": set(view.ended_sessions()),
            "due": {tick.job_id: tick.due_ms for tick in view.due_until(2**47 - 1)},
            # Interruptions decide nothing, and the explain tests cover them. The model replays versions for cutoffs.
            "jobs": {job.job_id: replace(job, interruptions=(), cutoffs=None) for job in view.jobs(limit=100)},
            "teams": {name: team for name in view.team_names() if (team := view.team(name))},
            "buckets": {
                bucket: (owner.node, owner.epoch) for bucket, owner in enumerate(view.buckets()) if owner.epoch
            },
            "counts": {
                name: count
                for name in counters.__struct_fields__
                if isinstance(count := getattr(counters, name), int) and count
            },
            "backfills": {key.decode(): decode_backfill(value) for key, value in driver.table("backfills").items()},
            "calendars": {calendar.name: calendar for calendar in view.calendars()},
            "ticks": counters.ticks_skipped,
            "made": {key.decode(): U64.unpack_from(value)[0] for key, value in driver.table("run_counts").items()},
            "clock": view.clock_ms(),
            "outbox": [
                (notice.number, notice.next_ms, notice.tries, notice.event, notice.run_id, notice.job_id)
                for notice in view.notifications_until(2**47 - 1)
            ],
            "stats": {
                key.decode(): stats
                for key, value in driver.table("job_stats").items()
                if (stats := decode_stats(value)) != JobStats()
            },
        }


def without_lane(run: Run) -> Run:
    """Drop the fields that the model does not encode.

    The invariants check the lane and tags against the job. `waits` decides nothing, and the explain tests cover it.
    The tests of the dead list cover the content of `death`.
    """
    assert (run.death is not None) == (run.state is RunState.DEAD)
    attempts = tuple(map(without_explanation, run.attempts))
    if run.lease is not None and run.ending is not None:
        ending = replace(run.ending, attempt=without_explanation(run.ending.attempt))
        run = replace(run, lease=replace(run.lease, ending=ending))
    return replace(run, lane=b"", run_on={}, attempts=attempts, waits=(), death=None)


def without_explanation(attempt: Attempt) -> Attempt:
    return replace(attempt, detail=str(attempt.detail).partition(":")[0]) if attempt.outcome == "lost" else attempt


def state_of_model(model: Model) -> dict[str, Any]:
    def counts(session: Session) -> dict[str, Any]:
        due, ahead = model.held_by(session, due=True), model.held_by(session, due=False)
        kinds = [Counter(model.need_of(run)[0] for run in runs) for runs in (due, ahead)]
        limited = [
            {kind: count for kind, count in sorted(item.items()) if kind in session.kind_slots} for item in kinds
        ]
        return {"held_due": len(due), "held_ahead": len(ahead), "kinds_due": limited[0], "kinds_ahead": limited[1]}

    sessions = {node: replace(session, **counts(session)) for node, session in model.sessions.items()}
    ticks = {name.split()[1]: count for name, count in sorted(model.counts.items()) if name.startswith("ticks ")}
    return {
        "runs": model.runs,
        "sessions": sessions,
        "ended": model.ended,
        "due": model.due,
        "jobs": model.jobs,
        "teams": model.teams,
        "buckets": model.buckets,
        "counts": {name: count for name, count in model.counts.items() if count and " " not in name},
        "ticks": ticks,
        "made": model.made,
        "backfills": model.backfills,
        "calendars": model.calendars,
        "clock": model.clock_ms,
        "outbox": [
            (number, next_ms, tries, notice.event, notice.run_id, notice.job_id)
            for number, (next_ms, tries) in sorted(
                model.outbox.items(), key=lambda pending: (pending[1][0], pending[0])
            )
            if (notice := model.history.notified[number])
        ],
        "stats": {
            job_id: stats
            for job_id in {*model.jobs, *model.deleted}
            if (stats := model.history.stats_of(job_id)) != JobStats()
        },
    }


@pytest.mark.slow
@settings(SLOW, max_examples=example_count(100))
@given(PROPOSALS)
def test_the_machine_matches_the_model(history: list[list[int]]) -> None:
    play(history)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_the_machine_matches_the_model_in_a_long_history(seed: int) -> None:
    play(random_history(seed))


@pytest.mark.slow
@pytest.mark.parametrize("seed", [16, 17, 39])
def test_the_machine_matches_the_model_when_runs_become_overdue(seed: int) -> None:
    model = play(random_history(seed)[:60], ticking_commands)
    assert any(run.reason == OVERDUE for run in model.runs.values())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "steps"),
    [
        pytest.param(224, 24, id="a detached attempt times out while its node is down"),
        pytest.param(327, 50, id="a promoted run gets its current placement"),
        pytest.param(356, 91, id="late runs are scanned in lane order"),
        pytest.param(226, 141, id="a claim does not trigger pause_on_failure"),
    ],
)
def test_the_machine_matches_the_model_in_a_rare_case(seed: int, steps: int) -> None:
    play(random_history(seed)[:steps])


@pytest.mark.long
@pytest.mark.parametrize("seed", range(100, 400))
def test_the_machine_matches_the_model_in_many_histories(seed: int) -> None:
    play(random_history(seed))
