"""The dead list counts each dead run once, until it is redriven, dismissed or expired."""

from typing import Any

import pytest
from msgspec.structs import replace

from statemachine.dead import dismiss as dismiss_module
from statemachine.dead.causes import dead_run_of
from statemachine.dead.index import GroupKey
from statemachine.history.retention import RetentionRule
from statemachine.model.limits import STAMP_MAX
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_audit_entry, encode_command
from tests.support.statemachine.dead_runs import Cluster
from tests.support.statemachine.driver import NOW_MS, Driver

LATER_MS = NOW_MS + 2 * 3_600_000


@pytest.fixture
def cluster(driver: Driver) -> Cluster:
    return Cluster(driver)


def test_groups_are_ordered_by_their_last_failure(cluster: Cluster) -> None:
    for job_id, detail in (("A", "HTTP 503 a"), ("C", "exit code 2"), ("A", "HTTP 500"), ("A", "HTTP 503 b")):
        last = cluster.die(job_id, detail)
    assert cluster.groups() == [("A", "HTTP 503", 2), ("A", "HTTP 500", 1), ("C", "exit code 2", 1)]
    assert cluster.groups("t") == cluster.groups("t", "A") == cluster.groups()[:2]
    cluster.apply(c.Redrive, run_id=last.run_id)
    assert cluster.groups("t") == [("A", "HTTP 500", 1), ("A", "HTTP 503", 1)]


def test_dismissal_leaves_a_later_death_even_with_an_earlier_time(cluster: Cluster) -> None:
    seen, as_of = cluster.die(), cluster.as_of()
    cluster.now_ms -= 1
    unseen = cluster.die()
    assert cluster.apply(c.DismissRuns, team="t", as_of=as_of).dismissed == 1
    assert cluster.listed(seen, unseen) == [False, True]
    assert cluster.driver.run(seen.run_id) == seen


def test_dismissal_selects_a_group_a_job_or_a_team(cluster: Cluster) -> None:
    for job_id, detail in (("A", "HTTP 503"), ("A", "HTTP 500"), ("B", "HTTP 503"), ("C", "HTTP 503")):
        cluster.die(job_id, detail)
    assert cluster.apply(c.DismissRuns, team="t", job_id="C", as_of=STAMP_MAX).dismissed == 0
    assert cluster.apply(c.DismissRuns, team="t", as_of=0).dismissed == 0
    for scope in ({"job_id": "A", "cause": "HTTP 503"}, {"job_id": "A"}, {}):
        assert cluster.apply(c.DismissRuns, team="t", as_of=STAMP_MAX, **scope).dismissed == 1
    assert cluster.groups() == [("C", "HTTP 503", 1)]
    with cluster.driver.read_view() as view:
        assert view.dead_list.slice_before(GroupKey("t", "A", "HTTP 503")) is None


def test_audit_entry_names_what_was_dismissed(cluster: Cluster) -> None:
    run = cluster.die()
    common: Any = {"now_ms": NOW_MS, "team": "t", "as_of": 0}
    for command in (
        c.DismissRun(now_ms=NOW_MS, run=dead_run_of(run), sequence=0),
        c.DismissRuns(**common, job_id="A", cause="HTTP 503"),
        c.DismissRuns(**common),
    ):
        cluster.apply(c.Audited, caller_id="T1", caller="ci", address="", command=encode_command(command))
    entries = map(decode_audit_entry, cluster.driver.table("audit").values())
    assert [(entry.verb, entry.about, entry.name, entry.team) for entry in entries] == [
        ("dismiss_run", run.run_id, "job A", "t"),
        ("dismiss_runs", "A", "job A: HTTP 503", "t"),
        ("dismiss_runs", "t", None, "t"),
    ]


def test_dismissal_is_bounded_and_continues(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dismiss_module, "DISMISS_COST_MAX", 3)
    monkeypatch.setattr(dismiss_module, "DISMISS_GROUP_COST", 1)
    for job_id in "AAAABB":
        cluster.die(job_id)
    counts, start = [], b""
    while start is not None:
        reply = cluster.apply(c.DismissRuns, team="t", as_of=STAMP_MAX, start=start)
        counts, start = [*counts, reply.dismissed], reply.start
    assert (counts, cluster.groups()) == ([3, 2, 1], [])


def test_dismissed_run_returns_if_it_dies_again(cluster: Cluster) -> None:
    run, other = cluster.die(), cluster.die()
    assert [cluster.dismiss(run).dismissed for _ in range(2)] == [1, 0]
    cluster.apply(c.Redrive, run_id=run.run_id)
    assert cluster.groups() == [("A", "HTTP 503", 1)]
    again = cluster.fail(run.run_id)
    assert cluster.dismiss(run).code == "illegal_state"
    assert cluster.dismiss(replace(run, run_id="x")).code == "unknown_run"
    assert cluster.listed(again, other) == [True, True]


def test_archived_runs_share_a_row_and_can_be_dismissed_or_redriven(cluster: Cluster) -> None:
    runs = [cluster.die() for _ in range(4)]
    cluster.dismiss(runs[1])
    cluster.archive(*runs)
    assert cluster.due_ranges(1) == [(runs[0].due_ms, runs[3].due_ms)] and cluster.due_ranges(0) is None
    assert cluster.listed(*runs) == [True, False, True, True]
    assert cluster.dismiss(runs[3]).code == "version_conflict"
    assert cluster.dismiss(runs[3], sequence=1).dismissed == 1
    for run in runs[:2]:
        cluster.apply(c.RestoreRun, run=run, sequence=1)
        cluster.apply(c.Redrive, run_id=run.run_id)
    assert cluster.groups() == [("A", "HTTP 503", 1)]


def test_retention_removes_stored_and_archived_runs_and_their_dismissals(cluster: Cluster) -> None:
    runs = [cluster.die() for _ in range(4)]
    cluster.dismiss(runs[1])
    cluster.archive(*runs[:3])
    cluster.wait(LATER_MS)
    recent = cluster.die()
    cluster.prune(RetentionRule(after_ms=LATER_MS - 1, runs=None))
    assert cluster.groups() == [("A", "HTTP 503", 1)] and cluster.listed(recent) == [True]
    assert not cluster.driver.table("dismissed_runs")


def test_keep_runs_expires_archived_runs_too(cluster: Cluster) -> None:
    cluster.archive(cluster.die())
    cluster.die()
    cluster.wait(LATER_MS)
    cluster.prune(RetentionRule(after_ms=0, runs=1))
    assert cluster.groups() == [("A", "HTTP 503", 1)]


def test_deleted_job_outlives_its_groups(cluster: Cluster) -> None:
    cluster.archive(cluster.die())
    cluster.apply(c.DeleteJob, job_id="A")
    cluster.wait(LATER_MS)
    for has_job in (True, False):
        cluster.prune(RetentionRule(after_ms=LATER_MS, runs=None))
        assert (bool(cluster.driver.table("job_archive")), cluster.groups()) == (has_job, [])


def test_revision_changes_with_the_listed_runs_of_its_team(driver: Driver) -> None:
    def revision() -> tuple[int, int]:
        with driver.read_view() as view:
            assert sorted(view.dead_list.unordered_groups(b"")) == sorted(view.dead_list.groups(None, None, None))
            return view.dead_list.revision("t")

    cluster = Cluster(driver)
    empty = revision()
    first = cluster.die("A")
    before = revision()
    cluster.die("C")
    assert revision() == before != empty
    cluster.dismiss(first)
    cluster.die("B")
    assert revision() not in (empty, before)
