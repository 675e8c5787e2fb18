"""Explanations during and after the outage of a destination, in virtual time."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink
from node.base.clock import instant
from statemachine.model.limits import LAST_TICKS_MAX
from tests.support.node.explanations import ExplainedCluster, SlowTarget, codes, finding
from tests.support.node.memory_cluster import EPOCH_MS, three_nodes

pytestmark = pytest.mark.slow

ONE_OFF: dict[str, Any] = {"schedule": None, "run_at": instant(EPOCH_MS + 5000)}
REFUSED = Outcome.failure("cannot connect to target:80: Connection refused", is_unsent=True)


@pytest.fixture
def down(monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """The ids of the jobs whose calls cannot connect."""
    job_ids: set[str] = set()

    async def run(_: SlowTarget, assignment: Assignment, output: OutputSink) -> Outcome:
        return REFUSED if assignment.job_id in job_ids else Outcome(kind=OutcomeKind.SUCCEEDED, status=200)

    monkeypatch.setattr(SlowTarget, "run", run)
    return job_ids


@pytest.fixture
def cluster(tmp_path: Path, size: int) -> Iterator[ExplainedCluster]:
    with closing(ExplainedCluster(tmp_path, size)) as started:
        started.run(3)
        yield started


def test_advice_mentions_skipped_ticks_only_if_the_job_skips_them(cluster: ExplainedCluster, down: set[str]) -> None:
    kinds: dict[str, dict[str, Any]] = {name: {"misfire_policy": name} for name in ("skip", "run_once", "catch_up")}
    jobs = {name: cluster.create(name, takes_s=0, **fields) for name, fields in (kinds | {"once": ONE_OFF}).items()}
    down.update(jobs.values())
    cluster.run(4)
    found = {name: finding(cluster.explain(job), "destination_unavailable") for name, job in jobs.items()}
    assert [name for name, one in found.items() if "catch_up" in str(one.remedy)] == ["skip", "run_once"]
    for one in found.values():
        assert one.severity == "error" and "max_per_s" in str(one.remedy)
        assert all(part in one.message for part in ("target", "4 runs", str(REFUSED.detail)))


@pytest.mark.parametrize("fields", [{"misfire_policy": "catch_up"}, {"overlap_policy": "queue_all"}])
def test_nobody_is_told_to_cancel_a_run_that_waits_for_its_destination(
    cluster: ExplainedCluster, down: set[str], fields: dict[str, Any]
) -> None:
    down.add(job := cluster.create(takes_s=0, misfire_grace_s=1, **fields))
    cluster.run(20)
    overlap = finding(cluster.explain(job), "overlap")
    assert "waits for its destination" in overlap.message and not overlap.commands
    assert all(f"{name} is {value}" in overlap.message for name, value in fields.items())


@pytest.mark.parametrize("flaps", [0, 1, 3])
def test_outage_is_dated_from_the_start_of_the_wait(cluster: ExplainedCluster, down: set[str], flaps: int) -> None:
    job = cluster.create(takes_s=0, **ONE_OFF)
    down.add(job)
    cluster.run(5)
    for number in range(flaps):  # Each answer ends the destination's series of failures.
        cluster.create(f"other{number}", takes_s=0, schedule=None, run_at=instant(cluster.now_ms + 1000))
        cluster.run(3)
    [run] = cluster.runs(job)
    assert run.destination_wait is not None
    for found in (cluster.explain(job), cluster.explain(job, run_id=run.run_id)):
        message = finding(found, "destination_unavailable").message
        assert instant(run.destination_wait.since_ms) in message and ("intermittently" in message) is (flaps > 0)


def test_outage_that_began_before_the_wait_keeps_its_date(cluster: ExplainedCluster, down: set[str]) -> None:
    later = cluster.create("later", takes_s=0, schedule=None, run_at=instant(EPOCH_MS + 9000))
    down.update((later, cluster.create(takes_s=0, **ONE_OFF)))
    cluster.run(8)
    assert instant(EPOCH_MS + 5000) in finding(cluster.explain(later), "destination_unavailable").message


@pytest.mark.parametrize("fields", [{}, {"overlap_policy": "skip"}, {"misfire_policy": "catch_up"}])
def test_skipped_ticks_are_explained_while_they_are_recent(
    cluster: ExplainedCluster, down: set[str], fields: dict[str, Any]
) -> None:
    job = cluster.create(takes_s=0, misfire_grace_s=1, **fields)
    down.add(job)
    cluster.run(18)
    down.clear()
    cluster.run(16)
    found, skipped = cluster.explain(job), [run for run in cluster.runs(job) if run.state == "skipped"]
    assert found.severity == "ok" and bool(skipped) is ("misfire_policy" not in fields)
    assert codes(found) == (["misfire", "destination_unavailable"] if skipped else [])
    if skipped:
        assert instant(skipped[-1].due_ms) in found.summary and found.run_id == skipped[-1].run_id
        misfire = finding(found, "misfire")
        assert "newer tick" in misfire.message and "run_once" not in str(misfire.remedy)
    cluster.run(5 * LAST_TICKS_MAX)
    assert codes(cluster.explain(job)) == []


@three_nodes
def test_ticks_that_a_cluster_outage_skipped_are_explained(cluster: ExplainedCluster) -> None:
    job = cluster.create(misfire_policy="skip", misfire_grace_s=2)
    for node in cluster.nodes:
        cluster.crash(node, 40)
    cluster.run(60)
    found = cluster.explain(job)
    assert (found.severity, codes(found)) == ("ok", ["misfire", "outage"])


def test_ticks_that_a_pause_skipped_are_not_reported(cluster: ExplainedCluster) -> None:
    job = cluster.create()
    cluster.ask(lambda api: api.jobs.pause(job))
    cluster.run(12)
    cluster.ask(lambda api: api.jobs.resume(job))
    cluster.run(6)
    assert codes(cluster.explain(job)) == []
