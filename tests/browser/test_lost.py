"""A node that goes away, and comes back, under somebody's eyes."""

from __future__ import annotations

from tests.support.browser.node_process import NodeProcess
from tests.support.browser.screen import Screen


def test_a_page_says_that_it_is_not_live_and_is_so_again_by_itself(screen: Screen, node: NodeProcess) -> None:
    job_id = node.create("outlives-it")
    screen.open(f"/ui/jobs/{job_id}")
    screen.see("Live", "#live")
    node.kill()
    try:
        screen.see("Not live", "#live")
        screen.press("Pause")
        screen.press("Pause the job", "dialog")
        screen.see("It may have happened all the same; trying again is safe.", "dialog")
        screen.press("Keep as it is", "dialog")
        screen.press("Upcoming", "nav")
        screen.see("This node does not answer.", "[role=alert]")
    finally:
        node.start()
    screen.press("Try again")
    screen.until("it worked", "return !document.querySelector('[role=alert]')")
    screen.press("Jobs", "nav")
    screen.press("outlives-it")
    screen.see("Live", "#live")
    node.run(job_id)
    screen.see("succeeded", "tbody")


def test_what_is_shown_stays_when_it_cannot_be_read_again_and_is_said_to_be_old(
    screen: Screen, node: NodeProcess
) -> None:
    screen.open("/ui/cluster")
    screen.see("n1", "tbody")
    node.kill()
    try:
        screen.press("Refresh")
        screen.see("Stale: this could not be read again.", "[role=alert]")
        screen.see("n1", "tbody")
    finally:
        node.start()
    screen.press("Try again")
    screen.until("it worked", "return !document.querySelector('[role=alert]')")
