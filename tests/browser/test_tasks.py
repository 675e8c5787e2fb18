"""The Tasks page, and the pages of a task's run and job."""

from typing import Any

from tests.support.browser.dev_node import DevNode
from tests.support.browser.screen import Screen


def work(node: DevNode, sequence: int, **result: Any) -> None:
    path, poll = "/v1/applications/shop:poll", {"worker": "web1-4711", "concurrency": 4, "tasks": ["remind"]}
    [run] = node.call("POST", path, poll | {"capacity": 1, "sequence": sequence, "wait_s": 20})["runs"]
    node.call(
        "POST", path, poll | {"results": [{"run_id": run["run_id"], "fence_token": run["fence_token"], **result}]}
    )


def test_a_dead_task_is_redriven_and_found_by_key(screen: Screen, node: DevNode) -> None:
    target = {"type": "task", "application": "shop", "task": "remind"}
    job_id = node.create("shop.remind.order/7", target=target, schedule=None, tz=None, run_in=0, max_retries=0)
    work(node, 1, outcome="failed")
    screen.open(f"/ui/jobs/{job_id}")
    screen.see("task: remind")
    screen.click("main a[href^='/ui/tasks']")
    screen.see("web1-4711", "[aria-label='Task workers of shop']")
    assert [*screen.check("contrast"), *screen.check("accessibility"), *screen.check("overflow")] == []
    screen.press("Redrive default/shop/remind")
    screen.press("Redrive", "dialog")
    screen.see("1", "[data-title=Waiting]")
    work(node, 2, outcome="succeeded", output="sent to Ada\n", result={"message": 3})
    screen.press("Find by key default/shop/remind")
    screen.fill("Key", "order/7")
    screen.press("Show status")
    screen.see('"message": 3', "[aria-label=Result]")
    screen.see("web1-4711", ".facts")
    screen.see("sent to Ada")
    screen.open(f"/ui/jobs/{job_id}/edit")
    screen.fill("Task", "nudge")
    screen.press("Save")
    screen.see("task: nudge")


def test_one_bug_is_one_row_and_its_task_is_paused_and_purged(screen: Screen, node: DevNode) -> None:
    call = {"target": {"type": "task", "application": "shop", "task": "remind"}, "schedule": None, "tz": None}
    call |= {"run_in": 0, "max_retries": 0, "after_completion": "delete"}
    node.call("PUT", "/v1/applications/shop", {"release": "1", "tasks": [{"name": "remind"}]})
    for number in (11, 12, 13):
        node.create(f"shop.remind.{number}", **call)
        work(node, number, outcome="failed", detail=f"KeyError: {number}")
    finished = node.create("shop.remind.4", **call)
    work(node, 14, outcome="succeeded")
    screen.open("/ui")
    screen.see("3 calls: KeyError")
    screen.open("/ui/dead?team=default")
    screen.see("3 runs")
    screen.press("Dismiss: shop.remind (KeyError)")
    screen.press("Dismiss", "dialog")
    screen.see("3 runs dismissed.")
    screen.open(f"/ui/jobs/{finished}")
    screen.see("This job has finished or was deleted.")

    node.create("shop.remind.5", **call)
    screen.open("/ui/tasks")
    screen.press("Pause default/shop/remind")
    screen.see("paused", "[data-title=Health]")
    screen.press("Purge default/shop/remind")
    screen.see("Delete 1 waiting call", "dialog")
    late = node.create("shop.remind.late", **call)
    screen.press("Purge", "dialog")
    screen.see("1 call deleted.")
    node.call("DELETE", f"/v1/jobs/{late}")  # It was not confirmed, so it is still there.
    screen.press("Resume default/shop/remind")
    screen.see("Resumed remind.")
    screen.click("main a[href*='task=remind']")
    screen.see("shop.remind.4")
