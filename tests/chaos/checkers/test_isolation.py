"""Tests of the tenant isolation checkers."""

from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.isolation import (
    attacks_harm_no_node,
    bystander_requests_succeed,
    bystander_ticks_are_on_time,
    valid_floods_are_accepted,
)
from chaos.checkers.verdict import Checker
from chaos.history.events import BYSTANDER_TEAM, HOSTILE_TEAM, Fault, History, Outage, Sample, SessionEnded
from node.base.clock import rfc3339
from tests.support.chaos.cases import InvalidCase, params
from tests.support.chaos.edges import Edge
from tests.support.chaos.histories import EPOCH_MS, GOOD, create, operation, target_call

FLOOD = replace(operation("flood", "hog"), client=HOSTILE_TEAM, invoked_s=7.0)
WRITE = replace(operation("quota", "t"), invoked_s=20.0, ended_s=20.1)
TICKS = [target_call(due_s, due_at=rfc3339(EPOCH_MS + due_s * 1000)) for due_s in range(2, 96, 2)]
UNHARMED = replace(
    GOOD, operations=[create(team=BYSTANDER_TEAM), FLOOD, WRITE], truth=[], calls=[*TICKS, target_call(7, job_id="hog")]
)
KILL = Fault(at_s=19.0, description="kill n1")
BLOATED = Sample(at_s=20.0, node="n1", process="node", descriptors=9, threads=1, rss_bytes=2**30, disk_bytes=0)


def harmed(**changes: Any) -> History:
    return replace(UNHARMED, **changes)


def session_ended(at_s: float) -> History:
    return harmed(truth=[SessionEnded(index=1, at_s=at_s, node="n1", incarnation=1)], faults=[KILL])


INVALID: list[InvalidCase] = [
    (
        "late tick",
        bystander_ticks_are_on_time,
        harmed(calls=[replace(item, at_s=item.at_s + 2) for item in TICKS]),
        "2.1 s",
    ),
    ("missing tick", bystander_ticks_are_on_time, harmed(calls=TICKS[:9] + TICKS[10:]), "20.0 s"),
    ("throttled admin", bystander_requests_succeed, harmed(operations=[FLOOD, replace(WRITE, tries=2)]), "quota"),
    ("slow write", bystander_requests_succeed, harmed(operations=[FLOOD, replace(WRITE, ended_s=23.0)]), "3.0 s"),
    ("session ends before the faults", attacks_harm_no_node, session_ended(18.0), "n1"),
    ("session ends after recovery", attacks_harm_no_node, session_ended(61.0), "n1"),
    ("internal error", attacks_harm_no_node, harmed(operations=[replace(FLOOD, error_status=500)]), "internal"),
    ("memory", attacks_harm_no_node, harmed(samples=[BLOATED]), "1024 MiB"),
    (
        "valid job rejected",
        valid_floods_are_accepted,
        harmed(operations=[replace(FLOOD, error_status=422)]),
        "rejected",
    ),
    ("attack never ran", valid_floods_are_accepted, harmed(calls=TICKS), "ran"),
]


@pytest.mark.parametrize(("checker", "history", "detail"), params(INVALID))
def test_harm_is_caught(checker: Checker, history: History, detail: str) -> None:
    assert not any(checker(UNHARMED))
    assert any(detail in violation.message for violation in checker(history))


def test_harm_during_an_injected_fault_is_exempt() -> None:
    assert not any(attacks_harm_no_node(session_ended(20.0)))
    assert not any(bystander_ticks_are_on_time(harmed(calls=TICKS[:9] + TICKS[10:], faults=[KILL])))


@pytest.mark.parametrize("is_by_target", [True, False])
def test_only_a_crash_that_the_workload_injected_is_exempt(*, is_by_target: bool) -> None:
    crash = Outage(node="w1", from_s=19.0, until_s=25.0, kind="down", is_by_target=is_by_target)
    history = harmed(calls=TICKS[:9] + TICKS[10:], outages=[crash])
    assert any(bystander_ticks_are_on_time(history)) is not is_by_target


EDGES = [
    Edge(
        "bystander",
        "ON_TIME_S",
        bystander_requests_succeed,
        lambda s: harmed(operations=[FLOOD, replace(WRITE, ended_s=20 + s)]),
        2,
    ),
    Edge(
        "memory under attack",
        "RSS_BYTES_MAX",
        attacks_harm_no_node,
        lambda n: harmed(samples=[replace(BLOATED, rss_bytes=int(n))]),
        2**29,
        step=1,
    ),
]
