"""Empty data directories are one root cause, and only if they prevent a quorum."""

import pytest

from node.explain.lost_data import check_data
from node.session.heartbeats import Report

EMPTY, ALONE = Report(is_empty=True), Report(is_empty=True, finds_no_data=True)
OF_THREE, OF_FIVE = (Report(members=tuple(f"n{number + 1}" for number in range(size))) for size in (3, 5))


@pytest.mark.parametrize(
    ("reports", "message", "runbook"),
    [
        ([OF_THREE, EMPTY, EMPTY], "Nodes n2 and n3 have lost their data. Only n1 has it.", "recover.md"),
        ([OF_FIVE, EMPTY, EMPTY, EMPTY], "Of the nodes that answer, only n1 has it.", "recover.md"),
        ([ALONE, ALONE, ALONE], "empty on n1, n2 and n3.", "backup.md"),
    ],
)
def test_finding_names_the_empty_members(reports: list[Report], message: str, runbook: str) -> None:
    [found] = check_data({f"n{number}": report for number, report in enumerate(reports, 1)})
    assert found.code == "data_missing" and message in found.message and runbook in str(found.remedy)


@pytest.mark.parametrize(
    "reports",
    [
        pytest.param({}, id="no reports"),
        pytest.param({"n1": OF_THREE, "n2": EMPTY}, id="the silent member can restore the quorum"),
        pytest.param({"n1": OF_THREE, "n2": EMPTY, "n4": EMPTY}, id="a learner is empty"),
        pytest.param({"n1": EMPTY, "n2": EMPTY}, id="a cluster is being founded"),
        pytest.param({"n1": ALONE, "n2": Report()}, id="a member of an older release"),
    ],
)
def test_no_loss_is_claimed_without_evidence(reports: dict[str, Report]) -> None:
    assert list(check_data(reports)) == []
