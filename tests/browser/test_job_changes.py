"""The changes of a job, rollback and timed pauses on the job page."""

from tests.support.browser.dev_node import DevNode
from tests.support.browser.screen import Screen

CHANGES = "[aria-label=Changes]"


def test_an_edit_is_shown_and_rolled_back_and_a_pause_has_an_end(screen: Screen, node: DevNode) -> None:
    job = node.create("edited", schedule="0 0 29 2 *", tz="UTC")
    for priority in range(5):
        node.call("PATCH", f"/v1/jobs/{job}", {"priority": priority, "args": "<b>x</b>"})
    screen.open(f"/ui/jobs/{job}")
    screen.see('args: not set → "<b>x</b>"', CHANGES)
    screen.press("Show older changes", CHANGES)
    screen.press("Roll back to version 1", CHANGES)
    screen.see("priority: 4 → 5", "dialog")
    screen.press("Roll back", "dialog")
    screen.see("Rolled back to version 1", CHANGES)
    assert node.call("GET", f"/v1/jobs/{job}")["args"] is None

    screen.press("Pause")
    screen.until("an end is entered", "return document.getElementById('pause-until').value = '2035-03-01T05:45'")
    screen.press("Pause job", "dialog")
    for place in (CHANGES, "[aria-label='Next runs']"):
        screen.see("1 Mar 2035, 05:45:00", place)
