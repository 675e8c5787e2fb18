"""The selection of runs by a poll, and the effects of a worker's reports."""

from collections import Counter
from random import Random
from typing import Any

import pytest

from node.archive.parquet.columns import runs_of, table_of
from statemachine.model.groups import GroupSpec
from statemachine.model.limits import ARGS_BYTES_MAX, LOSSES_MAX, POLL_ARGS_BYTES_MAX
from statemachine.model.records import AttemptOutcome
from statemachine.model.targets import HttpTarget, NoopTarget
from statemachine.protocol import commands as c
from statemachine.tasks import poll
from tests.support.marks import long_cases, slow_cases
from tests.support.statemachine.driver import NOW_MS, Driver, fire, tick
from tests.support.statemachine.runs import set_team
from tests.support.statemachine.tasks import Shop, task


def test_a_worker_gets_its_own_due_tasks_by_priority_and_time(shop: Shop) -> None:
    aged = shop.queue("A", priority=4)
    shop.wait(300)
    normal, high = shop.queue("B", 2), shop.queue("C", target=task("b"), priority=9)
    shop.queue("D", target=task("ab"))
    shop.queue("E", team="u")
    shop.put("F", first_due_ms=shop.now_ms + 1)
    shop.driver.apply(fire(tick(shop.now_ms + 1, job_id="F"), now_ms=shop.now_ms))
    assert [shop.take(capacity=3), shop.take()] == [high + aged + normal[:1], normal[1:]]


@pytest.mark.parametrize("limit", ["task", "team", "group", "job"])
def test_a_result_makes_room_under_a_limit(shop: Shop, limit: str) -> None:
    shop.register(tasks={"a": 1 if limit == "task" else None})
    set_team(shop.driver, max_concurrent=1 if limit == "team" else None)
    shop.send(c.PutGroup, team="t", name="g", spec=GroupSpec(max_concurrent=1))
    runs = shop.queue(runs=3, **{"group": {"group": "g"}, "job": {"overlap_policy": "queue_all"}}.get(limit, {}))
    for run_id in runs:
        shop.wait(2)
        assert [(run.run_id, run.holds_lock) for run in shop.poll().runs] == [(run_id, limit != "team")]
        shop.wait(2)
        assert not shop.take(worker="other")
        shop.report(run_id)


def test_a_repeat_gets_the_runs_that_are_left_and_an_older_poll_none(shop: Shop) -> None:
    done, moved, kept, _ = (shop.queue(job_id)[0] for job_id in "ABCD")
    shop.take(sequence=50, capacity=3)
    shop.report(done)
    shop.put("B", version=2, target=NoopTarget())
    shop.report(moved, "interrupted")
    shop.wait(5)
    assert (shop.take(sequence=49), shop.take(sequence=50)) == ([], [kept])
    assert (shop.driver.run(kept).lease.until_ms, shop.driver.run(moved).state) == (shop.now_ms + 10_000, "claimed")
    assert shop.driver.run(moved).pull is None


@pytest.mark.parametrize("outage_s", [9, 3600])
def test_the_timeout_counts_from_a_repeated_poll(shop: Shop, outage_s: int) -> None:
    [run_id] = shop.queue(timeout_s=60, kill_grace_s=1)
    shop.take(sequence=50)
    shop.now_ms += outage_s * 1000
    shop.send(c.SetClock, epoch=0)
    assert shop.take(sequence=50) == [run_id]
    lease = shop.driver.run(run_id).lease
    assert (lease.until_ms - shop.now_ms, lease.ends_ms - shop.now_ms) == (10_000, 71_000)


