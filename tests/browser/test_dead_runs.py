"""The Dead runs page, and the logs on the run page."""

from collections.abc import Iterator
from typing import Any

import pytest
from selenium.webdriver import ActionChains, Chrome
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.select import Select

from tests.support.browser.guarded import Guarded, guarded_dashboard

PARSE = """
const [pieces, done] = arguments;
import("/ui/assets/logs/terminal.js").then(async ({ Terminal }) => {
  const terminal = new Terminal();
  pieces.forEach((piece) => terminal.write(piece));
  await terminal.parsed();
  const [{ text, styles }] = terminal.take();
  done([text, styles]);
});
"""
LOSE_LATER_PAGES = """
const send = window.fetch;
window.isLosing = true;
window.fetch = async (url, options) => {
  const response = await send(url, options);
  if (window.isLosing && options?.body?.includes('"cursor":"')) throw new TypeError("Failed to fetch");
  return response;
};
"""


@pytest.fixture
def site(driver: Chrome) -> Iterator[Guarded]:
    with guarded_dashboard(driver) as site:
        site.sign_in("operator")
        yield site


def die(backend: Any, job_id: str, detail: str = "HTTP 503 Busy") -> str:
    return str(backend.finish(backend.fire(job_id), outcome="failed", detail=detail))


def test_groups_are_expanded_dismissed_and_redriven(site: Guarded) -> None:
    screen, backend = site.screen, site.backend
    sync, other = (backend.create_job(name=name, team=name, max_retries=0) for name in ("sync", "other"))
    runs = [die(backend, sync, detail) for detail in ("HTTP 503 a", "HTTP 503 b", "HTTP 503 c", "exit code 2")]
    die(backend, other)
    screen.open("/ui/dead?team=sync")
    screen.see("4 dead runs")
    screen.press("3 runs")
    screen.see("HTTP 503 a", ".group-runs")
    assert [*screen.check("contrast"), *screen.check("accessibility"), *screen.check("overflow")] == []
    screen.click(f"[data-key='Redrive {runs[0]}']")
    screen.see("2 runs", "tbody")
    screen.press("Dismiss: sync (HTTP 503)")
    screen.see("Dismiss 2 dead runs", "dialog")
    unseen = backend.finish(runs[0], outcome="failed", detail="HTTP 503 again")
    screen.press("Dismiss", "dialog")
    screen.see("2 runs dismissed", ".toast")
    screen.see("HTTP 503 again", "tbody")
    screen.press("Redrive all: team sync")
    screen.press("Redrive", "dialog")
    screen.see("No dead runs match")
    assert [backend.run(run_id).state == "dead" for run_id in (unseen, *runs[1:])] == [False, True, True, False]
    site.sign_in("viewer")
    screen.open("/ui/dead")
    screen.see("other", "tbody")
    assert "Dismiss" not in screen.text()


def incident(backend: Any, jobs: int, name: str = "mail", detail: str = "HTTP 503") -> list[str]:
    """Let the only run of each of several jobs die."""
    job_ids = [backend.create_job(name=f"{name}-{number}", max_retries=0) for number in range(jobs)]
    runs = [backend.fire(job_id, is_last=True) for job_id in job_ids]
    return [backend.finish(run_id, outcome="failed", detail=f"{detail} for {run_id}") for run_id in runs]


@pytest.mark.long
def test_an_incident_is_one_row_and_needs_no_attention_once_dismissed(site: Guarded) -> None:
    screen, backend = site.screen, site.backend
    incident(backend, 3)
    incident(backend, 2, "report", "exit code 2")
    screen.open("/ui/dead")
    screen.press("3 runs")
    screen.see("mail-0", ".group-runs")
    assert [*screen.check("accessibility"), *screen.check("overflow")] == []
    screen.press("Dismiss: 2 jobs (exit code 2)")
    screen.press("Dismiss", "dialog")
    screen.see("2 runs dismissed", ".toast")
    screen.press("3 jobs")
    screen.press("Dismiss: mail-1 (HTTP 503)")
    screen.press("Dismiss", "dialog")
    screen.see("2 dead runs")
    backend.finish(backend.fire(backend.create_job(name="healthy")))  # Its rollup also sees the dismissals.
    screen.open("/ui")
    screen.see("mail-0")
    assert [name in screen.text() for name in ("mail-1", "report-0", "report-1")] == [False] * 3


