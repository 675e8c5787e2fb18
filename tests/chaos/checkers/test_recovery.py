"""What must be well after the healing: leaders, replicas, the backlog, what is held, and that everything ends."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.cluster import compared, no_resource_leaks
from chaos.checkers.convergence import (
    backlog_drains,
    every_call_ends,
    every_request_ends,
    every_session_ends,
    leader_is_elected,
    leader_is_stable,
    replicas_catch_up,
)
from chaos.checkers.verdict import Checker
from chaos.history.events import Fault, History, LeaderObserved, Outage, Sample, SessionOpened
from tests.support.chaos.histories import (
    EPOCH_MS,
    GOOD,
    effect,
    effect_end,
    operation,
    run,
    state,
    with_calls,
    with_truth,
)

MIB = 1024 * 1024
INFINITE = float("inf")


def sample(at_s: float, **changes: Any) -> Sample:
    values: dict[str, Any] = {
        "at_s": at_s,
        "node": "n1",
        "process": "node",
        "descriptors": 30,
        "threads": 4,
        "rss_bytes": 90 * MIB,
        "disk_bytes": 50 * MIB,
    }
    return Sample(**{**values, **changes})


def sampled(*after: Sample) -> History:
    """Samples of before the first fault, of a peak in the faults, and these of long after the healing at 50 s."""
    peak = sample(30.0, descriptors=900, threads=90, rss_bytes=900 * MIB)
    before = [sample(1.0, descriptors=5), sample(8.0), sample(9.0, node="n2", descriptors=40)]
    return replace(GOOD, faults=[Fault(at_s=10.0, description="kill n1")], samples=[*before, peak, *after])


def led(*leaders: tuple[float, str | None]) -> History:
    return replace(GOOD, leaders=[LeaderObserved(at_s=at_s, node=node, term=1) for at_s, node in leaders])


def down(from_s: float, until_s: float) -> Outage:
    return Outage(node="n1", from_s=from_s, until_s=until_s, kind="down")


OPEN = with_calls(effect(80, at_s=80.0))
TWO_SESSIONS = [SessionOpened(index=70, at_s=70.0, node="n1", incarnation=number) for number in (2, 3)]

BAD: list[tuple[str, Checker, History, str]] = [
    ("no leader", leader_is_elected, replace(GOOD, leader_agreed_s=None), "None"),
    ("a leader too late", leader_is_elected, replace(GOOD, leader_agreed_s=58.0), "58"),
    ("never caught up", replicas_catch_up, replace(GOOD, caught_up_s=None), "None"),
    ("caught up too late", replicas_catch_up, replace(GOOD, caught_up_s=81.0), "81"),
    ("a backlog", backlog_drains, replace(GOOD, calls=[effect(8, at_s=85.0)]), "started at 85"),
    ("a leader that does not stay", leader_is_stable, led((1, "n1"), (60, "n2"), (61, None), (62, "n3")), "2 times"),
    (
        "a request without an end",
        every_request_ends,
        replace(GOOD, operations=[replace(operation("create", "j"), ended_s=INFINITE)]),
        "inf",
    ),
    ("two sessions", every_session_ends, with_truth(*TWO_SESSIONS), "sessions [2, 3]"),
    (
        "the session of a node that is gone",
        every_session_ends,
        replace(with_truth(TWO_SESSIONS[0]), outages=[down(60.0, INFINITE)]),
        "still has session 2",
    ),
    ("a call without an end", every_call_ends, OPEN, "open for 15 s"),
    ("descriptors leak", no_resource_leaks, sampled(sample(90, descriptors=90)), "90 descriptors"),
    ("threads leak", no_resource_leaks, sampled(sample(90, threads=40)), "40 threads"),
    ("memory leaks", no_resource_leaks, sampled(sample(90, rss_bytes=300 * MIB)), "rss_bytes"),
    ("the disk fills", no_resource_leaks, sampled(sample(90, disk_bytes=5000 * MIB)), "on its disk"),
]
HELD_BACK = replace(
    GOOD,
    calls=[effect(8, at_s=85.0)],
    states=[state([run(8, release_ms=EPOCH_MS + 84_000)]), state([run(8)], "n2", applied_index=89)],
)

GOOD_ONES: dict[str, tuple[Checker, History]] = {
    "a leader at once": (leader_is_elected, replace(GOOD, leader_agreed_s=50.0)),
    "what was retried long after it first started": (backlog_drains, with_calls(effect(8, 2, at_s=85.0))),
    "what was released after the healing": (backlog_drains, with_calls(effect(70, at_s=85.0))),
    "a run that another held back, which not every node knows yet": (backlog_drains, HELD_BACK),
    "leaders come and go before": (leader_is_stable, led((1, "n1"), (20, "n2"), (30, None), (40, "n3"), (45, "n1"))),
    "leaders that had been told to leave": (
        leader_is_stable,
        replace(
            led((1, "n1"), (60, "n2"), (61, None), (62, "n3")),
            outages=[Outage(node=node, from_s=63.0, until_s=64.0, kind="down") for node in ("n1", "n2")],
        ),
    ),
    "the same leader is seen again": (leader_is_stable, led((1, "n1"), (60, None), (61, "n1"), (63, None), (64, "n1"))),
    "a session after another": (every_session_ends, with_truth(TWO_SESSIONS[0])),
    "a node that came back": (every_session_ends, replace(with_truth(TWO_SESSIONS[0]), outages=[down(20.0, 60.0)])),
    "a target that asks at the end": (
        every_request_ends,
        replace(GOOD, operations=[replace(operation("complete", "r"), invoked_s=94.0, ended_s=INFINITE)]),
    ),
    "a call that ended": (every_call_ends, replace(OPEN, call_ends=[*OPEN.call_ends, effect_end(80)])),
    "a call of a moment ago": (every_call_ends, with_calls(effect(90, at_s=90.0))),
    "a call of a node that died": (every_call_ends, replace(OPEN, outages=[down(81.0, 82.0)])),
    "a peak that is over": (no_resource_leaks, sampled(sample(90), sample(91, descriptors=900))),
    "no samples": (no_resource_leaks, GOOD),
}


@pytest.mark.parametrize(("checker", "bad", "says"), [bad[1:] for bad in BAD], ids=[bad[0] for bad in BAD])
def test_a_bad_history_is_caught(checker: Checker, bad: History, says: str) -> None:
    found = [str(violation) for violation in checker(bad)]
    assert any(says in one for one in found), found


@pytest.mark.parametrize(("checker", "good"), GOOD_ONES.values(), ids=GOOD_ONES)
def test_what_is_right_or_excused_passes(checker: Checker, good: History) -> None:
    assert [str(violation) for violation in checker(good)] == []


def test_only_samples_that_can_be_compared_count() -> None:
    """A run that ended too soon after the healing, or had no quiet beginning, proves nothing about leaks."""
    assert compared(sampled(sample(90), sample(91))) == 2
    assert compared(sampled(sample(55))) == 0
    assert compared(replace(sampled(sample(90)), faults=[Fault(at_s=3.0, description="kill n1")])) == 0
