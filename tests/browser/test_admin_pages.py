"""The pages for teams, tokens, secrets, calendars and the audit log."""

from dataclasses import replace
from typing import Any

import pytest
from selenium.webdriver.common.keys import Keys

from statemachine.protocol.commands import NoteAction
from tests.support.browser.guarded import Guarded
from tests.support.browser.screen import Screen

HOSTILE = "<img src=x onerror=alert(1)>"
SIGNING_SECRET = "a-literal-signing-secret"


def evaluate(screen: Screen, expression: str) -> Any:
    return screen.driver.execute_script(f"return {expression}")  # type: ignore[no-untyped-call]


def submit(screen: Screen, label: str) -> None:
    """Press a dialog's button, and wait until the dialog is gone."""
    screen.press(label, "dialog")
    screen.until("the dialog is gone", "return !document.querySelector('dialog')")


def reject(screen: Screen, label: str, field: str, message: str) -> None:
    """Press a dialog's button, and wait for an error at the field with this name."""
    screen.press(label, "dialog")
    screen.see(message, f".field:has([name='{field}']) .field-error")
    screen.until("the request is complete", "return !document.querySelector('dialog [aria-busy]')")


def test_team_edit_keeps_other_settings_and_does_not_overwrite_a_concurrent_change(guarded: Guarded) -> None:
    screen, path = guarded.screen, "/v1/teams/billing"
    notify = {"url": "https://a.example", "signing_secret": SIGNING_SECRET, "on": ["failed"]}
    settings = {"max_jobs": 1, "notify": notify, "target_types": [], "namespaces": []}
    guarded.backend.create_job(team="billing", target={"type": "noop"})
    guarded.call("PUT", path, settings)
    guarded.sign_in()
    screen.open("/ui/teams")
    screen.see("at quota", "tbody")
    screen.find("a[href='/ui/jobs?team=billing&health=failing&finished=any']")
    screen.press("Edit billing")
    screen.fill("Weight", "0")
    reject(screen, "Save", "weight", "must be")
    assert screen.check("accessibility") + screen.check("contrast") == []
    before = guarded.call("PUT", path, settings | {"max_jobs": 7})
    screen.fill("Weight", "3")
    screen.press("Save", "dialog")
    screen.see("Someone else changed", "dialog [role=alert]")
    submit(screen, "Cancel")
    screen.see("1 of 7", "tbody")
    screen.press("Edit billing")
    screen.fill("Weight", "3")
    submit(screen, "Save")
    assert guarded.call("GET", path) == before | {"weight": 3, "version": 3}

    screen.press("New team")
    screen.fill("Name", HOSTILE)
    reject(screen, "Create team", "team", "only letters")
    screen.fill("Name", "billing")
    reject(screen, "Create team", "team", "already exists")
    screen.fill("Name", "search")
    screen.click("dialog input[value=command]")
    submit(screen, "Create team")
    created = guarded.call("GET", "/v1/teams/search")
    assert (created["target_types"], created["namespaces"], created["notify"]) == (["command"], None, None)
    screen.press("Reset billing")
    submit(screen, "Reset settings")
    assert guarded.call("GET", path)["max_jobs"] is None


def test_group_is_created_paused_and_edited_without_resuming_it(guarded: Guarded) -> None:
    screen = guarded.screen
    guarded.sign_in()
    screen.open("/ui/groups?team=billing")
    screen.press("New group")
    screen.fill("Name", "mail")
    screen.find("dialog [name=max_per_s]").send_keys("0.5")
    submit(screen, "Create group")
    screen.see("0.5 per second", "tbody")
    screen.press("Pause billing/mail")
    screen.see("paused", "tbody")
    screen.press("Edit billing/mail")
    screen.find("dialog [name=max_concurrent]").send_keys("3")
    submit(screen, "Save")
    screen.see("0 of 3", "tbody")
    group = guarded.call("GET", "/v1/groups/mail?team=billing")
    assert (group["paused"], group["max_per_s"]) == (True, 0.5)
    screen.press("Resume billing/mail")
    screen.see("active", "tbody")
    screen.press("Delete billing/mail")
    submit(screen, "Delete group")
    assert guarded.call("GET", "/v1/groups")["items"] == []


def test_token_is_shown_once_and_revoking_your_own_signs_you_out(guarded: Guarded) -> None:
    screen = guarded.screen
    guarded.sign_in("admin", "billing")
    screen.open("/ui/tokens")
    screen.press("New token")
    screen.fill("Name", HOSTILE)
    screen.fill("Lifetime", "soon")
    reject(screen, "Create token", "expires_in", "duration")
    screen.fill("Lifetime", "5000d")
    screen.press("Create token", "dialog")
    value = screen.find("textarea[readonly]").get_attribute("value") or ""
    caller = replace(guarded, other_token=value).call("GET", "/v1/whoami")
    assert (caller["name"], caller["role"], caller["team"]) == (HOSTILE, "viewer", "billing")
    assert caller["expires_at"] is not None
    screen.driver.set_permissions("clipboard-read", "granted")
    screen.driver.set_permissions("clipboard-write", "granted")
    screen.find("dialog [autofocus]").click()
    screen.see("Copied.", "dialog")
    assert evaluate(screen, "navigator.clipboard.readText()") == value
    submit(screen, "Done")
    screen.press(f"Revoke {HOSTILE}")
    assert value not in screen.driver.page_source
    submit(screen, "Revoke token")
    screen.press("Revoke admin-billing")
    screen.see("You are signed in with this token", "dialog")
    screen.press("Revoke and sign out")
    screen.see("Authentication required", "dialog")
    assert [token["name"] for token in guarded.call("GET", "/v1/tokens")["items"]] == ["colleague"]


