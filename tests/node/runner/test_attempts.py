"""Running attempts: slots, ordering, fencing, stopping and killing."""

import asyncio
from copy import replace
from dataclasses import dataclass, field
from typing import Any
from unittest.mock import create_autospec

import msgspec
import pytest

from executor.base.interface import Assignment, DurableExecutor, Outcome, OutcomeKind, OutputSink
from executor.noop import NoopExecutor
from node.runner import buffered_log
from node.runner.assignment import ClaimedAttempt
from node.runner.attempts import Attempts
from node.runner.concurrency_limit import WINDOW_INITIAL
from statemachine.model.records import GroupTurn
from statemachine.model.targets import ContainerTarget, NoopTarget
from tests.support.node.runner import NO_SECRETS, Clock, GatedExecutor, RecordingSink, claimed, settle


def limited(one: ClaimedAttempt, start_by_ms: int) -> ClaimedAttempt:
    return replace(one, claim=msgspec.structs.replace(one.claim, start_by_ms=start_by_ms))


def with_one_slot(executors: dict[str, Any], sink: RecordingSink) -> Attempts:
    return Attempts(
        slots=1,
        start_report_after_s=1.0,
        clock=Clock(),
        executors=executors,
        sink=sink,
        logs=sink,
        may_start=lambda: True,
        secrets=NO_SECRETS,
    )


@dataclass
class Harness:
    attempts: Attempts
    sink: RecordingSink
    gate: GatedExecutor
    clock: Clock
    holds: list[bool]


@pytest.fixture
def harness() -> Harness:
    """Attempts with two slots. `holds[0]` controls whether the lease holds."""
    sink, gate, clock, holds = RecordingSink(), GatedExecutor(), Clock(), [True]
    attempts = Attempts(
        slots=2,
        kind_slots={"container": 1},
        start_report_after_s=1.0,
        clock=clock,
        executors={"http": gate, "container": gate, "noop": NoopExecutor()},
        sink=sink,
        logs=sink,
        may_start=lambda: holds[0],
        secrets=NO_SECRETS,
    )
    return Harness(attempts, sink, gate, clock, holds)


async def test_attempts_are_limited_by_slots_and_start_by_priority(harness: Harness) -> None:
    harness.attempts.take([claimed("a"), claimed("b"), claimed("c", priority=1), claimed("d", priority=9)])
    harness.attempts.step()
    await settle()
    assert harness.sink.began == ["d", "a"]
    assert (len(harness.attempts), harness.attempts.waiting) == (2, 2)
    assert harness.attempts.running_by_kind() == {"http": 2, "container": 0, "noop": 0}
    await harness.gate.let("a")
    harness.attempts.step()
    assert harness.sink.began == ["d", "a", "b"]
    assert harness.sink.finished == [("a", OutcomeKind.SUCCEEDED)]


async def test_target_type_at_its_slot_limit_does_not_block_others(harness: Harness) -> None:
    image = ContainerTarget(image="busybox")
    harness.attempts.take([claimed("a", image, priority=9), claimed("b", image, priority=9), claimed("c")])
    harness.attempts.step()
    await settle()
    assert harness.sink.began == ["a", "c"]
    assert harness.attempts.running_by_kind() == {"http": 1, "container": 1, "noop": 0}
    await harness.gate.let("c")
    harness.attempts.step()
    assert harness.attempts.waiting == 1
    await harness.gate.let("a")
    harness.attempts.step()
    assert harness.sink.began == ["a", "c", "b"]


async def test_waiting_attempt_is_removed_after_its_start_deadline(harness: Harness) -> None:
    """The deadline may have passed on arrival, or pass while the attempt waits for a slot."""
    late, later = (
        limited(claimed(name), harness.clock.wall_ms() + by_ms) for name, by_ms in (("late", 0), ("later", 5000))
    )
    noop = limited(claimed("n", NoopTarget()), harness.clock.wall_ms())
    harness.attempts.take([claimed("a"), claimed("b"), late, later, noop, claimed("c")])
    assert harness.attempts.remove_late() == [late, noop]
    harness.attempts.step()
    assert harness.sink.began == ["a", "b"]
    harness.clock.now_s += 4.9
    assert harness.attempts.remove_late() == []
    harness.clock.now_s += 0.2
    assert harness.attempts.remove_late() == [later]
    assert harness.attempts.remove_late() == [] and harness.attempts.waiting == 1


