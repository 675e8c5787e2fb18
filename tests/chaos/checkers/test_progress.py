"""Tests of the checkers for progress, order and place. Each reason to wait is tested at the moment when it ends."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.progress import due_runs_make_progress, runs_start_in_order, runs_start_on_matching_nodes
from chaos.checkers.verdict import Checker
from chaos.history.events import History, QuotaSet, Redriven
from node.cron.hashing import stable_jitter_ms
from statemachine.model.records import OVERDUE
from statemachine.model.targets import TaskTarget
from tests.support.chaos.cases import InvalidCase, assert_violation, params
from tests.support.chaos.edges import Edge
from tests.support.chaos.timelines import Timeline

N1, N2 = {"host": "n1"}, {"host": "n2"}


def behind(count: int, **fields: Any) -> Timeline:
    """Return a timeline in which `count` runs execute on n1 from 10 s to 20 s, and another is due at 10 s."""
    timeline = Timeline(**fields)
    for _ in range(count):
        timeline.due(10).runs(10, 10)
    return timeline.due(10)


def due(**fields: Any) -> Timeline:
    return behind(0, **fields)


def task(name: str) -> TaskTarget:
    return TaskTarget(application="chaos", task=name)


def failed(outcome: str = "failed", **fields: Any) -> Timeline:
    return due(backoff_base_s=4.0, backoff_jitter=0.25, **fields).claim(10).call(10, 11, outcome)


def limited(times: int = 1, others: int = 0) -> Timeline:
    """Return a timeline in which a run gets its last 429 at 11 s, and `others` get one at the same time."""
    timeline = Timeline(backoff_base_s=4.0, backoff_jitter=0.25)
    for _ in range(others):
        timeline.due(10).claim(10).call(10, 11, "failed", status=429).becomes("queued", 11).runs(16)
    timeline.due(10)
    for _ in range(times):
        timeline.claim(11).call(11, 11, "failed", status=429).becomes("queued", 11)
    return timeline


def accepted(**fields: Any) -> Timeline:
    """Return a timeline in which the target accepts a call just before an outage, and never reports."""
    timeline = due(**fields).claim(10).call(10, 10, "accepted")
    return timeline.fault("kill-all", 10.5, 20)


def slow_target(timeouts: int = 3, successes: int = 11, held: int = 4) -> Timeline:
    timeline = Timeline(slots=8)
    for _ in range(timeouts):
        timeline.due(5).claim(5).call(5, 6, "timed_out").becomes("dead", 6)
    for at_s, takes_s in [(7, 0)] * successes + [(10, 10)] * held:
        timeline.due(at_s).runs(at_s, takes_s)
    return timeline.due(10)


def after_giving_way(other_s: float, heir_s: float) -> History:
    """Return a history in which a tick of 10 s gives way to one of 75 s, while another job's tick of 20 s waits."""
    timeline = due().becomes("skipped", 75, OVERDUE).due(75).runs(heir_s)
    return timeline.job("b").due(20).runs(other_s).history()


def after_probe(probe_s: float, *, is_lost: bool) -> Timeline:
    """Return a timeline in which n1 stays full, and n2 gets a run during a fault after its egress has come back."""
    timeline = Timeline(slots=8).fault("no-egress n2", 0, 9).fault("pause n2", probe_s - 1, probe_s)
    timeline.due(probe_s).claim(probe_s, "n2")
    (timeline if is_lost else timeline.call(probe_s, probe_s)).becomes("cancelled", probe_s)
    timeline.job("long", timeout_s=200.0)
    for _ in range(6):
        timeline.due(10).runs(10, 150)
    return timeline.due(10)


def after_outage_of_destination(*, has_failed: bool) -> Timeline:
    """Return a timeline in which n1 stays full after its destination was down, and n2 may have tried to connect."""
    timeline = Timeline(slots=8, timeout_s=1.0).fault("destination-down", 0, 30)
    if has_failed:
        timeline.due(28).claim(28, "n2").report(29, "failed", is_unsent=True).becomes("cancelled", 29)
    timeline.job("long", timeout_s=200.0)
    for _ in range(6):
        timeline.due(30).runs(30, 150)
    return timeline.job("short", timeout_s=1.0).due(50)


