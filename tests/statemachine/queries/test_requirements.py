"""Jobs get the same key exactly if they need the same nodes and grants."""

import pytest

from statemachine.model.targets import HttpTarget, KubernetesTarget
from tests.support.statemachine.driver import Driver

HTTP = HttpTarget(url="http://a.test/")


@pytest.mark.parametrize(
    ("fields", "is_alike"),
    [
        ({"target": HttpTarget(url="http://b.test/"), "max_retries": 9}, True),
        ({"target": HTTP, "team": "other"}, False),
        ({"target": HTTP, "run_on": {"zone": "a"}}, False),
        ({}, False),
    ],
)
def test_the_key_has_what_decides_placement(driver: Driver, fields: dict, is_alike: bool) -> None:
    driver.put("A", target=HTTP)
    driver.put("B", **fields)
    with driver.read_view() as view:
        keys = {one.job_id: one.kind for one in view.requirements_after("")}
    assert (keys["A"] == keys["B"]) is is_alike


def test_the_key_has_the_namespace(driver: Driver) -> None:
    for job_id in "AB":
        driver.put(job_id, target=KubernetesTarget(namespace=job_id.lower(), job_template={}))
    with driver.read_view() as view:
        assert len({one.kind for one in view.requirements_after("")}) == 2


def test_the_scan_continues_after_a_job(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.queries.requirements.SCAN_BYTES", 1)
    for job_id in "ABC":
        driver.put(job_id)
    with driver.read_view() as view:
        assert [one.job_id for one in view.requirements_after("A")] == ["B", "C"]