def test_secret_is_saved_exactly_and_leaves_no_trace(guarded: Guarded) -> None:
    screen, value = guarded.screen, " hunter2\nline two\n"
    guarded.sign_in("editor")
    screen.open("/ui/secrets")
    screen.press("New secret")
    screen.fill("Value", value)
    screen.fill("Team", "billing")
    screen.fill("Name", "../jobs")
    reject(screen, "Create secret", "name", "must not contain")
    screen.fill("Name", HOSTILE)
    reject(screen, "Create secret", "name", "a-z")
    screen.fill("Name", "db")
    submit(screen, "Create secret")
    assert guarded.backend.secret_value("billing", "db") == value
    screen.press("Replace billing/db")
    assert screen.field("Value").get_attribute("value") == ""
    screen.fill("Value", "hunter2-new")
    submit(screen, "Replace value")
    assert guarded.backend.secret_value("billing", "db") == "hunter2-new"
    traces = "[document.documentElement.outerHTML, location.href, {...localStorage}, {...sessionStorage}]"
    assert "hunter2" not in evaluate(screen, f"JSON.stringify({traces})")
    job = {"name": "dump", "team": "billing", "schedule": "@every 1h", "target": {"type": "noop"}}
    guarded.call("POST", "/v1/jobs", job | {"notify": {"to": ["${secret:db}"]}})
    screen.press("Delete billing/db")
    screen.press("Delete secret")
    screen.see("Secret db is used by job dump.")
    submit(screen, "Delete anyway")
    screen.see("No secrets yet.")


@pytest.mark.long
def test_calendar_lists_its_days_and_jobs_and_cannot_be_deleted_while_in_use(guarded: Guarded) -> None:
    screen = guarded.screen
    guarded.sign_in("editor")
    screen.open("/ui/calendars")
    screen.press("New calendar")
    screen.fill("Name", "holidays")
    screen.fill("Days", "2099-12-25\n2099-02-30")
    reject(screen, "Create calendar", "days", "must be a date")
    screen.fill("Days", "2099-12-25")
    submit(screen, "Create calendar")
    screen.press("Edit holidays")
    screen.field("Days").send_keys(Keys.END, "\n2099-12-31/2100-01-01")
    submit(screen, "Save")
    job_id = guarded.backend.create_job(name=HOSTILE, exclude_calendars=["holidays"])
    screen.press("View holidays")
    screen.see("3 days", "dialog")
    screen.see("1 Jan 2100", "dialog")
    screen.see(HOSTILE, f"dialog a[href$='{job_id}']")
    submit(screen, "Close")
    screen.press("Delete holidays")
    screen.press("Delete calendar")
    screen.see(f"default/{HOSTILE} uses calendar holidays", "dialog [role=alert]")
    guarded.call("DELETE", f"/v1/jobs/{job_id}")
    submit(screen, "Delete calendar")
    screen.see("No calendars yet.")


@pytest.mark.long
def test_audit_log_is_filtered_by_the_url_paged_and_linked(guarded: Guarded) -> None:
    screen = guarded.screen
    job_id = guarded.backend.create_job(name=HOSTILE)
    guarded.call("POST", f"/v1/jobs/{job_id}:pause", {})
    for _ in range(100):
        guarded.backend.audit(NoteAction(now_ms=0, verb="test_notification", about=job_id))
    guarded.sign_in()
    screen.open(f"/ui/audit?about={job_id}")
    assert "pause job" not in screen.text_of("tbody", "test notification")
    screen.press("Show more")
    screen.see("pause job", "tbody")
    screen.press("token:*/colleague", "tbody")
    screen.until("one row is left", "return document.querySelectorAll('tbody tr').length === 1")
    screen.field("Action").send_keys("resume job")
    screen.see("No matches.")
    assert "verb=resume_job" in screen.driver.current_url
    screen.driver.get(f"{screen.url}/ui/audit?verb=pause_job")
    screen.press(HOSTILE, "tbody")
    screen.see(HOSTILE, "h1")


@pytest.mark.long
def test_team_viewer_is_offered_no_changes(guarded: Guarded) -> None:
    screen = guarded.screen
    guarded.call("PUT", "/v1/teams/billing", {"weight": 2})
    guarded.call("PUT", "/v1/secrets/db", {"team": "billing", "value": "hunter2"})
    guarded.call("PUT", "/v1/calendars/holidays", {"days": ["2099-12-25"]})
    guarded.sign_in("viewer", "billing")
    buttons = "[...document.querySelectorAll('main button:not([hidden])')].map(button => button.innerText)"
    for page, expected in {"teams": [], "secrets": [], "calendars": ["View"]}.items():
        screen.open(f"/ui/{page}")
        assert evaluate(screen, buttons) == ["Refresh", *expected]
    screen.open("/ui/tokens")
    screen.see("This page requires the role", "main")
    assert evaluate(screen, buttons) == []
