"""Tests for a task's pause, rates and alert."""

from itertools import count

import pytest

from statemachine.model.job_spec import Notify
from statemachine.model.limits import DAY_S
from statemachine.model.tasks import is_of_task
from statemachine.protocol import commands as c
from statemachine.protocol.codec import decode_notification, encode_command
from tests.support.statemachine.driver import fire, put_job, tick
from tests.support.statemachine.runs import NOTIFY
from tests.support.statemachine.tasks import SHOP, task

TASK = {"team": "t", "application": "shop", "task": "a"}
NUMBERS = count()


def call(shop, outcome, **fields):
    job_id = f"J{next(NUMBERS)}"
    fields = {"notify": Notify(url=NOTIFY.url), "max_retries": 0} | fields
    shop.put(job_id, name=f"shop.a.{job_id}", run_at_ms=shop.now_ms, first_due_ms=shop.now_ms, **fields)
    shop.driver.apply(fire(tick(shop.now_ms, None, job_id=job_id), now_ms=shop.now_ms))
    shop.wait(1)
    [run_id] = shop.take()
    shop.report(run_id, outcome)
    shop.wait(20)
    return job_id


def alerts(shop):
    found = map(decode_notification, shop.driver.table("outbox").values())
    return [(one.event, one.job_id, one.job_name) for one in found]


def stored(shop):
    with shop.driver.read_view() as view:
        return view.task_index.task(SHOP + b"a\0")


def test_failing_calls_cause_one_alert_until_the_task_has_recovered(shop):
    first, *_ = [call(shop, "failed") for _ in range(3)]
    call(shop, "succeeded")
    assert alerts(shop) == [("dead", first, "shop.a")]
    shop.wait(300)
    call(shop, "succeeded")
    call(shop, "succeeded")
    again = call(shop, "failed")
    assert alerts(shop)[1:] == [("recovered", first, "shop.a"), ("dead", again, "shop.a")]
    shop.check()


def test_a_webhook_that_lists_its_events_hears_of_each_call(shop):
    notify = Notify(url=NOTIFY.url, on=("dead",))
    job_ids = [call(shop, "failed", notify=notify) for _ in range(2)]
    assert alerts(shop) == [("dead", job_id, f"shop.a.{job_id}") for job_id in job_ids]


def test_other_events_are_sent_beside_the_one_alert(shop):
    notify = Notify(url=NOTIFY.url, on=("unhealthy", "dead", "failed"))
    for _ in range(2):
        call(shop, "failed", notify=notify, max_retries=1, backoff_base_s=DAY_S, backoff_max_s=DAY_S)
    call(shop, "failed", notify=notify)
    shop.wait(300)
    call(shop, "succeeded", notify=notify)
    events = [event for event, _, _ in alerts(shop)]
    assert events.count("failed") == 2 and len(events) == 3
    assert stored(shop).alert is None


@pytest.mark.slow
def test_only_the_latest_minutes_are_kept(shop):
    for outcome in ["failed"] + ["succeeded"] * 30:
        call(shop, outcome)
    minutes = stored(shop).minutes
    assert len(minutes) == 6 and not any(one.failed for one in minutes)
    assert {one.succeeded for one in minutes[:-1]} <= {2, 3}


@pytest.mark.slow
def test_a_run_outlasts_a_long_pause(shop):
    assert shop.send(c.PauseTask, **TASK).code == shop.send(c.ResumeTask, **TASK).code == "unknown_task"
    run_ids = shop.queue()
    shop.send(c.PauseTask, **TASK)
    shop.wait(2 * DAY_S, scans=3)
    assert shop.take() == []
    shop.send(c.ResumeTask, **TASK)
    assert shop.take() == run_ids
    shop.check()


def test_calls_are_not_audited(shop):
    def put(job_id, name):
        return put_job(job_id, name=name, target=task(), run_at_ms=shop.now_ms + 1000, first_due_ms=shop.now_ms + 1000)

    batch = c.CreateJobs(now_ms=shop.now_ms, creates=(put("B", "shop.a.2"), put("C", "shop.a.3")))
    for command in (put("A", "shop.a.1"), batch, put("D", "other")):
        shop.send(c.Audited, caller="ada", caller_id="1", address="", command=encode_command(command))
    with shop.driver.read_view() as view:
        assert [is_of_task(view.job(job_id), "shop", "a") for job_id in "ABCD"] == [True] * 4
    assert len(shop.driver.table("audit")) == 1