@pytest.mark.parametrize(
    ("outcome", "delivery", "attempts"),
    [
        ("interrupted", "at_least_once", LOSSES_MAX + 2),
        ("lost", "at_least_once", LOSSES_MAX),
        (None, "at_least_once", LOSSES_MAX),
        ("interrupted", "at_most_once", 1),
    ],
)
def test_a_loss_uses_no_retry(shop: Shop, outcome: str | None, delivery: str, attempts: int) -> None:
    [run_id] = shop.queue(max_retries=0, delivery=delivery)
    for _ in range(LOSSES_MAX + 2):
        if shop.take() and outcome:
            shop.report(run_id, outcome)
        shop.wait(10)
        shop.release(run_id)
    assert [one.outcome for one in shop.driver.run(run_id).attempts] == ["lost"] * attempts


def test_a_worker_that_ignores_the_timeout_is_fenced_and_keeps_its_lock(shop: Shop) -> None:
    shop.register(tasks={"a": 1})
    first, second = shop.queue(runs=2, timeout_s=1, kill_grace_s=1)
    shop.take()
    for is_extended in (True, False):
        shop.wait(6)
        shop.release(first)
        reply = shop.poll(heartbeats=(c.Heartbeat(now_ms=shop.now_ms, run_id=first, token=1),))
        assert (reply.extended, reply.runs) == ((is_extended,), ())
    assert shop.report(first, "interrupted", log_bytes=5) == 1
    assert (shop.driver.run(first).attempts[0].outcome, shop.take()) == ("timed_out", [second])


@pytest.mark.parametrize(("limit", "timeout_s", "lease_s"), [(None, 4, 10), (1, 4, 10), (None, 3600, 60), (1, 60, 60)])
def test_a_worker_that_dies_in_an_outage_uses_no_retry(
    shop: Shop, limit: int | None, timeout_s: int, lease_s: int
) -> None:
    shop.register(tasks={"a": limit})
    [run_id] = shop.queue(timeout_s=timeout_s, lease_s=lease_s)
    shop.take()
    shop.now_ms += 7_200_000
    shop.send(c.SetClock, epoch=0)
    shop.release(run_id)
    assert shop.driver.run(run_id).state == "running"
    shop.wait(31)
    shop.release(run_id)
    run = shop.driver.run(run_id)
    assert ([one.outcome for one in run.attempts], run.retries) == (["lost"], 0)


@pytest.mark.parametrize(("sent_ms", "outcome"), [(4_999, "lost"), (5_000, "timed_out")])
def test_a_delayed_heartbeat_does_not_turn_a_loss_into_a_timeout(shop: Shop, sent_ms: int, outcome: str) -> None:
    """Simulator seed 141 with five nodes: a dead worker's last heartbeat took 10 s to commit."""
    [run_id] = shop.queue(timeout_s=4, kill_grace_s=1, lease_s=10)
    shop.take()
    beat = c.Heartbeat(now_ms=shop.driver.run(run_id).started_ms + sent_ms, run_id=run_id, token=1)
    shop.wait(9)
    assert shop.poll(heartbeats=(beat,)).extended == (True,)
    shop.wait(7)
    shop.release(run_id)
    assert [one.outcome for one in shop.driver.run(run_id).attempts] == [outcome]


def test_a_repeated_result_moves_only_the_log(shop: Shop) -> None:
    [run_id] = shop.queue()
    shop.take()
    assert [shop.report(run_id, node=node, result=node.encode(), log_bytes=3) for node in ("n1", "n2")] == [1, 1]
    shop.wait(31)
    assert (shop.report(run_id, log_bytes=3), shop.report(run_id, "failed")) == (0, None)
    run = shop.driver.run(run_id)
    assert (run.pull.result, [one.log_node for one in run.attempts]) == (b"n1", ["n2"])
    assert runs_of(table_of([run])) == [run]


@pytest.mark.parametrize("sender", [{"team": "u"}, {"application": "sho"}])
def test_nobody_else_can_report_on_a_run(shop: Shop, sender: dict[str, str]) -> None:
    run_ids = [*shop.queue(), *shop.queue("B", team="u", target=HttpTarget(url="http://a")), "nonsense"]
    shop.take()
    results = tuple(c.TaskResult(run_id=run_id, token=1, outcome="succeeded") for run_id in run_ids)
    beats = tuple(c.Heartbeat(now_ms=NOW_MS, run_id=run_id, token=1) for run_id in run_ids)
    assert shop.poll(results=results, heartbeats=beats, **sender) == c.PollReply(
        logs=(None,) * 3, extended=(False,) * 3
    )


