"""One root cause for each incident, with its consequences beneath it."""

from dataclasses import replace
from itertools import permutations
from typing import Any, get_args

import pytest

from node.explain.causes import EFFECTS, by_cause
from node.explain.links import check_links
from node.interface.explanations import ClusterCode, Finding, error, warning


def finding(text: str) -> Finding:
    """Read "code", "code node" or "code @team". A leading "!" makes it an error."""
    code: Any
    code, _, subject = text.removeprefix("!").partition(" ")
    node, _, team = subject.partition("@")
    return (error if text.startswith("!") else warning)(code, "", "Remedy.", node or None, team or None)


def outline(findings: list[Finding]) -> str:
    """Write the findings in the form that `finding` reads. ">" precedes a consequence."""
    parts = []
    for one in findings:
        subject = one.node or (one.team and f"@{one.team}") or ""
        parts.append(f"{'>' if one.caused_by else '|'} {'!' * (one.severity == 'error')}{one.code} {subject}".strip())
    return " ".join(parts).removeprefix("| ")


@pytest.mark.parametrize(
    "expected",
    [
        "!disk_full n3 > !no_quorum n3 > !member_down n3 > quorum_at_risk",
        "!no_quorum n1 | !member_down n2 > server_unavailable n2 | !member_down n3",
        "!member_down n3 > !no_quorum n3 > runs_held n3 | disk_low n1",
        "!disk_full n1 | !member_down n2",
        "!member_down n3 | disk_slow n3",
        "!member_down n3 | link_lossy",
        "link_lossy n3 > link_slow n3 > member_lagging n3",
        "cpu_starved n2 > archive_files_missing n2 > target_type_down n2 | target_type_down n3",
        "!backup_failed > !backup_overdue",
        "!member_down n3 | outage > started_late",
        "no_task_worker @red > jobs_late > tick_overdue @red | tick_overdue @tan",
        "!tick_overdue | no_task_worker @red",
        "!member_down n3 | tick_overdue @red",
        "!data_missing > !no_quorum n1 > !node_not_ready n2 > server_unavailable n2 | server_unavailable",
        "!cluster_starting > !node_not_ready n1 > !tick_overdue > no_matching_node | !member_down n3",
        "of_a_later_release n1",
    ],
)
def test_findings_are_put_beneath_their_cause_in_any_order(expected: str) -> None:
    found = [finding(text.strip()) for text in expected.replace(">", "|").split("|")]
    for order in permutations(found):
        assert outline(result := by_cause(order)) == expected
        assert by_cause(result) == result
        assert all((one.remedy is None) == (one.caused_by is not None) for one in result)


def test_root_is_the_deepest_cause_and_as_severe_as_its_consequences() -> None:
    found = by_cause(map(finding, ("quorum_at_risk", "!node_not_ready n2", "member_lagging n2", "cpu_starved n2")))
    assert outline(found) == "!cpu_starved n2 > !node_not_ready n2 > member_lagging n2 > quorum_at_risk"
    assert {one.caused_by for one in found[1:]} == {found[0].key}


def test_both_ends_of_a_broken_link_are_one_incident() -> None:
    one, other = finding("peer_unreachable n1"), finding("peer_unreachable n2")
    assert outline(by_cause([one, other])) == "peer_unreachable n1 | peer_unreachable n2"
    mutual = [replace(one, caused_by=other.key), replace(other, caused_by=one.key)]
    assert outline(by_cause(mutual)) == "peer_unreachable n1 > peer_unreachable n2"


def test_no_cause_can_explain_itself() -> None:
    seen: set[str] = set()
    for code, effects in EFFECTS.items():
        seen.add(code)
        assert code in get_args(ClusterCode) and seen.isdisjoint((*effects.local, *effects.anywhere)), code


@pytest.mark.parametrize(("links", "node"), [("13 32", "n3"), ("13", None), ("13 31", None), ("12 23 31", None)])
def test_loss_names_a_node_only_if_the_links_single_it_out(links: str, node: str | None) -> None:
    [found] = check_links({(f"n{link[0]}", f"n{link[1]}"): 0.2 for link in links.split()})
    assert found.node == node and found.message.count("20%") == len(links.split())
