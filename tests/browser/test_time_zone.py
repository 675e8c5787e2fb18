"""Every time in the dashboard is in the one zone that the header names."""

import re
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from selenium.webdriver import Chrome
from selenium.webdriver.common.keys import Keys

from httpapi.routes.ui import PAGE_PATHS
from tests.support.browser.guarded import Guarded, guarded_dashboard
from tests.support.browser.screen import Screen

DISPLAY_ZONE = ZoneInfo("Asia/Kathmandu")
JOB_ZONE = ZoneInfo("America/Panama")
"""A zone without clock changes. The pages describe a change that affects the job in the job's own zone."""
BROWSER_ZONE = "Pacific/Honolulu"
NEAR_MINUTES = 150
"""Every sample time is this close to the current time of day. In any of the other zones, it would be further away."""
CLOCK_TIME = re.compile(r"(?<![\d:+-])(\d\d):(\d\d)(:\d\d)?(?!\d)")
NAVIGATE = "history.pushState(null, '', arguments[0]); dispatchEvent(new Event('popstate'))"
"""Faster than a reload of all scripts."""
SHOWN = """
const main = document.querySelector("main").cloneNode(true);
const times = [...main.querySelectorAll("time")].map((node) => [node.dateTime, `${node.textContent} ${node.title}`]);
main.querySelectorAll("time, pre, textarea, .hint").forEach((node) => node.remove()); // Also raw JSON and examples.
const walker = document.createTreeWalker(main, NodeFilter.SHOW_TEXT), texts = [];
while (walker.nextNode()) texts.push(walker.currentNode.data);
for (const node of main.querySelectorAll("*")) texts.push(node.title ?? "", node.ariaLabel ?? "");
return [texts, times];
"""


@pytest.fixture
def site(driver: Chrome) -> Iterator[Guarded]:
    driver.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": BROWSER_ZONE})
    try:
        with guarded_dashboard(driver) as guarded:
            guarded.backend.set_time(int(time.time() * 1000))
            guarded.sign_in()
            try:
                yield guarded
            finally:
                driver.execute_script("localStorage.clear()")  # type: ignore[no-untyped-call]
    finally:
        driver.execute_cdp_cmd("Emulation.setTimezoneOverride", {"timezoneId": ""})


def switch_zone(screen: Screen, typed: str, zone: str) -> None:
    screen.click("#zone")
    screen.field("Another time zone").send_keys(typed, Keys.ENTER)
    screen.see(f"Times in {zone}", "header")


def is_near(hour: str, minute: str, now: datetime) -> bool:
    minutes = (int(hour) - now.hour) * 60 + int(minute) - now.minute
    return min(minutes % 1440, -minutes % 1440) <= NEAR_MINUTES


def test_every_page_shows_every_time_in_the_chosen_zone(site: Guarded) -> None:
    screen, backend, now = site.screen, site.backend, datetime.now(DISPLAY_ZONE)
    tick = (now + timedelta(minutes=20)).astimezone(JOB_ZONE)
    job_id = backend.create_job(name="daily", schedule=f"{tick.minute} {tick.hour} * * *", tz=JOB_ZONE.key)
    run_id = backend.exhaust(backend.fire(job_id))
    backend.create_job(name="once", schedule=None, run_at=(tick + timedelta(minutes=30)).astimezone(UTC).isoformat())
    backend.audit_put_job("01ARZ3NDEKTSV4RRFFQ69G5FAV")
    screen.open("/ui/cluster")
    screen.see(f"Times in {BROWSER_ZONE}", "header")
    switch_zone(screen, "Asia/Kathmandu", "Asia/Kat")  # Chromium lists the zone as Asia/Katmandu.
    screen.open("/ui/cluster")  # The choice is remembered.
    wrong, checked = [], 0
    for path in sorted({path.rstrip("/") for path in PAGE_PATHS}):
        screen.driver.execute_script(NAVIGATE, path.format(job_id=job_id, run_id=run_id))  # type: ignore[no-untyped-call]
        screen.wait_until_loaded()
        if path.endswith("/edit"):
            screen.find("#preview time")
        texts, elements = screen.driver.execute_script(SHOWN)  # type: ignore[no-untyped-call]
        checked += len(elements)
        for instant, text in elements:
            if f"{datetime.fromisoformat(instant).astimezone(DISPLAY_ZONE):%H:%M}" not in text:
                wrong.append(f"{path}: {instant} is shown as {text}")
        for text in texts:
            times = [found for found in CLOCK_TIME.finditer(text) if found[0] != f"{tick:%H:%M}"]  # "At 07:35"
            if not all(is_near(found[1], found[2], now) for found in times):
                wrong.append(f"{path}: {text}")
    assert not wrong, "\n".join(wrong)
    assert checked > 20


def test_one_off_time_is_entered_in_the_chosen_zone_and_survives_a_switch(site: Guarded) -> None:
    screen = site.screen
    screen.open("/ui/new")
    screen.fill("Name", "once")
    screen.field("Type").send_keys("noop")
    screen.click("fieldset .radios label:nth-child(2) input")
    switch_zone(screen, "new york", "America/New_York")
    control = screen.find("[name=run_at]")
    control.send_keys("2035-03-11 03:30")  # Just after a clock change.
    screen.click("#zone")
    screen.press("UTC", "dialog")
    screen.until("the time is in UTC", "return arguments[0].value === '2035-03-11 07:30:00'", control)
    screen.press("Create job")
    screen.see("11 Mar 2035, 07:30:00", "main")
