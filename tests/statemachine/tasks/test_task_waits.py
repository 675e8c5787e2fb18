"""Runs that no worker takes."""

from typing import Any

import pytest

from statemachine.model.groups import GroupSpec
from statemachine.model.limits import CATCH_UP_PARKED_MAX, DAY_S, LATE_ROWS_MAX
from statemachine.model.targets import HttpTarget
from statemachine.protocol import commands as c
from statemachine.store.keys import due_ms_of, run_id_of
from tests.support.statemachine.driver import NOW_MS, fire, tick
from tests.support.statemachine.runs import NOTIFY
from tests.support.statemachine.tasks import SHOP, Shop, task


@pytest.mark.each_value_once
@pytest.mark.parametrize("scans", [0, 1])
@pytest.mark.parametrize(("policy", "is_busy"), [("skip", False), ("run_once", False), ("skip", True)])
def test_overdue_ticks_give_way_whether_workers_are_absent_or_busy(
    shop: Shop, policy: str, is_busy: bool, scans: int
) -> None:
    shop.put(first_due_ms=NOW_MS, misfire_policy=policy)
    for _ in range(3):
        if is_busy:
            shop.poll(capacity=0)
        shop.driver.apply(fire(tick(shop.now_ms, shop.now_ms + 80_000), now_ms=shop.now_ms))
        shop.wait(80, scans=scans)
    assert [(due_ms_of(run_id) - NOW_MS) // 80_000 for run_id in shop.take()] == [2]


def release_ticks(shop: Shop, count: int, every_s: int, scans: int) -> list[str]:
    """Fire and release the next ticks of job A, and return those that were accepted."""
    run_ids = []
    for _ in range(count):
        shop.driver.apply(fire(tick(shop.now_ms, shop.now_ms + every_s * 1000), now_ms=shop.now_ms))
        if (run_id := run_id_of("A", shop.now_ms)).encode() in shop.driver.table("runs"):
            shop.release(run_id)
            run_ids.append(run_id)
        shop.wait(every_s, scans=scans)
    return run_ids


@pytest.mark.each_value_once
@pytest.mark.parametrize("scans", [0, 1])
@pytest.mark.parametrize("fields", [{}, {"max_concurrent": 2, "overlap_policy": "queue_all"}, {"group": "g"}])
@pytest.mark.parametrize("every_s", [14, 40])
def test_newer_ticks_catch_up_one_at_a_time_behind_overdue_ones(
    shop: Shop, fields: dict[str, Any], scans: int, every_s: int
) -> None:
    shop.send(c.PutGroup, team="t", name="g", spec=GroupSpec(max_concurrent=2))
    shop.put(first_due_ms=NOW_MS, misfire_policy="catch_up", misfire_grace_s=1.5 * every_s, **fields)
    shop.poll()
    run_ids = release_ticks(shop, 5, every_s, scans)
    assert len(run_ids) == 5
    for together in [run_ids[:2], *([run_id] for run_id in run_ids[2:])]:  # The second was due within the grace.
        assert [taken for _ in range(4) for taken in shop.take()] == together
        for run_id in together:
            shop.report(run_id)


@pytest.mark.slow
def test_catch_up_defers_ticks_during_a_long_absence(shop: Shop) -> None:
    shop.put(first_due_ms=NOW_MS, misfire_policy="catch_up", misfire_grace_s=1)
    assert len(release_ticks(shop, CATCH_UP_PARKED_MAX + 5, 2, scans=1)) == CATCH_UP_PARKED_MAX + 2


def test_a_run_alerts_and_outwaits_a_day_without_a_worker(shop: Shop) -> None:
    run_ids = shop.queue(notify=NOTIFY) + shop.queue("B", target=task("b"))
    shop.wait(61, scans=2)
    shop.wait(DAY_S - 62)
    assert shop.driver.table("outbox") and shop.driver.run(run_ids[0]).state == "queued"
    shop.poll(tasks=("b",), capacity=0)
    shop.wait(1)
    assert [(run.state, run.waits[-1].cause) for run in map(shop.driver.run, run_ids)] == [
        ("queued", "no_task_worker"),
        ("queued", "task_workers_busy"),
    ]
    assert shop.take() == run_ids


def test_a_long_queue_does_not_hide_the_late_jobs_of_other_teams(shop: Shop) -> None:
    shop.queue(runs=3 * LATE_ROWS_MAX, team="a")
    for team in "bcdefghijk":
        shop.queue(team, team=team)
    shop.wait(61, scans=2)
    assert len(shop.driver.table("late_jobs")) == 8  # The second scan came too soon.
    shop.wait(1)
    assert len(shop.driver.table("late_jobs")) == 11


def test_waiting_runs_follow_their_job(shop: Shop) -> None:
    run_ids = shop.queue(runs=2, target=HttpTarget(url="http://a"), run_on={"no": "node"})
    shop.put(version=2, target=task("typo"))
    shop.put(version=3, args=b"3")
    assert [(run.run_id, run.args) for run in shop.poll(capacity=1).runs] == [(run_ids[0], b"3")]
    shop.send(c.DeleteJob, job_id="A")
    assert shop.driver.run(run_ids[1]).state == "skipped"


def test_a_pause_and_a_start_deadline_apply(shop: Shop) -> None:
    [run_id] = shop.queue(start_deadline_s=5)
    shop.send(c.PauseCluster)
    assert not shop.take()
    shop.wait(5)
    shop.send(c.ResumeCluster)
    assert (shop.take(), shop.driver.run(run_id).reason) == ([], "deadline")


@pytest.mark.parametrize("fields", [{"target": task("a\0")}, {"all_nodes": True}, {"run_on": {"a": "b"}}])
def test_an_invalid_job_is_rejected(shop: Shop, fields: dict[str, Any]) -> None:
    assert shop.put(**fields).code == "malformed"


def test_reads_tell_due_runs_from_future_ones(shop: Shop) -> None:
    shop.register(tasks={"a": 3})
    for job_id in "ABCD":
        shop.queue(job_id)
        shop.wait(1)
    shop.queue("E")
    shop.wait(0)
    with shop.driver.read_view() as view:
        index, times_ms = view.task_index, (NOW_MS - 1, NOW_MS, NOW_MS + 3000)
        assert [index.backlog(SHOP + b"a\0", at_ms) for at_ms in times_ms] == [(0, 0), (1, 0), (4, 3000)]
        assert [len(list(index.next_rows(head))) for head in index.lane_heads(SHOP)] == [3]


@pytest.mark.parametrize(
    ("queues_max", "early", "due"),
    [(3, [1, 1, 0, 0], [10, 6, 4, 0]), (2, [5, 1, 0, 0], [10, 6, 4, 0]), (1, [8, None, 0, 0], [10, None, 4, 0])],
)
def test_the_due_runs_of_tasks_count_as_queued(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, queues_max: int, early: list[int | None], due: list[int | None]
) -> None:
    monkeypatch.setattr("statemachine.queries.task_index.QUEUES_COUNTED_MAX", queues_max)
    shop.queue("A")
    shop.wait(1)
    shop.queue("A", 2)
    shop.queue("B", 3, target=task("b"))
    shop.queue("C", 4, team="u")
    with shop.driver.read_view() as view:
        for at_ms, counts in ((NOW_MS, early), (shop.now_ms, due)):
            assert [view.queued_runs(team, at_ms) for team in (None, "t", "u", "x" * 600)] == counts
