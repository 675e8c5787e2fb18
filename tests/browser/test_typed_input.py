"""Typed JSON, times and teams are stored unchanged or refused. A form keeps its input, and previews all of it."""

from collections.abc import Iterator

import pytest
from selenium.webdriver.common.keys import Keys

from tests.support.browser.guarded import Guarded

ARGS = r'{"ids":[1234567890123456789,2],"ten":10.0,"price":1.10,"none":null,"20":"\":","10":{"_":1}}'
TICKS = "return [...document.querySelectorAll('#preview .ticks li > :first-child')].map((e) => e.dateTime.slice(5, 10))"


@pytest.fixture
def berlin(guarded: Guarded) -> Iterator[Guarded]:
    """An administrator who has chosen Berlin's time."""
    guarded.sign_in()
    guarded.screen.driver.execute_script("localStorage.setItem('horae-time-zone', 'Europe/Berlin')")
    yield guarded
    guarded.screen.driver.execute_script("localStorage.clear()")


def test_json_keeps_its_numbers_and_nulls_from_the_form_to_the_job(berlin: Guarded) -> None:
    screen = berlin.screen
    screen.open("/ui/new")
    screen.fill("Name", "exact")
    screen.fill("Schedule", "@every 1h")
    screen.field("Type").send_keys("noop")
    screen.fill("Arguments", ARGS)
    screen.press("Create job")
    screen.see("exact", "h1")
    assert berlin.backend.jobs()[0].args.decode() == ARGS
    screen.click("summary[data-key=definition]")
    screen.see("1234567890123456789", "pre.json")

    screen.press("Edit")
    shown = str(screen.field("Arguments").get_property("value"))
    screen.fill("Arguments", shown.replace("  2\n", "  3\n").replace('"none"', '"nothing"'))
    screen.press("Save")
    screen.see("[1234567890123456789,2] → [1234567890123456789,3]", ".diff")
    edited = ARGS.replace(",2]", ",3]").replace('"none"', '"nothing"')
    assert berlin.backend.jobs()[0].args.decode() == edited

    screen.press("Edit")
    screen.fill("Name", "renamed")
    berlin.call("POST", "/v1/jobs/exact:pause", {})  # A pause is no conflict.
    screen.press("Save")
    screen.see("renamed", "h1")
    assert berlin.backend.jobs()[0].args.decode() == edited


def test_links_within_the_page_and_the_search_key_keep_the_form(berlin: Guarded) -> None:
    screen = berlin.screen
    screen.open("/ui/new")
    screen.fill("Name", "kept")
    screen.press("Create job")
    screen.press("URL", "[role=alert]")
    assert screen.driver.switch_to.active_element.get_attribute("name") == "target.url"
    screen.click("a.skip")
    assert screen.driver.switch_to.active_element.tag_name == "main"
    screen.keys("/")
    assert (screen.field("Name").get_property("value"), screen.driver.current_url) == ("kept", f"{screen.url}/ui/new")


def test_times_of_a_job_are_in_one_zone_and_count_in_its_preview(berlin: Guarded) -> None:
    screen = berlin.screen
    berlin.call("PUT", "/v1/calendars/holidays", {"days": ["2035-03-23"]})
    screen.open("/ui/new")
    screen.fill("Schedule", "30 2 * * *")
    screen.fill("Start time", "2035-03-25 02:30")
    screen.see("does not exist in Europe/Berlin", ".field-error")
    screen.fill("Start time", "2035-03-22")
    screen.fill("End time", "2035-03-26 12:00")
    screen.find("[name=exclude_calendars]").send_keys("holidays")
    screen.find("[name=dst_gap]").send_keys("skip")
    screen.until("only the real ticks are listed", f"{TICKS}.join() === '03-22,03-24,03-26'")
    screen.fill("Time zone", "Asia/Tokyo")
    screen.fill("Name", "zoned")
    screen.field("Type").send_keys("noop")
    screen.press("Create job")
    screen.see("zoned", "h1")
    job = berlin.call("GET", "/v1/jobs/zoned")
    assert (job["starts_at"], job["ends_at"]) == ("2035-03-21T23:00:00.000Z", "2035-03-26T10:00:00.000Z")


def test_impossible_times_and_misspelled_teams_are_refused_in_dialogs(berlin: Guarded) -> None:
    screen, job_id = berlin.screen, berlin.backend.create_job(team="billing")
    screen.open("/ui/tokens")
    screen.press("New token")
    screen.fill("Name", "ci")
    screen.find("[name=role]").send_keys("viewer")
    screen.fill("Team", "biling")
    screen.find("[name=expires_at]").send_keys("2035-02-31 10:00", Keys.ENTER)
    screen.see("is not a valid date", ".field-error")
    screen.find("[name=expires_at]").send_keys(Keys.CONTROL, "a", Keys.NULL, "2035-02-28 10:00", Keys.ENTER)
    screen.see('did you mean "billing"', ".field-error")
    screen.fill("Team", "billing")
    screen.press("Create token", "dialog")
    screen.see("Created ci", "dialog")
    [token] = berlin.call("GET", "/v1/tokens?team=billing")["items"]
    assert token["expires_at"] == "2035-02-28T09:00:00.000Z"

    screen.open("/ui/secrets")
    screen.press("New secret")
    for label, text in (("Name", "key"), ("Value", "correct horse"), ("Team", "biling")):
        screen.fill(label, text)
    screen.press("Create secret", "dialog")
    screen.see('did you mean "billing"', ".field-error")

    screen.open(f"/ui/jobs/{job_id}")
    screen.press("Pause")
    screen.find("#pause-until").send_keys("2027-02-30 10:00", Keys.ENTER)
    screen.see("is not a valid date", "dialog")
    assert berlin.backend.jobs()[0].paused_ms is None


@pytest.mark.long
def test_filter_in_the_repeated_hour_keeps_its_instant(berlin: Guarded) -> None:
    screen, second = berlin.screen, "2026-10-25T01%3A30%3A00Z"
    screen.open(f"/ui/runs?from={second}")
    assert screen.field("From").get_property("value") == "2026-10-25 02:30:00+01:00"
    screen.field("Team").send_keys("billing", Keys.ENTER)
    screen.until("the time is unchanged", "return location.search === arguments[0]", f"?team=billing&from={second}")
    screen.field("To").send_keys("2026-10-25 02:45", Keys.ENTER)
    screen.see("occurs twice", ".field-error")
    assert screen.axe() == []
    screen.field("To").send_keys("+01:00", Keys.ENTER)
    screen.until("the filter is applied", "return location.search.includes('to=2026-10-25T01%3A45')")
