"""The checkers for single faults. Node n2 is starved of CPU from 10 s to 40 s."""

from dataclasses import replace

import pytest

from chaos.checkers.single_faults import (
    EXPECTED,
    Seen,
    findings_clear,
    findings_name_the_fault,
    one_fault_delays_no_tick,
)
from chaos.checkers.verdict import Checker
from chaos.history.events import Fault, HealthReport, History, TargetCall
from chaos.history.queries import acknowledged
from chaos.live.nemeses.injector import NEMESES
from chaos.sim.faults import KINDS
from chaos.sim.single_faults import SINGLE_KINDS
from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import HttpTarget
from tests.support.chaos.cases import assert_violation, params
from tests.support.chaos.edges import Edge
from tests.support.chaos.histories import GOOD, JOB, claimed

RIGHT = (("cpu_starved", "n2"), ("member_lagging", "n2"))


def history(
    *found: Seen, roots: int = 1, until_s: int = 60, by: str = "n1 n3", silent: str = "", late_s: float = 1
) -> History:
    """Return a history in which the members `by` report `found`, and the member `silent` stops responding.

    The first `roots` findings are root causes.
    """
    definition = JobRequest(name="steady", schedule="@every 1s", target=HttpTarget(url="http://sink.example/quick"))
    create = replace(next(iter(acknowledged(GOOD, "create"))), definition=definition)
    calls = [
        TargetCall(
            at_s=due_s + late_s, node="n1", run_id=f"{GOOD.wall_ms(due_s):012x}-{JOB}", job_id=JOB, attempt=1, token=1
        )
        for due_s in range(50)
    ]
    reports = [
        HealthReport(
            at_s=at_s,
            findings={
                node: found if node in by and 15 < at_s < until_s else ()
                for node in ("n1", "n2", "n3")
                if node != silent or at_s < 10
            },
            consequences=dict.fromkeys(by.split(), found[roots:]),
        )
        for at_s in range(2, 100, 2)
    ]
    fault = Fault(at_s=10, description="starve-raft n2 30 s", node="n2", until_s=40, is_single=True)
    return replace(GOOD, operations=[create], calls=calls, faults=[fault], health_reports=reports, end_s=100)