def test_a_team_with_large_runs_has_a_budget_per_entry(shop: Shop) -> None:
    shop.queue(runs=30, args=b"1" * ARGS_BYTES_MAX)
    shop.queue("B", team="u")
    first, *_, last, other = shop.driver.apply(*(shop.command() for _ in range(6)), shop.command(team="u")).replies
    assert (len(first.runs), last.code, len(other.runs)) == (POLL_ARGS_BYTES_MAX // ARGS_BYTES_MAX, "backlog", 1)


def test_a_backfill_passes_its_own_arguments(shop: Shop) -> None:
    shop.put(args=b"1")
    shop.send(c.StartBackfill, backfill_id="b", job_id="A", from_ms=0, to_ms=9, args=b"2")
    shop.send(c.StepBackfill, node="n1", epoch=1, backfill_id="b", job_version=1, expected_ms=0, due_ms=(5,))
    assert [run.args for run in shop.poll().runs] == [b"2"]


@pytest.mark.plants_bug
def test_a_bug_quarantines_one_job_and_frees_its_places(owned: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    shop, end_by_ms = Shop(owned), poll.end_by_ms
    bad, good = shop.queue(runs=3), shop.queue("B")
    shop.take(capacity=1)
    monkeypatch.setattr(poll, "end_by_ms", lambda ctx, job, run: {"B": end_by_ms}[job.job_id](ctx, job, run))
    assert (shop.take(), shop.report(bad[0])) == (good, None)
    assert {owned.run(run_id).reason for run_id in bad} == {"quarantined"}
    shop.check(failures=1)


def test_a_missing_row_is_repaired_and_a_stray_one_removed(shop: Shop) -> None:
    [run_id], [key] = shop.queue(), shop.driver.table("task_queue")
    with shop.driver.machine.begin(write=True) as state:
        state.delete(key, db=state.tables.task_queue)
        state.put(key + b"x", b"", db=state.tables.task_queue)
    assert not shop.take()
    shop.send(c.Repair, items=(c.RepairItem(table="runs", key=run_id.encode()),))
    assert shop.take() == [run_id]


class History:
    """Random polls, reports, edits and pauses, with the attempts that obedient workers are running."""

    def __init__(self, shop: Shop, seed: int) -> None:
        self.shop, self.random = shop, Random(seed)
        self.runs: list[str] = []
        self.cancelled: set[str] = set()
        self.tokens: Counter[str] = Counter()
        self.working: dict[c.PulledRun, int] = {}
        """The end of each attempt's lease."""

    def definition(self) -> dict[str, Any]:
        pick = self.random.choice
        limits = {"group": pick([None, "g"]), "overlap_policy": pick(["allow", "queue_all"]), "max_retries": 100}
        return {"target": pick([task(), task(), task("b"), NoopTarget()]), "priority": pick([1, 5]), **limits}

    def queue(self) -> None:
        self.runs += self.shop.queue(self.random.choice("ABC"), **self.definition())

    def edit(self) -> None:
        with self.shop.driver.read_view() as view:
            job = self.random.choice(view.jobs())
        assert self.shop.put(job.job_id, version=job.version + 1, **self.definition()).code == "ok"

    def cancel(self) -> None:
        self.cancelled.add(run_id := self.random.choice(self.runs))
        self.shop.send(c.CancelRun, run_id=run_id)

    def take(self) -> None:
        for run in self.shop.poll(worker=self.random.choice("vw"), capacity=self.random.randint(1, 3)).runs:
            assert run.token > self.tokens[run.run_id] and run.run_id not in self.cancelled
            self.tokens[run.run_id], self.working[run] = run.token, self.shop.now_ms + 10_000
        assert sum(run.task == "a" for run in self.working) <= 1
        assert len({run.run_id for run in self.working}) == len(self.working)

    def report(self) -> None:
        if self.working:
            del self.working[run := self.random.choice(list(self.working))]
            outcome = self.random.choice(["succeeded", "failed", "timed_out", "interrupted"])
            self.shop.report(run.run_id, outcome, token=run.token)

    def wait(self) -> None:
        self.shop.wait(4)
        self.working = {run: until_ms for run, until_ms in self.working.items() if until_ms > self.shop.now_ms}
        for run_id in self.runs:
            self.shop.release(run_id)

    def finish(self) -> None:
        for _ in range(len(self.runs) + 2):
            self.shop.take()
            for run in map(self.shop.driver.run, self.runs):
                if run.state in ("claimed", "running"):
                    self.shop.send(c.Complete, run_id=run.run_id, token=run.token, outcome=AttemptOutcome.SUCCEEDED)
                elif run.state == "retrying":
                    self.shop.release(run.run_id)


@pytest.mark.parametrize("seed", [*slow_cases(0, 1), *long_cases(*range(2, 100))])
def test_limits_hold_and_no_run_is_lost_in_a_random_history(shop: Shop, seed: int) -> None:
    shop.register(tasks={"a": 1})
    shop.send(c.PutGroup, team="t", name="g", spec=GroupSpec(max_concurrent=2))
    one = History(shop, seed)
    steps = [one.queue, one.take, one.report, one.edit, one.wait, one.cancel]
    for step in (one.queue, *one.random.choices(steps, (4, 5, 4, 2, 2, 1), k=80), one.finish):
        step()
        shop.check()
    assert {shop.driver.run(run_id).state for run_id in set(one.runs) - one.cancelled} == {"succeeded"}


@pytest.mark.parametrize(("own", "expected"), [(None, b"1"), (b"2", b"2")])
def test_a_manual_run_gets_its_own_arguments_or_else_the_jobs(shop: Shop, own: bytes | None, expected: bytes) -> None:
    shop.put(args=b"1")
    shop.send(c.RunNow, job_id="A", nonce="x", args=own)
    assert [run.args for run in shop.poll().runs] == [expected]


@pytest.mark.parametrize(("outcome", "kept"), [("succeeded", b"1"), ("failed", None), ("interrupted", None)])
def test_only_the_first_report_of_a_success_stores_a_result(shop: Shop, outcome: str, kept: bytes | None) -> None:
    [run_id] = shop.queue(max_retries=0)
    shop.take()
    for result in b"1", b"2":
        shop.report(run_id, outcome, result=result)
        pull = shop.driver.run(run_id).pull
        assert (pull and pull.result) == kept


AHEAD = {"capacity": 1, "ahead": 2, "quick_tasks": ("a",)}


def test_runs_of_quick_tasks_are_taken_ahead_and_returned_without_a_loss(shop: Shop) -> None:
    run_ids = [run_id for job_id in "ABCD" for run_id in shop.queue(job_id)]
    assert shop.take(**AHEAD) == run_ids[:3]
    shop.report(run_ids[2], "returned")
    run = shop.driver.run(run_ids[2])
    assert (run.losses, run.retries) == (0, 0)
    assert shop.take(**AHEAD | {"capacity": 0}) == run_ids[2:]
    shop.check()


@pytest.mark.parametrize(
    "fields",
    [
        {"target": task("b")},
        {"delivery": "at_most_once"},
        {"group": "g"},
        {"start_deadline_s": 60},
        {"run_timeout_s": 60},
    ],
)
def test_a_run_that_could_suffer_from_it_is_not_taken_ahead(shop: Shop, fields: dict[str, Any]) -> None:
    shop.send(c.PutGroup, team="t", name="g", spec=GroupSpec(max_concurrent=9))
    run_ids = shop.queue("A", **fields) + shop.queue("B", **fields)
    assert [shop.take(**AHEAD), shop.take(**AHEAD)] == [run_ids[:1], run_ids[1:]]