async def test_nothing_starts_while_fenced(harness: Harness) -> None:
    harness.holds[0] = False
    harness.attempts.take([claimed("a"), claimed("n", NoopTarget())])
    harness.attempts.step()
    assert harness.sink.began == []
    harness.holds[0] = True
    harness.attempts.step()
    assert harness.sink.began == ["a", "n"]


async def test_lease_is_rechecked_during_a_burst() -> None:
    responses = iter([True, True, False, False])
    sink = RecordingSink()
    attempts = Attempts(
        slots=1000,
        start_report_after_s=1.0,
        clock=Clock(),
        executors={"noop": NoopExecutor()},
        sink=sink,
        logs=sink,
        may_start=lambda: next(responses),
        secrets=NO_SECRETS,
    )
    attempts.take([claimed(f"n{number}", NoopTarget()) for number in range(1000)])
    attempts.step()
    await settle()
    assert 0 < len(sink.finished) < 1000
    assert attempts.waiting == 1000 - len(sink.finished)


async def test_start_is_reported_only_for_long_attempts(harness: Harness) -> None:
    harness.attempts.take([claimed("short"), claimed("long")])
    harness.attempts.step()
    await settle()
    await harness.gate.let("short")
    assert harness.attempts.next_report_s() == 101.0
    harness.clock.now_s = 101.0
    harness.attempts.step()
    harness.attempts.step()
    assert harness.sink.lasted == [("long", 100_000)]


async def test_starts_are_reported_later_while_the_log_lags_and_others_wait(harness: Harness) -> None:
    harness.attempts.take([claimed("a"), claimed("b"), claimed("waits")])
    for now_s, reports in ((100, 0), (102.9, 0), (103, 2)):
        harness.clock.now_s = now_s
        harness.attempts.step(lag_s=2)
        assert len(harness.sink.lasted) == reports


async def test_attempts_of_a_lapsed_session_are_killed_without_a_report(harness: Harness) -> None:
    harness.attempts.take([claimed("a"), claimed("b", session=2)])
    harness.attempts.step()
    await settle()
    assert harness.attempts.kill("session_replaced", lambda attempt: attempt.claim.session == 1) == 1
    await settle()
    assert harness.gate.killed == ["a"]
    assert harness.sink.finished == []
    assert harness.sink.outputs == [("a", b"began\n")]
    assert len(harness.attempts) == 1


async def test_attempt_killed_before_its_first_step_is_cleaned_up(harness: Harness) -> None:
    harness.attempts.take([claimed("a")])
    harness.attempts.step()
    harness.attempts.kill("session_replaced", lambda attempt: attempt.claim.session == 1)
    await settle()
    assert len(harness.attempts) == 0


async def test_run_log_is_closed_before_the_result_is_reported(harness: Harness) -> None:
    harness.attempts.take([claimed("a"), claimed("n", NoopTarget())])
    harness.attempts.step()
    await settle()
    await harness.gate.let("a")
    assert harness.sink.finished == [("n", OutcomeKind.SUCCEEDED), ("a", OutcomeKind.SUCCEEDED)]
    assert harness.sink.outputs == [("a", b"began\n")]
    assert harness.sink.log_bytes == [None, 6]


async def test_executor_exception_fails_the_attempt(harness: Harness) -> None:
    harness.attempts.take([claimed("broken")])
    harness.attempts.step()
    await settle()
    await harness.gate.let("broken")
    assert harness.sink.finished == [("broken", OutcomeKind.FAILED)]


async def test_unsupported_target_type_fails_the_attempt() -> None:
    sink = RecordingSink()
    attempts = with_one_slot({}, sink)
    attempts.take([claimed("a")])
    attempts.step()
    await settle()
    assert sink.finished == [("a", OutcomeKind.FAILED)]


async def test_waiting_attempts_can_be_removed(harness: Harness) -> None:
    harness.holds[0] = False
    harness.attempts.take([claimed("a"), claimed("b", session=2), claimed("n", NoopTarget())])
    taken = harness.attempts.remove_waiting(lambda one: one.claim.session == 1)
    assert {item.claim.run_id for item in taken} == {"a", "n"}
    assert harness.attempts.waiting == 1