INVALID = [
    ("no finding", findings_name_the_fault, history(), "did not report cpu_starved of n2"),
    ("wrong cause", findings_name_the_fault, history(*RIGHT, ("disk_slow", "n2")), "wrongly reported disk_slow"),
    ("wrong node", findings_name_the_fault, history(*RIGHT, ("cpu_starved", "n1")), "cpu_starved of n1"),
    ("extra finding", findings_name_the_fault, history(*RIGHT, ("backup_failed", None)), "wrongly reported backup"),
    ("healthy member", findings_name_the_fault, history(*RIGHT, ("node_not_ready", "n1")), "node_not_ready of n1"),
    ("second root", findings_name_the_fault, history(*RIGHT, roots=2), "member_lagging of n2 as a root cause"),
    ("symptom as root", findings_name_the_fault, history(*RIGHT[::-1]), "member_lagging of n2 as a root cause"),
    ("no root", findings_name_the_fault, history(*RIGHT, roots=0), "no root cause"),
    ("late work as root", findings_name_the_fault, history(("started_late", None), *RIGHT, roots=2), "started_late as"),
    ("members disagree", findings_name_the_fault, history(*RIGHT, by="n1"), "n3 did not report"),
    ("finding ends early", findings_name_the_fault, history(*RIGHT, until_s=35), "at 36.0 s"),
    ("no verdict", findings_name_the_fault, history(*RIGHT, silent="n3"), "n3 gave no verdict"),
    ("finding stays", findings_clear, history(*RIGHT, until_s=90), "cpu_starved of n2"),
    ("victim stays silent", findings_clear, history(*RIGHT, silent="n2"), "not every member"),
    ("late ticks", one_fault_delays_no_tick, history(late_s=16), "by up to 16.0 s"),
    ("missing ticks", one_fault_delays_no_tick, replace(history(), calls=[]), "delayed"),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_invalid_history_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


@pytest.mark.parametrize("checker", [findings_name_the_fault, findings_clear, one_fault_delays_no_tick])
def test_valid_history_passes(checker: Checker) -> None:
    assert list(checker(history(*RIGHT, ("node_not_ready", "n2"), late_s=14))) == []


@pytest.mark.parametrize(("found", "is_valid"), [((), False), ((("quorum_at_risk", None),), True)])
def test_two_remaining_members_must_report_their_risk(found: tuple[Seen, ...], is_valid: bool) -> None:
    [fault] = (base := history(*found)).faults
    removal = replace(base, faults=[replace(fault, description="members n2 removed for 30 s")])
    assert (not list(findings_name_the_fault(removal))) == is_valid


@pytest.mark.parametrize(("healing_s", "violations"), [(37.9, 0), (38.1, 1)])
def test_finding_may_end_once_healing_has_begun(healing_s: float, violations: int) -> None:
    [fault] = (base := history(*RIGHT, until_s=38)).faults
    assert len(list(findings_name_the_fault(replace(base, faults=[replace(fault, healing_s=healing_s)])))) == violations


def cleared(after_s: float, *earlier_s: float) -> History:
    """Return a history whose findings clear `after_s` after its fault. Others ended at the earlier times."""
    (last,) = (base := history()).faults
    faults = [*(replace(last, at_s=at_s - 30, until_s=at_s) for at_s in earlier_s), last]
    reports = [replace(base.health_reports[0], at_s=at_s) for at_s in (*earlier_s, 40 + after_s)]
    return replace(base, faults=faults, health_reports=reports)


def with_report(base: History, at_s: float, *found: tuple[str, str]) -> History:
    return replace(base, health_reports=[*base.health_reports, HealthReport(at_s=at_s, findings={"n1": found})])


EDGES = [
    Edge("finding is due", "SHOWN_S", findings_name_the_fault, lambda s: with_report(history(*RIGHT), 10 + s), 20),
    Edge(
        "lingering finding",
        "LINGERS_S",
        findings_clear,
        lambda s: with_report(history(), 40 + s, ("node_stalled", "n2")),
        945,
    ),
    Edge("tick in a single fault", "TICK_DELAY_S_MAX", one_fault_delays_no_tick, lambda s: history(late_s=s), 15),
    Edge("findings clear", "REMEMBERED_S KEEP_UP_S", findings_clear, cleared, 45),
    Edge("relapse", "", findings_clear, lambda s: cleared(s, -50), 60),
    Edge("many relapses", "KEEP_UP_S_MAX", findings_clear, lambda s: cleared(s, *range(-900, 0, 100)), 270),
    Edge("old lag", "RELAPSE_S", findings_clear, lambda s: cleared(50, 10 - s), 345),
]


def test_every_fault_declares_its_findings() -> None:
    assert EXPECTED.keys() == {*NEMESES, *KINDS, *SINGLE_KINDS}
    assert {kind for kind in KINDS if EXPECTED[kind].codes} <= SINGLE_KINDS.keys()


@pytest.mark.parametrize("kind", EXPECTED)
def test_no_fault_may_leave_a_finding_or_blame_a_healthy_member(kind: str) -> None:
    wrong = history(("raft_frozen", "n1"), until_s=100)
    wrong = replace(wrong, faults=[replace(wrong.faults[0], description=f"{kind} n2")])
    assert list(findings_clear(wrong))
    assert list(findings_name_the_fault(wrong)) or not EXPECTED[kind].until_s


def test_only_a_small_disk_may_stay_low() -> None:
    low = history(("disk_low", "n2"), until_s=100)
    assert not any(findings_clear(replace(low, small_disks=["n2"])))
    assert any(findings_clear(replace(low, small_disks=["n1"])))


@pytest.mark.parametrize(("node", "is_missed"), [("n2", True), ("n1", False)])
def test_a_lack_of_egress_must_be_reported_if_the_victim_had_a_run(node: str, is_missed: bool) -> None:
    fault = replace(history().faults[0], description="no-egress n2 (reset) 30 s")
    unreported = replace(history(), faults=[fault], truth=[claimed(20, node=node)])
    assert any(findings_name_the_fault(unreported)) is is_missed


def test_a_node_has_one_root_cause() -> None:
    both = history(("member_down", "n2"), ("no_quorum", "n2"), roots=2)
    both = replace(both, faults=[replace(both.faults[0], description="wipe n2")])
    assert_violation(findings_name_the_fault, both, "as a root cause")


def test_only_what_lingered_before_the_fault_is_excused() -> None:
    stalled = ("node_stalled", "n1")
    base = history(stalled, *RIGHT, roots=2)
    assert_violation(findings_name_the_fault, base, "wrongly reported node_stalled")
    assert not any(findings_name_the_fault(with_report(base, 9, stalled)))


@pytest.mark.parametrize(
    ("roots", "symptoms", "problem"),
    [
        ([("no_quorum", "n2")], [("archive_failed", "n2")], None),
        ([], [("archive_failed", "n2")], "wrongly reported archive_failed of n2"),
        ([("no_quorum", "n2"), ("archive_failed", "n2")], [], "archive_failed of n2 as a root cause"),
    ],
)
def test_archiving_may_fail_only_as_a_symptom_of_a_lost_quorum(
    roots: list[Seen], symptoms: list[Seen], problem: str | None
) -> None:
    causes = [("member_down", "n1"), ("member_down", "n3"), *roots]
    outage = Fault(at_s=10, description="long-outage n1+n3 30 s", until_s=40, is_single=True)
    reported = replace(history(*causes, *symptoms, roots=len(causes), by="n2"), faults=[outage])
    messages = [violation.message for violation in findings_name_the_fault(reported)]
    assert [problem in message for message in messages] == ([True] if problem else [])
