"""Notification thresholds, silence periods and recoveries."""

from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from statemachine.history.notifications import events_of, with_notified
from statemachine.history.rollup import with_rollup_entry
from statemachine.model.job_spec import Notify
from statemachine.model.records import AttemptOutcome, JobStats, RollupEntry, RunState, SkipReason
from statemachine.protocol import commands as c
from statemachine.protocol.events import RunClaimed
from tests.support.marks import example_count
from tests.support.statemachine.driver import NOW_MS, put_job, scratch_driver

ALL = ("dead", "failed", "recovered", "late", "skipped")
DEAD, SUCCEEDED, SKIPPED = RunState.DEAD, RunState.SUCCEEDED, RunState.SKIPPED


@dataclass
class Listener:
    """Feeds results to the rules, one per second by default, and records the notifications."""

    notify: Notify
    stats: JobStats = field(default_factory=JobStats)
    now_ms: int = 0
    notified: list[tuple[int, str]] = field(default_factory=list)

    def record(self, state: RunState, *, after_ms: int = 1000, **fields: Any) -> list[str]:
        kind = "retried" if state is RunState.RETRYING else "ended"
        self.now_ms += after_ms
        entry = RollupEntry(**({"run_id": "r", "kind": kind, "state": state, "at_ms": self.now_ms} | fields))
        self.stats = with_rollup_entry(self.stats, entry)
        events = list(events_of(self.notify, self.stats, entry, self.now_ms))
        for event in events:
            self.stats = with_notified(self.stats, event, self.now_ms)
            self.notified.append((self.now_ms, event))
        if state is SUCCEEDED:
            self.stats = replace(self.stats, told_failing=False)
        return events


def test_dead_runs_and_the_first_success_after_them_are_notified() -> None:
    listener = Listener(Notify(url="u"))
    assert [listener.record(state) for state in (SUCCEEDED, DEAD, DEAD, SUCCEEDED, SUCCEEDED)] == [
        [],
        ["dead"],
        ["dead"],
        ["recovered"],
        [],
    ]


def test_a_recovery_while_notifications_were_off_is_not_sent_later() -> None:
    notify, times = Notify(on=ALL, url="http://a"), dict.fromkeys(("now_ms", "started_ms", "finished_ms"), NOW_MS)
    steps = ((notify, AttemptOutcome.FAILED), (None, AttemptOutcome.SUCCEEDED), (notify, AttemptOutcome.SUCCEEDED))
    with scratch_driver() as driver:
        driver.open("n1")
        for number, (setting, outcome) in enumerate(steps, 1):
            driver.apply(put_job("A", version=number, notify=setting, max_retries=0))
            [(_, claim)] = driver.apply(c.RunNow(now_ms=NOW_MS, job_id="A", nonce=f"n{number}")).sent(RunClaimed)
            driver.apply(c.Finish(run_id=claim.run_id, token=claim.token, outcome=outcome, **times))
            driver.apply(c.RenewSession(now_ms=NOW_MS, node="n1", incarnation=1, renewal=number))
        with driver.read_view() as view:
            assert [notice.event for notice in view.notifications_until(2**47 - 1)] == ["dead"]


def test_failures_below_the_threshold_trigger_no_failure_or_recovery() -> None:
    listener = Listener(Notify(on=ALL, url="u", threshold=3))
    assert [listener.record(DEAD) for _ in range(2)] == [[], []]
    assert listener.record(SUCCEEDED) == []
    assert [listener.record(DEAD) for _ in range(4)] == [[], [], ["dead"], ["dead"]]
    assert listener.record(SUCCEEDED) == ["recovered"]


def test_failed_attempts_are_counted_across_runs() -> None:
    listener = Listener(Notify(on=("failed",), url="u", threshold=3))
    assert listener.record(RunState.RETRYING) == []
    assert listener.record(DEAD) == []
    assert listener.record(RunState.RETRYING) == ["failed"]
    assert listener.record(DEAD) == ["failed"]


