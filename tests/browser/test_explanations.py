"""Explanations on the job page."""

import subprocess
import time

import pytest

from tests.support.browser.dev_node import DevNode
from tests.support.browser.screen import Screen
from tests.support.cluster.conditions import api_time

STATUS, ANSWER = "[aria-label=Status]", "[aria-label='Explain a time']"
MISSED = "[aria-label='Missed ticks']"


def test_job_page_explains_a_failure_a_run_and_a_time(screen: Screen, node: DevNode) -> None:
    target = {"type": "command", "argv": ["sh", "-c", r"printf '\033[31m<b>disk full</b>\n'; exit 3"]}
    job = node.create("explained", target=target, max_retries=0, schedule="0 0 29 2 *", tz="UTC")
    screen.open(f"/ui/jobs/{job}")
    screen.see("no result yet", ".job-title")
    run = node.run(job)
    screen.see("failing", ".job-title")
    screen.see("exit code 3", STATUS)
    assert screen.text_of(f"{STATUS} .log-tail", "disk full").strip() == "<b>disk full</b>"
    assert screen.text_of(f"{STATUS} .command code", "redrive") == f"horae run redrive {run}"
    assert screen.text_of(f"{STATUS} .log-tail .ansi-red", "disk full")

    screen.click(f"[data-key='why-{run}']")
    screen.see("exit code 3", ANSWER)
    assert screen.driver.current_url.endswith(f"?run_id={run}")
    screen.press("Redrive the run", STATUS)
    node.wait_until("the run is redriven", lambda: node.call("GET", f"/v1/runs/{run}")["attempt"] == 2)

    screen.driver.execute_script("localStorage.setItem('horae-time-zone', 'Asia/Kathmandu')")
    try:
        screen.open(f"/ui/jobs/{job}")
        screen.until("a time is entered", "return document.getElementById('explain-at').value = '2096-02-29T05:45'")
        screen.press("Explain")
        screen.see("The tick at 29 Feb 2096, 05:45:00 is scheduled", ANSWER)
    finally:
        screen.driver.execute_script("localStorage.removeItem('horae-time-zone')")


def test_job_page_shows_missed_ticks_until_they_are_backfilled(screen: Screen, node: DevNode) -> None:
    node.call("POST", "/v1/cluster:pause", {})
    try:
        due_s = int(time.time()) + 4
        schedule = {"schedule": "@every 1d", "interval_mode": "anchored", "starts_at": api_time(due_s)}
        job = node.create("missed", misfire_grace_s=1, run_on={"zone": "none"}, **schedule)
        node.wait_until("the grace is over", lambda: time.time() > due_s + 2)
    finally:
        node.call("POST", "/v1/cluster:resume", {})
    screen.open(f"/ui/jobs/{job}")
    screen.see("has missed the tick at", MISSED)
    [command] = node.call("GET", f"/v1/jobs/{job}")["last_error"]["missed"]["commands"]
    assert screen.text_of(f"{MISSED} .command code", "horae job backfill") == command

    node.call("POST", f"/v1/jobs/{job}:backfill", {"from": api_time(due_s), "to": api_time(due_s + 1)})
    screen.see("has taken on the work", MISSED)
    [waiting] = node.call("GET", f"/v1/runs?job_id={job}&state=queued")["items"]
    assert waiting["waits_for"] == "node"
    screen.open(f"/ui/runs/{waiting['run_id']}")
    screen.see("a node", "[aria-label='Run details'] dl > :nth-child(2)")
    node.call("DELETE", f"/v1/jobs/{job}")


def test_job_page_shows_a_script_and_resumes_the_job_from_its_explanation(screen: Screen, node: DevNode) -> None:
    script = "echo 'one'\necho two"
    job = node.create("scripted", target={"type": "command", "argv": ["sh", "-c", script]}, labels={"env": "qa"})
    node.call("POST", f"/v1/jobs/{job}:pause", {})
    screen.open(f"/ui/jobs/{job}")
    assert screen.text_of(".job-target pre", "echo") == script
    screen.see("env=qa", "dd .chip")
    screen.until(
        "the script is selected", "getSelection().selectAllChildren(arguments[0]); return 1", screen.find("dd pre")
    )
    screen.press("Resume the job", STATUS)
    screen.see("active", "dd")
    assert screen.until("the selection survives the refresh", "return String(getSelection())") == script

    screen.open("/ui/cluster")
    screen.until("an ID is selected", "getSelection().selectAllChildren(document.querySelector('dd code')); return 1")
    screen.until("the card is marked", "return document.querySelector('dl').title = 'old'")
    screen.press("Refresh")
    screen.until("the card is redrawn", "return !document.querySelector('dl').title")
    assert screen.until("the ID is selected", "return String(getSelection())") == screen.text_of("dd code", "")

    words = ["it's", "a b", "", "'$HOME' `id` \"x\"", "'\\n \\$ \\\\", "'!", "'\\\n"]
    quote = "return import('/ui/assets/lib/format.js').then((format) => format.commandLine(arguments[0]))"
    line = screen.until("the words are quoted", quote, ["printf", "%s|", *words])
    assert subprocess.check_output(["sh", "-c", line], text=True).split("|")[:-1] == words


@pytest.mark.long
def test_job_page_has_the_runbook_and_says_why_there_was_no_retry(screen: Screen, node: DevNode) -> None:
    target = {"type": "command", "argv": ["sh", "-c", "exit 64"], "no_retry_codes": "64-78"}
    about = {"description": "Sends <b>invoices</b>.", "runbook_url": "https://wiki.example/invoices?a=b"}
    job = node.create("described", target=target, **about)
    node.wait_for_state(node.run(job), "dead")
    screen.open(f"/ui/jobs/{job}")
    screen.see("Sends <b>invoices</b>.", ".job-about")
    assert screen.find(".job-about a").get_attribute("href") == about["runbook_url"]
    screen.see("not retried, because 64 is in no_retry_codes", STATUS)
