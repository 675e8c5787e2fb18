"""The Dead runs page, and the logs on the run page."""

from collections.abc import Iterator
from typing import Any

import pytest
from selenium.webdriver import Chrome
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