def test_redrive_takes_only_the_confirmed_runs_also_after_a_lost_response(
    site: Guarded, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("node.service.runs.REDRIVE_MAX", 2)
    screen, backend = site.screen, site.backend
    due_earlier = backend.fire(backend.create_job(name="slow", max_retries=0))
    runs = incident(backend, 5)
    screen.open("/ui/dead")
    screen.press("Redrive: 5 jobs (HTTP 503)")
    screen.see("Redrive 5 dead runs", "dialog")
    backend.finish(due_earlier, outcome="failed", detail="HTTP 503")
    screen.driver.execute_script(LOSE_LATER_PAGES)
    screen.press("Redrive", "dialog")
    screen.see("at least 2 of 5 runs redriven", "dialog")
    again = next(run_id for run_id in runs if backend.run(run_id).state != "dead")
    backend.finish(again, outcome="failed", detail="HTTP 503")
    screen.driver.execute_script("window.isLosing = false")
    screen.press("Redrive", "dialog")
    screen.see("5 runs redriven: 2 by the try that got no answer", ".toast")
    assert {run_id for run_id in (due_earlier, *runs) if backend.run(run_id).state == "dead"} == {due_earlier, again}


def test_confirmation_counts_the_lost_runs(site: Guarded) -> None:
    screen, backend = site.screen, site.backend
    incident(backend, 2)
    lost = backend.fire(backend.create_job(name="payment", delivery="at_most_once", max_retries=0))
    backend.start(lost)
    backend.expire_session()
    screen.open("/ui/dead")
    screen.press("Redrive all: team default")
    screen.see("1 lost or timed-out run may already", "dialog")
    screen.press("Redrive", "dialog")
    screen.see("2 runs redriven. Left out 1 lost or timed-out at_most_once run", ".toast")


def test_open_group_follows_a_colleague_and_keeps_the_focus(site: Guarded) -> None:
    screen, backend = site.screen, site.backend
    runs = incident(backend, 3)
    screen.open("/ui/dead")
    screen.press("3 runs")
    focused = f"[data-key='Dismiss {runs[0]}']"
    ActionChains(screen.driver).move_to_element(screen.find(focused)).perform()  # The mouse then rests on it.
    screen.driver.execute_script("document.querySelector(arguments[0]).focus()", focused)
    site.call("POST", f"/v1/runs/{runs[1]}:dismiss", {})
    screen.see("2 dead runs")
    screen.until("the run has left", "return document.querySelectorAll('.group-runs li').length === 2")
    assert screen.driver.execute_script("return document.activeElement.matches(arguments[0])", focused)


def test_log_of_each_attempt_has_colours_and_can_be_searched(site: Guarded) -> None:
    screen, backend = site.screen, site.backend
    run_id = backend.fire(backend.create_job(max_retries=1))
    filler = b"filler\n" * 20_000
    backend.finish(run_id, b"a nee\x1b[31mdle\x1b[m\n" + filler + b"NEEDLE\n", outcome="failed", detail="exit code 7")
    colours = "".join(f"\x1b[{30 + text};{40 + back}mx" for text in range(8) for back in range(8))
    backend.finish(run_id, f"{colours}\x1b[0m second".encode())
    screen.open(f"/ui/runs/{run_id}")
    screen.see("x", ".log .ansi-red.ansi-on-red")
    for theme in ("light", "dark"):
        with screen.emulate(theme=theme, motion="reduce"):
            assert screen.check("contrast") == []
    Select(screen.find(".log-tools select")).select_by_value("1")
    screen.driver.refresh()
    screen.see("exit code 7", ".timeline")
    screen.see("Complete", ".log-card")
    screen.find(".log-search input").send_keys("needle")
    screen.see("1 of 2", ".log-search")
    screen.see("dle", ".ansi-red mark.current")
    screen.keys(Keys.ENTER)
    screen.see("NEEDLE", "mark.current")
    screen.press("Next match")
    screen.see("1 of 2", ".log-search")


def test_escape_sequences_are_parsed_wherever_the_output_is_split(site: Guarded) -> None:
    output = (
        "10%\r\x1b[K100%\r\n\x1b[1;38:5:196mred\x1b[m \x1b]8;;https://evil.example\x1b\\link\x1b]8;;\x07"
        "\x1b[?25l\x1b(B\x00\u202e\x1b[2Jmore\x1b]0;unterminated\nend\x1b["
    )
    expected = ["100%\nred linkmore\nend\n", [[0, ""], [5, "ansi-bold ansi-red"], [8, ""]]]
    site.screen.open("/ui/dead")
    for pieces in ([output], list(output)):
        assert site.screen.driver.execute_async_script(PARSE, pieces) == expected