async def test_wait_idle_times_out(harness: Harness) -> None:
    assert await harness.attempts.wait_idle(0.0)
    harness.attempts.take([claimed("a")])
    harness.attempts.step()
    await settle()
    assert not await harness.attempts.wait_idle(0.01)
    asyncio.get_running_loop().call_soon(harness.gate.open["a"].set)
    assert await harness.attempts.wait_idle(5.0)


async def test_stop_cancels_running_attempts_and_returns_waiting_ones(
    harness: Harness,
) -> None:
    harness.attempts.take([claimed("a"), claimed("b"), claimed("c")])
    harness.attempts.step()
    await settle()
    keys = {claimed(name).key for name in ("a", "c", "unknown")}
    assert [attempt.claim.run_id for attempt in harness.attempts.stop(keys)] == ["c"]
    assert harness.attempts.stop(keys) == []
    await settle()
    assert (harness.gate.killed, harness.sink.finished) == (["a"], [("a", OutcomeKind.CANCELLED)])
    assert (len(harness.attempts), harness.attempts.waiting) == (1, 0)


async def test_attempts_are_stopped_in_a_fixed_order(harness: Harness) -> None:
    for number in range(20):  # A set has either order, depending on the hashes.
        names = [f"a{number}", f"b{number}"]
        harness.attempts.take([claimed(name) for name in names])
        harness.attempts.step()
        await settle()
        harness.attempts.stop({claimed(name).key for name in names})
        await settle()
        assert harness.gate.killed[-2:] == names
        harness.attempts.step()


async def test_attempt_stopped_before_its_first_step_is_reported_as_cancelled(harness: Harness) -> None:
    harness.attempts.take([claimed("a")])
    harness.attempts.step()
    harness.attempts.stop({claimed("a").key})
    await settle()
    assert harness.sink.finished == [("a", OutcomeKind.CANCELLED)]


async def test_attempt_that_finishes_while_stopping_reports_its_own_outcome(harness: Harness) -> None:
    """It is reported only once, and a session lapse does not interrupt its cleanup."""
    stubborn = SlowCleanupExecutor()
    sink = RecordingSink()
    attempts = with_one_slot({"http": stubborn}, sink)
    attempts.take([claimed("a")])
    attempts.step()
    await settle()
    attempts.stop({claimed("a").key})
    await settle()
    assert attempts.kill("session_replaced", lambda attempt: attempt.claim.session == 1) == 0, "it is already stopping"
    assert sink.finished == []
    stubborn.cleaned_up.set()
    await settle()
    assert sink.finished == [("a", OutcomeKind.FAILED)]


@dataclass
class SlowCleanupExecutor:
    """An executor that catches cancellation, waits for `cleaned_up` and then returns an outcome."""

    cleaned_up: asyncio.Event = field(default_factory=asyncio.Event)

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            await self.cleaned_up.wait()
        return Outcome(kind=OutcomeKind.FAILED)

    async def close(self) -> None:
        return None


async def test_commit_start_holds_its_slot_and_rechecks_the_lease(harness: Harness) -> None:
    attempts = [claimed("a"), claimed("b", NoopTarget()), claimed("c")]
    harness.attempts.take(
        replace(attempt, claim=msgspec.structs.replace(attempt.claim, commit_start=True)) for attempt in attempts
    )
    harness.attempts.step()
    harness.holds[0] = False
    harness.attempts.grant_start(attempts[1].key)
    harness.attempts.step()
    assert (harness.sink.intents, harness.sink.began) == (["a", "b"], [])
    harness.holds[0] = True
    harness.attempts.step()
    await settle()
    harness.attempts.step()
    assert (harness.sink.intents, harness.sink.began) == (["a", "b", "c"], ["b"])


async def test_a_crowd_starts_over_several_steps() -> None:
    sink, clock = RecordingSink(), Clock()
    attempts = Attempts(
        slots=1000,
        start_report_after_s=1.0,
        clock=clock,
        executors={"http": GatedExecutor()},
        sink=sink,
        logs=sink,
        may_start=lambda: True,
        secrets=NO_SECRETS,
    )
    attempts.take(claimed(f"r{number}") for number in range(300))
    assert [attempts.step() for _ in range(6)] == [64, 64, 64, 64, 44, 0]
    attempts.kill("node_shutdown")
    await settle()