def after_long_outage(start_s: float) -> History:
    """Return a history in which n1 stays full, and n2 had no egress for the first 400 s."""
    timeline = Timeline(slots=8, timeout_s=900.0).fault("no-egress n2", 0, 400)
    for _ in range(6):
        timeline.due(410).runs(410, 500)
    return replace(timeline.due(410).runs(start_s).history(), end_s=1000.0)


def after_unused_turn(state: str, **fields: Any) -> Timeline:
    """Return a timeline in which a group starts a run every 4 s, and the second run ends just before its turn."""
    return behind(1, group="g").group(max_per_s=0.25).becomes(state, 13.5, **fields).due(10)


def starts_by(name: str, limit_s: float, build: Callable[[], Timeline], allowances: str = "") -> Edge:
    return Edge(name, allowances, due_runs_make_progress, lambda s: build().runs(s).history(), limit_s, 0.02)


def calls_by(name: str, limit_s: float, build: Callable[[], Timeline], allowances: str = "") -> Edge:
    def history(at_s: float) -> History:
        return build().claim(10).call(at_s, at_s).becomes("succeeded", at_s).history()

    return Edge(name, allowances, due_runs_make_progress, history, limit_s, 0.02)


def ends_by(name: str, limit_s: float, build: Callable[[], Timeline], allowances: str = "") -> Edge:
    return Edge(name, allowances, due_runs_make_progress, lambda s: build().becomes("dead", s).history(), limit_s, 0.02)


def stopped_before_call(at_s: float, end_s: float, **fields: Any) -> History:
    return Timeline(**fields).due(at_s).claim(at_s).becomes("cancelled", end_s).history()


def overtaken(due_s: float, start_s: float, priority: int = 5, **fields: Any) -> History:
    """Return a history in which a run that is due at 310 s waits until 400 s, while that of another job starts."""
    return Timeline(**fields).due(310).runs(400).job("b", priority=priority).due(due_s).runs(start_s).history()


def after_unused_lock(claim_s: float) -> History:
    """Return a history in which a run that was never called frees its lock at 50 s, and the log is seen 0.1 s late."""
    timeline = due(overlap_policy="queue_all").claim(10).fault("kill-all", 10.5, 20).becomes("skipped", 50)
    return timeline.queued(11, 50).claim(claim_s).call(claim_s - 0.1, claim_s).becomes("succeeded", claim_s).history()


def recovered(late: float) -> History:
    """Return a history with slow commits and 100 runs after recovery, of which some start 2.1 s late."""
    timeline = Timeline()
    for number in range(1, 101):
        timeline.due(420).runs(422.1 if number <= late else 420)
    return replace(timeline.history(), commit_s=1.0)