def test_dead_replaces_failed_once_its_threshold_is_reached() -> None:
    listener = Listener(Notify(on=("failed", "dead"), url="u", threshold=2))
    assert listener.record(RunState.RETRYING) == []
    assert listener.record(DEAD) == ["failed"]
    assert listener.record(DEAD) == ["dead"]


def test_the_silence_period_applies_per_event() -> None:
    listener = Listener(Notify(on=ALL, url="u", silence_s=10))
    assert listener.record(DEAD) == ["dead"]
    assert listener.record(DEAD, after_ms=9_999) == []
    assert listener.record(SKIPPED, reason="misfire", after_ms=0) == ["skipped"]
    assert listener.record(DEAD, after_ms=1) == ["dead"]
    assert listener.record(SUCCEEDED) == ["recovered"]
    assert listener.record(DEAD) == []
    assert listener.record(SUCCEEDED) == []


def test_a_clock_step_backwards_does_not_extend_the_silence() -> None:
    listener = Listener(Notify(url="u", silence_s=10), now_ms=10**9)
    assert listener.record(DEAD) == ["dead"]
    assert listener.record(DEAD, after_ms=-(10**8)) == ["dead"]


@pytest.mark.parametrize("reason", SkipReason)
def test_only_unintended_skips_are_notified(reason: SkipReason) -> None:
    is_intended = reason in (SkipReason.PAUSED, SkipReason.SUPERSEDED, SkipReason.CALENDAR)
    assert Listener(Notify(on=ALL, url="u")).record(SKIPPED, reason=f"{reason}: x") == (
        [] if is_intended else ["skipped"]
    )


@pytest.mark.parametrize(("late_ms", "notified"), [(None, []), (4999, []), (5000, ["late"])])
def test_a_late_start_is_notified_from_the_threshold(late_ms: int | None, notified: list[str]) -> None:
    listener = Listener(Notify(on=("late",), url="u", late_s=5))
    assert listener.record(SUCCEEDED, late_ms=late_ms) == notified
    assert listener.record(RunState.RUNNING, kind="started", late_ms=late_ms) == notified


def test_reopened_and_cancelled_runs_are_not_notified() -> None:
    listener = Listener(Notify(on=ALL, url="u"))
    assert listener.record(SKIPPED, reason="overlap", kind="ended") == ["skipped"]
    assert listener.record(SKIPPED, reason="overlap", kind="reopened") == []
    assert listener.record(RunState.CANCELLED) == []


STEPS = st.tuples(
    st.sampled_from([DEAD, SUCCEEDED, RunState.RETRYING, SKIPPED, RunState.CANCELLED]), st.integers(0, 4000)
)
NOTIFIES = st.builds(
    Notify,
    on=st.sets(st.sampled_from(ALL)).map(tuple),
    url=st.just("u"),
    threshold=st.integers(1, 4),
    silence_s=st.sampled_from([0, 1, 5]),
)


@pytest.mark.slow
@settings(max_examples=example_count(200))
@given(NOTIFIES, st.lists(STEPS, max_size=40))
def test_random_results_respect_thresholds_and_silence(notify: Notify, steps: list[tuple[RunState, int]]) -> None:
    listener, dead, last_dead_ms, failing = Listener(notify), 0, -(10**9), False
    for state, after_ms in steps:
        notified = listener.record(state, after_ms=after_ms, reason="misfire" if state is SKIPPED else None)
        dead = {DEAD: dead + 1, SUCCEEDED: 0}.get(state, dead)
        is_silent = listener.now_ms - last_dead_ms < notify.silence_s * 1000
        if state is DEAD:
            assert ("dead" in notified) == ("dead" in notify.on and dead >= notify.threshold and not is_silent)
        if "dead" in notified:
            last_dead_ms = listener.now_ms
        assert ("recovered" in notified) == (state is SUCCEEDED and failing and "recovered" in notify.on)
        failing = state is not SUCCEEDED and (failing or bool({"dead", "failed"} & set(notified)))
    for event in {event for _, event in listener.notified} - {"recovered"}:
        times = [at_ms for at_ms, other in listener.notified if other == event]
        assert all(later - earlier >= notify.silence_s * 1000 for earlier, later in pairwise(times))