async def test_the_output_of_a_teams_running_calls_is_limited(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(buffered_log, "BUFFER_BYTES_MAX", 0)
    monkeypatch.setattr(buffered_log, "TEAM_BYTES_MAX", len("began\n"))
    harness.attempts.take([claimed("a"), claimed("b"), claimed("c")])
    for name in "abc":
        harness.attempts.step()
        await settle()
        await harness.gate.let(name)
    assert harness.sink.outputs == [("a", b"began\n"), ("b", buffered_log.DROPPED + b"began\n"), ("c", b"began\n")]


def paced(run_id: str, until_ms: int) -> ClaimedAttempt:
    one, turn = claimed(run_id), GroupTurn(group="g", job_version=1, ready_ms=0, until_ms=until_ms)
    return replace(one, claim=msgspec.structs.replace(one.claim, turn=turn))


async def test_a_paced_claim_starts_first_and_only_within_its_window(harness: Harness) -> None:
    harness.attempts.take([claimed("urgent", priority=9), paced("late", 100_000), paced("timely", 100_001)])
    harness.attempts.step()
    await settle()
    assert (harness.sink.began, harness.sink.misses) == (["timely", "urgent"], ["late"])


def calling(run_id: str, destination: str) -> ClaimedAttempt:
    one = claimed(run_id)
    one.definition.destination = destination
    return replace(one)


@pytest.mark.parametrize(
    "outcome",
    [
        Outcome(kind=OutcomeKind.FAILED, status=429),
        Outcome(kind=OutcomeKind.FAILED, status=503),
        Outcome(kind=OutcomeKind.FAILED, status=500),
        Outcome(kind=OutcomeKind.FAILED, is_unsent=True),
        Outcome(kind=OutcomeKind.TIMED_OUT),
    ],
)
async def test_failures_do_not_hold_up_other_calls_to_their_destination(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, outcome: Outcome
) -> None:
    async def run(assignment: Assignment, output: OutputSink) -> Outcome:
        return outcome if assignment.run_id.startswith("bad") else Outcome(kind=OutcomeKind.SUCCEEDED)

    monkeypatch.setattr(harness.gate, "run", run)
    harness.attempts.take(calling(f"{name}{number}", "host") for name in ("bad", "good") for number in range(40))
    for _ in range(80):
        harness.attempts.step()
        await settle()
    assert len(harness.sink.began) == 80


async def test_a_start_keeps_its_place_at_the_destination_while_it_is_committed(harness: Harness) -> None:
    attempts = Attempts(
        slots=100,
        start_report_after_s=1.0,
        clock=harness.clock,
        executors={"http": harness.gate},
        sink=harness.sink,
        logs=harness.sink,
        may_start=lambda: True,
        secrets=NO_SECRETS,
    )
    calls = [calling(f"{number:02}", "small") for number in range(40)]
    attempts.take(replace(one, claim=msgspec.structs.replace(one.claim, commit_start=True)) for one in calls)
    for _ in range(2):
        attempts.step()
        harness.clock.now_s += 1
    assert len(harness.sink.intents) == WINDOW_INITIAL
    attempts.grant_start(calls[0].key)
    attempts.drop_pending(calls[1].key)
    attempts.step()
    await settle()
    assert (len(harness.sink.intents), harness.sink.began) == (WINDOW_INITIAL + 1, ["00"])
    harness.clock.now_s += 1000
    assert attempts.remove_blocked(100) == []


@pytest.mark.parametrize(
    ("kind", "cause"), [(OutcomeKind.LOST, "lease_expired"), (OutcomeKind.CANCELLED, "node_shutdown")]
)
async def test_supervised_attempt_that_was_ended_without_this_node_is_lost(kind: OutcomeKind, cause: str) -> None:
    executor, sink = create_autospec(DurableExecutor, instance=True), RecordingSink()
    executor.run.return_value = Outcome(kind=kind)
    attempts = with_one_slot({"container": executor}, sink)
    attempts.take([claimed("a", ContainerTarget(image="busybox"))])
    attempts.step()
    await settle()
    assert (sink.losses, sink.finished) == ([("a", cause)], [])