EDGES = [
    Edge("late starts after recovery", "LATE_SHARE", due_runs_make_progress, recovered, 2),
    Edge(
        "slow commits",
        "STEP_COMMITS",
        due_runs_make_progress,
        lambda s: replace(due().runs(s).history(), commit_s=1.0),
        15,
    ),
    Edge("lock of a run without a call", "", due_runs_make_progress, after_unused_lock, 52.1, 0.02),
    starts_by("nothing in the way", 12, due, "IDLE_S"),
    starts_by("jitter", 12 + stable_jitter_ms("a", 3.0) / 1000, lambda: due(jitter_s=3.0, schedule="@every 10s")),
    starts_by("fault", 32, lambda: due().fault("partition", 9, 20), "RECOVERED_S"),
    starts_by("pause", 22, lambda: due().request("pause", 9).request("resume", 20)),
    starts_by("overlap", 22, lambda: due(overlap_policy="queue_all").runs(10, 10).queued(10, 20)),
    starts_by("full group", 22, lambda: behind(4, group="g").group(max_concurrent=4)),
    starts_by("group with room", 12, lambda: behind(3, group="g").group(max_concurrent=4)),
    starts_by("group's rate", 16, lambda: behind(1, group="g").group(max_per_s=0.25)),
    starts_by("unused turn", 20, lambda: after_unused_turn("cancelled")),
    starts_by("no turn for an overlap", 16, lambda: after_unused_turn("skipped", reason="overlap: a0")),
    starts_by("paused group", 22, lambda: due(group="g").group(paused=True).group(20)),
    starts_by("full quota", 22, lambda: behind(2).log(QuotaSet, 0, team="t", max_concurrent=2)),
    starts_by("quota with room", 12, lambda: behind(1).log(QuotaSet, 0, team="t", max_concurrent=2)),
    starts_by("full node", 22, lambda: behind(6, slots=8, run_on=N1)),
    starts_by("free slot", 12, lambda: behind(5, slots=8, run_on=N1)),
    starts_by("idle second node", 12, lambda: behind(6, slots=8)),
    starts_by("second node is avoided", 22, lambda: behind(6, slots=8).fault("no-egress n2", 0, 9)),
    Edge("probe after a long outage", "AVOIDED_S", due_runs_make_progress, after_long_outage, 712, 0.02),
    starts_by("node that found the destination down", 82, lambda: after_outage_of_destination(has_failed=True)),
    starts_by("node that did not try it", 52, lambda: after_outage_of_destination(has_failed=False)),
    starts_by("lost probe", 62, lambda: after_probe(30, is_lost=True)),
    starts_by("probe with a call", 42, lambda: after_probe(30, is_lost=False)),
    starts_by("lost claim after the probe", 40, lambda: after_probe(70, is_lost=True)),
    starts_by("no matching node", 22, lambda: due(run_on={"host": "n9"}).edit(20)),
    starts_by("task's limit", 22.3, lambda: behind(1, target=task("slow"))),
    starts_by("busy task workers", 22.3, lambda: behind(2, target=task("hang"))),
    Edge(
        "task workers start",
        "",
        due_runs_make_progress,
        lambda s: replace(due(target=task("hang")).runs(s).history(), task_workers_ready_s=15.0),
        17,
    ),
    starts_by("idle task worker", 12, lambda: behind(1, target=task("hang"))),
    starts_by("destination down", 41, lambda: due(timeout_s=4.0).fault("destination-down", 9, 20), "PROBE_S"),
    starts_by("one node without egress", 12, lambda: due().fault("no-egress n2", 9, 20)),
    starts_by("slow target", 22, slow_target),
    starts_by("too few timeouts", 12, lambda: slow_target(timeouts=2), "SLOW_TIMEOUTS"),
    starts_by("slow target has recovered", 12, lambda: slow_target(successes=12), "SLOW_SUCCESSES"),
    starts_by("slow target below its share", 12, lambda: slow_target(held=3), "SLOW_SHARE"),
    starts_by("backoff", 18, lambda: failed().becomes("retrying", 11)),
    starts_by("rate limit", 19, limited),
    starts_by("second rate limit", 24, lambda: limited(times=2)),
    starts_by("ten waiting runs", 19, lambda: limited(others=9)),
    starts_by("eleven waiting runs", 20, lambda: limited(others=10), "RETURNS_PER_S"),
    starts_by("rate limit of another run", 14, lambda: limited().runs(16).due(12)),
    starts_by("proxy's answers", 12, lambda: due().fault("destination-down a proxy answers 503", 9, 20)),
    starts_by("redrive", 32, lambda: failed().becomes("dead", 11).log(Redriven, 30, run_id="a0")),
    calls_by("claim in a full group", 12, lambda: due(group="g").group(max_concurrent=1)),
    calls_by("ten calls in flight", 22, lambda: behind(10)),
    calls_by("nine calls in flight", 12, lambda: behind(9), "CALLS_INITIAL"),
    calls_by(
        "slow response",
        25,
        lambda: Timeline().due(5).runs(5).due(5).runs(5, 2).due(9).runs(9, 20).due(10),
        "THROTTLED_S",
    ),
    ends_by("result", 13, lambda: failed(overlap_policy="skip")),
    ends_by("timeout without a lock", 13, lambda: failed("timed_out")),
    ends_by("timeout under a lock", 23, lambda: failed("timed_out", overlap_policy="skip", timeout_s=1.0)),
    ends_by("timeout under a throttle", 13, lambda: failed("timed_out", overlap_policy="skip", max_concurrent=2)),
    ends_by("504 under a lock", 32, lambda: due(overlap_policy="skip").claim(10).call(10, 11, "failed", status=504)),
    ends_by("lease after a fault", 57, lambda: failed("lost").fault("kill-all", 10.5, 20), "OUTAGE_LEASE_S"),
    ends_by("report after a fault", 57, accepted),
    ends_by("lock after a report was due", 67, lambda: accepted(overlap_policy="skip")),
    ends_by("claim lost during recovery", 39, lambda: due(overlap_policy="skip").claim(10).fault("pause", 1, 2)),
    ends_by("claim lost after recovery", 14, lambda: Timeline().due(12).claim(12).fault("pause", 1, 2)),
    Edge("lost poll", "", due_runs_make_progress, lambda s: stopped_before_call(10, s, target=task("hang")), 22, 0.02),
    Edge("healed poll", "", due_runs_make_progress, lambda s: stopped_before_call(450, s, target=task("hang")), 452),
    Edge("stopped claim of a node", "", due_runs_make_progress, lambda s: stopped_before_call(10, s), 12),
    Edge("priority", "", runs_start_in_order, lambda s: overtaken(300, s, priority=4), 312, 0.02),
    Edge("due time", "", runs_start_in_order, lambda s: overtaken(s, 320), 312),
    Edge("aged priority", "AGED_S", runs_start_in_order, lambda s: overtaken(s, 320, priority=4), 20),
    Edge("edited run_on", "", runs_start_on_matching_nodes, lambda s: due().edit(9, run_on=N2).runs(s).history(), 10),
]
INVALID: list[InvalidCase] = [
    ("never started", due_runs_make_progress, due().history(), "waited for 490.0 s"),
    ("claim never used", due_runs_make_progress, due().claim(10).history(), "start-delay"),
    ("two runs wait for each other", due_runs_make_progress, due(overlap_policy="queue_all").due(10).history(), "a0"),
    (
        "claim unused behind an earlier run",
        due_runs_make_progress,
        behind(1, overlap_policy="queue_all").claim(10).call(20, 20).becomes("succeeded", 20).history(),
        "a1",
    ),
    ("place of an overdue tick lost", runs_start_in_order, after_giving_way(90, 95), "ahead of a0"),
    ("wrong node", runs_start_on_matching_nodes, due(run_on=N2).runs(10).history(), "placement"),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_invalid_history_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


@pytest.mark.parametrize("fields", [{"priority": 6}, {"run_on": N1}, {"group": "g"}, {"team": "other"}], ids=str)
def test_a_run_may_overtake_with_a_higher_priority_or_other_limits(fields: dict[str, Any]) -> None:
    assert list(runs_start_in_order(overtaken(315, 320, **fields))) == []


def test_a_tick_may_start_in_the_place_of_the_one_that_it_displaced() -> None:
    assert list(runs_start_in_order(after_giving_way(95, 90))) == []


def test_a_run_may_overtake_at_the_moment_of_the_edit_that_raises_its_priority() -> None:
    timeline = due().runs(30).job("b", priority=2).due(15).edit(20, priority=9).runs(20)
    assert list(runs_start_in_order(timeline.history())) == []


def test_a_call_may_be_seen_before_the_log_entry_that_allowed_it() -> None:
    assert not list(due_runs_make_progress(after_unused_lock(50)))
