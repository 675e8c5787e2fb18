"""The Overview and Upcoming pages."""

from selenium.webdriver import Chrome

from node.base.clock import SystemClock
from tests.support.browser.guarded import guarded_dashboard
from tests.support.browser.screen import Screen
from tests.support.paths import SCREENSHOTS


def chart_summary(screen: Screen, title: str) -> str:
    script = "return document.querySelector(`[aria-label^='${arguments[0]}']:has(canvas)`)?.ariaLabel"
    return str(screen.until(f"the chart {title!r} is drawn", script, title))


def test_the_overview_leads_from_a_number_to_its_jobs(driver: Chrome) -> None:
    with guarded_dashboard(driver) as site:
        screen, backend = site.screen, site.backend
        site.sign_in()
        screen.open("/ui")
        screen.see("There are no jobs yet.")
        backend.create_job(name="nightly", team="blue", schedule="7 3 * * *", tz="UTC")
        broken = backend.create_job(name="broken", team="red", max_retries=0)
        backend.finish(backend.fire(broken), outcome="failed", detail="HTTP 503")
        backend.start(backend.fire(broken))
        backend.set_time(backend.clock.now_ms + 1000)
        screen.press("Refresh")
        assert "HTTP 503" in screen.text_of(".unhealthy", "broken")
        screen.see("broken", ".running")
        assert "0 succeeded, 1 dead" in chart_summary(screen, "Runs per minute")
        assert str(screen.find(".tile").get_attribute("href")).endswith("/ui/jobs?health=failing&finished=any")

        screen.click("[data-key=peak]")
        screen.see("13 starts of 2 jobs")
        assert "from=" in driver.current_url
        assert "at most 13 a minute" in chart_summary(screen, "Starts per minute")

        site.sign_in("viewer", "blue")
        screen.open("/ui")
        screen.see("Nothing is failing")
        assert "broken" not in screen.text()
        screen.screenshot(SCREENSHOTS / "overview-calm.png")

        backend.lose_quorum()
        screen.press("Refresh")
        screen.see("1 error", ".tile")
        screen.see("has no quorum", "[data-code=no_quorum]")
        screen.see("Stale data")
        screen.see("No job can start")
        screen.screenshot(SCREENSHOTS / "overview-no-quorum.png")

        backend.log.status_changes["low_disks"] = ("n1",)
        screen.press("Refresh")
        screen.see("has no quorum", "[data-code=disk_full] [data-code=no_quorum]")
        screen.see("1 error", ".tile")
        screen.screenshot(SCREENSHOTS / "overview-consequences.png")


def test_verify_lists_a_lost_tick(driver: Chrome) -> None:
    with guarded_dashboard(driver) as site:
        screen, backend = site.screen, site.backend
        backend.set_time(SystemClock().wall_ms() // 60_000 * 60_000)  # The period ends at the browser's time.
        backend.finish(backend.fire(backend.create_job(name="broken"), is_last=True))  # Its schedule goes on.
        backend.set_time(backend.clock.now_ms + 6000)
        site.sign_in()
        screen.open("/ui")
        screen.press("Verify")
        screen.see("2 due, 1 succeeded, 1 unaccounted")
        screen.see("broken: 1 tick unaccounted (lost)")
        screen.screenshot(SCREENSHOTS / "overview-verify.png")
