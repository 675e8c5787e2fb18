"""Moved one-offs, remembered times, short idempotency keys, named queues and rejected runs."""

import pytest
from msgspec.structs import replace

from statemachine.access.idempotency import SHORT_PREFIX
from statemachine.jobs import completed
from statemachine.model.limits import IDEMPOTENCY_KEPT_MS, SHORT_KEY_KEPT_MS
from statemachine.model.records import WaitsFor
from statemachine.protocol import commands as c
from statemachine.store import tasks
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import fire, put_job, tick
from tests.support.statemachine.tasks import task

BY_NAME = {"is_put_by_name": True, "after_completion": "delete", "expressions": ()}


class Key:
    """A one-off that a test moves."""

    def __init__(self, shop, job_id="A", **fields):
        self._shop, self._job_id, self._fields, self._version = shop, job_id, BY_NAME | fields, 0

    def move(self, delay_ms=0, *, fires=True):
        """Give the job a new time, and return the ID of that time's run."""
        shop, at_ms = self._shop, self._shop.now_ms + delay_ms
        self._version += 1
        reply = shop.put(self._job_id, version=self._version, run_at_ms=at_ms, first_due_ms=at_ms, **self._fields)
        assert reply.code == "ok"
        run_id = run_id_of(self._job_id, at_ms)
        if fires:
            shop.driver.apply(fire(tick(at_ms, job_id=self._job_id, version=self._version), now_ms=shop.now_ms))
            if not delay_ms:
                shop.release(run_id)
        return run_id


def crowded_out_before_ms(shop):
    with shop.driver.read_view() as view:
        return view.crowded_out_before_ms("t")


def remembered(shop):
    with shop.driver.read_view() as view:
        return "".join(name for name in "abc" if view.idempotency_entry("t", completed.last_job_key(name)))


@pytest.mark.parametrize("fires", [True, False], ids=["queued", "unfired"])
@pytest.mark.parametrize("policy", ["allow", "skip", "queue_one"])
def test_a_place_in_line_passes_through_every_move(shop, fires, policy):
    key = Key(shop, overlap_policy=policy)
    key.move(fires=fires)
    shop.wait(1)
    others = shop.queue("B")
    key.move(60_000, fires=fires)
    shop.wait(1)
    assert shop.take(capacity=0) == []
    moved = key.move()
    assert shop.take() == [moved, *others]


def test_a_call_that_has_had_its_turn_passes_on_no_place(shop):
    key = Key(shop, max_retries=1)
    key.move()
    shop.report(*shop.take(), "failed")
    shop.wait(1)
    others = shop.queue("B")
    shop.wait(1)
    moved = key.move()
    assert shop.take() == [*others, moved]


@pytest.mark.each_value_once
@pytest.mark.parametrize("outcome", ["succeeded", "failed", "lost"])
@pytest.mark.parametrize("policy", ["allow", "skip", "queue_all"])
def test_only_the_newest_run_waits_for_the_one_that_executes(shop, policy, outcome):
    key = Key(shop, overlap_policy=policy, max_retries=1)
    first = key.move()
    assert shop.take() == [first]
    for _ in range(3):
        shop.wait(1)
        newest = key.move()
        assert (shop.take(), shop.driver.run(newest).waits_for) == ([], WaitsFor.EARLIER_RUN)
    shop.report(first, outcome)
    shop.wait(2)
    assert shop.take() == [newest]


def test_a_time_that_was_executing_at_a_move_is_remembered(shop):
    key = Key(shop, name="a")
    key.move()
    at_ms = shop.now_ms
    shop.take()
    shop.wait(1)
    key.move(fires=False)
    shop.send(c.DeleteJob, job_id="A")
    assert shop.put("B", name="a", run_at_ms=at_ms, **BY_NAME).code == "existing"


def test_a_team_remembers_a_limited_number_of_calls_for_a_week(shop, monkeypatch):
    def complete(job_id, name):
        Key(shop, job_id, name=name).move()
        shop.report(*shop.take())
        shop.wait(1)

    monkeypatch.setattr(completed, "REMEMBERED_RUNS_MAX", 2)
    crowded = [crowded_out_before_ms(shop)]
    for number, name in enumerate("abac"):
        complete(f"J{number}", name)
        crowded.append(crowded_out_before_ms(shop))
    assert crowded[0] == crowded[1] == 0 < crowded[2] <= crowded[4]
    assert (remembered(shop), len(shop.driver.table("idempotency"))) == ("ac", 4)
    monkeypatch.setattr(completed, "IDEMPOTENCY_KEPT_MS", 30_000)
    shop.wait(40)
    complete("K", "b")
    assert (remembered(shop), len(shop.driver.table("completed_jobs"))) == ("b", 1)


@pytest.mark.parametrize(("prefix", "kept_ms"), [(SHORT_PREFIX, SHORT_KEY_KEPT_MS), ("", IDEMPOTENCY_KEPT_MS)])
def test_an_idempotency_key_expires_by_its_prefix(driver, prefix, kept_ms):
    first = put_job("A", key=f"{prefix}k", now_ms=2 * IDEMPOTENCY_KEPT_MS)
    driver.apply(first)
    repeats = (replace(put_job("B", key=f"{prefix}k"), now_ms=first.now_ms + ms) for ms in (kept_ms - 1, kept_ms))
    assert [driver.apply(repeat).reply.code for repeat in repeats] == ["existing", "ok"]


def test_queues_share_the_order_and_the_limit_of_their_task(shop):
    shop.register(tasks={"a": 3})
    runs = []
    for job_id, queue in zip("ABCD", ["mail", None, "m", "mail"], strict=True):
        runs += shop.queue(job_id, target=replace(task(), queue=queue))
        shop.wait(1)
    assert [shop.take(queues=("m", "x")), shop.take(), shop.take(queues=("mail",))] == [runs[2:3], runs[:2], []]
    assert shop.put("E", target=replace(task(), queue="a\0b")).code == "malformed"


def test_a_poll_reads_a_limited_number_of_lanes(shop, monkeypatch):
    monkeypatch.setattr(tasks, "TASK_LANES_MAX", 1)
    monkeypatch.setattr("statemachine.queries.task_index.TASK_LANES_MAX", 1)
    runs = [shop.queue(queue, target=replace(task(), queue=queue))[0] for queue in "AB"]
    with shop.driver.read_view() as view:
        assert [head.queue for head in view.task_index.lane_heads(b"t\0shop\0")] == ["A"]
    assert [shop.take(), shop.take()] == [runs[:1], runs[1:]]


@pytest.mark.parametrize("delivery", ["at_least_once", "at_most_once"])
def test_a_rejected_run_waits_without_using_a_retry(shop, delivery):
    [rejected, other] = shop.queue(runs=2, delivery=delivery, max_retries=0)
    shop.take()
    shop.report(rejected, "rejected", retry_at_ms=shop.now_ms + 5000)
    shop.report(other)
    run = shop.driver.run(rejected)
    assert (run.waits_for, run.retries, run.destination_wait.name) == (WaitsFor.DESTINATION, 0, "task shop.a")


def test_a_move_of_a_job_that_stays_remembers_no_time(shop):
    key = Key(shop, is_put_by_name=False, after_completion="keep")
    key.move()
    shop.take()
    shop.wait(1)
    key.move()
    assert not shop.driver.table("idempotency")
