"""Dashboard behaviour while its node is down and after it restarts."""

from tests.support.browser.dev_node import DevNode
from tests.support.browser.screen import Screen


def test_page_shows_disconnection_and_reconnects(screen: Screen, node: DevNode) -> None:
    job_id = node.create("outlives-it")
    screen.open(f"/ui/jobs/{job_id}")
    screen.see("Live", "#live")
    node.kill()
    try:
        screen.see("Not live", "#live")
        screen.press("Pause")
        screen.press("Pause job", "dialog")
        screen.see("safe to retry", "dialog")
        screen.press("Go back", "dialog")
        screen.press("Upcoming", "nav")
        screen.see("unreachable", "[role=alert]")
    finally:
        node.start()
    screen.press("Try again")
    screen.until("the error is gone", "return !document.querySelector('[role=alert]')")
    screen.press("Jobs", "nav")
    screen.press("outlives-it")
    screen.see("Live", "#live")
    node.run(job_id)
    screen.see("succeeded", "tbody")


def test_failed_refresh_keeps_the_data_and_marks_it_stale(screen: Screen, node: DevNode) -> None:
    screen.open("/ui/cluster")
    screen.see("n1", "tbody")
    with screen.polling_suspended():  # or a poll could remove the "Try again" button
        node.kill()
        try:
            screen.press("Refresh")
            screen.see("Stale", ".stale[role=alert]")
            screen.see("n1", "tbody")
        finally:
            node.start()
        screen.press("Try again")
        screen.until("the error is gone", "return !document.querySelector('[role=alert]')")
