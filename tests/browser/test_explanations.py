"""Explanations on the job page."""

from __future__ import annotations

from tests.support.browser.node_process import NodeProcess
from tests.support.browser.screen import Screen

STATUS, ANSWER = "[aria-label=Status]", "[aria-label='Explain a time']"


def test_job_page_explains_a_failure_a_run_and_a_time(screen: Screen, node: NodeProcess) -> None:
    target = {"type": "command", "argv": ["sh", "-c", r"printf '\033[31m<b>disk full</b>\n'; exit 3"]}
    job = node.create("explained", target=target, max_retries=0, schedule="0 0 29 2 *", tz="UTC")
    screen.open(f"/ui/jobs/{job}")
    screen.see("no result yet", ".job-title")
    run = node.run(job)
    screen.see("failing", ".job-title")
    screen.see("exit code 3", STATUS)
    assert screen.text_of(f"{STATUS} .log-tail", "disk full") == "<b>disk full</b>"
    assert screen.text_of(f"{STATUS} .command code", "redrive") == f"horae run redrive {run}"

    screen.click(f"[data-key='why-{run}']")
    screen.see("exit code 3", ANSWER)
    assert screen.driver.current_url.endswith(f"?run_id={run}")

    screen.driver.execute_script("localStorage.setItem('horae-time-zone', 'Asia/Kathmandu')")
    try:
        screen.open(f"/ui/jobs/{job}")
        screen.until("a time is entered", "return document.getElementById('explain-at').value = '2096-02-29T05:45'")
        screen.press("Explain")
        screen.see("The tick at 29 Feb 2096, 05:45:00 is scheduled", ANSWER)
    finally:
        screen.driver.execute_script("localStorage.removeItem('horae-time-zone')")
