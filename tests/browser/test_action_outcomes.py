"""An action does what was confirmed, once and as the identity that confirmed it, and says how it ended."""

from selenium.webdriver.common.keys import Keys

from node.interface.errors import Unavailable
from tests.support.browser.guarded import Guarded
from tests.support.browser.screen import Screen


def fill_secret(screen: Screen) -> None:
    screen.open("/ui/secrets")
    screen.press("New secret")
    screen.fill("Name", "key")
    screen.fill("Value", "correct horse")


def revoke(guarded: Guarded, team: str) -> None:
    [token] = guarded.call("GET", f"/v1/tokens?team={team}")["items"]
    guarded.call("DELETE", f"/v1/tokens/{token['token_id']}")


def test_failure_is_shown_after_a_double_click_and_after_the_dialog_is_closed(guarded: Guarded) -> None:
    screen, network = guarded.screen, guarded.network
    guarded.sign_in()
    screen.open("/ui/tokens")
    screen.press("Revoke colleague")
    guarded.backend.intercept("tokens.revoke", _refuse)
    network.hold_writes()
    screen.double_click("Revoke token", "dialog")
    screen.keys(Keys.ENTER)
    network.wait_for_writes(1)
    network.release()
    screen.see("No quorum here", "dialog[open]")

    network.hold_writes()
    screen.press("Revoke token", "dialog")
    network.wait_for_writes(2)
    screen.keys(Keys.ESCAPE)
    screen.until("the dialog is closed", "return !document.querySelector('dialog')")
    network.release()
    screen.see("No quorum here", ".toast")
    screen.press("Close the message", "#toasts")
    assert network.writes == 2


async def _refuse(*_: object, **__: object) -> None:
    raise Unavailable("No quorum here.")


def test_lost_run_is_redriven_from_its_page_only_after_a_question(guarded: Guarded) -> None:
    screen, backend = guarded.screen, guarded.backend
    run_id = backend.fire(backend.create_job(delivery="at_most_once"))
    backend.start(run_id)
    backend.abandon(run_id)
    guarded.sign_in()
    screen.open(f"/ui/runs/{run_id}")
    screen.press("Redrive")
    screen.see("may already have done its work", "dialog")
    assert backend.run(run_id).state == "dead"
    screen.press("Redrive", "dialog")
    screen.see("Redrove this run.")


def test_another_teams_token_starts_from_a_fresh_page(guarded: Guarded) -> None:
    screen = guarded.screen
    guarded.sign_in("editor", "red")
    fill_secret(screen)
    revoke(guarded, "red")
    screen.press("Create secret", "dialog")
    screen.field("API token").send_keys(guarded.backend.create_token("editor", "blue"), Keys.ENTER)
    screen.see("signed in as someone else", ".toast")
    screen.see("team blue", "header .who")
    screen.see("No secrets yet.")
    assert guarded.call("GET", "/v1/secrets")["items"] == []


def test_renewed_token_finishes_the_save_even_after_a_typo(guarded: Guarded) -> None:
    screen = guarded.screen
    guarded.sign_in("editor", "red")
    fill_secret(screen)
    [old] = guarded.call("GET", "/v1/tokens?team=red")["items"]
    revoke(guarded, "red")
    screen.press("Create secret", "dialog")
    typo = screen.field("API token")
    typo.send_keys("wrong", Keys.ENTER)
    screen.until("it asks again", "return document.querySelector('#token')?.value === ''")
    screen.field("API token").send_keys(guarded.backend.create_token("editor", "red", name=old["name"]), Keys.ENTER)
    screen.see("Saved secret key.")
    assert guarded.backend.secret_value("red", "key") == "correct horse"


def test_pages_that_the_role_cannot_use_are_hidden(guarded: Guarded) -> None:
    screen, job_id = guarded.screen, guarded.backend.create_job()
    guarded.sign_in("operator")
    for path in ("/ui/new", f"/ui/jobs/{job_id}/edit", "/ui/tokens", "/ui/audit"):
        screen.open(path)
        screen.see("This page requires the role", "main")
    hidden = "return [...document.querySelectorAll('.bar a[hidden]')].map((link) => link.textContent)"
    assert screen.driver.execute_script(hidden) == ["Tokens", "Audit"]


def test_retry_after_a_lost_response_is_neither_a_conflict_nor_a_second_action(guarded: Guarded) -> None:
    screen, job_id = guarded.screen, guarded.backend.create_job()

    def press_twice(label: str, within: str) -> None:
        guarded.network.lose_next_response()
        screen.press(label, within)
        screen.see("may have been", f"{within}, .toast")
        screen.press(label, within)

    guarded.sign_in()
    fill_secret(screen)
    press_twice("Create secret", "dialog")
    screen.see("Saved secret key.")
    screen.press("Delete default/key")
    press_twice("Delete secret", "dialog")
    screen.see("Deleted secret key.")

    screen.open(f"/ui/jobs/{job_id}/edit")
    screen.fill("Name", "renamed")
    press_twice("Save", "main")
    screen.see("Saved.")
    press_twice("Run now", "main")
    screen.see("Run of renamed", "h1")
    assert "safe to retry" not in screen.text()
    assert len(guarded.call("GET", f"/v1/jobs/{job_id}/runs")["items"]) == 1
    assert guarded.backend.jobs()[0].version == 2


def test_unticking_one_of_all_matches_leaves_all_the_others(guarded: Guarded) -> None:
    screen = guarded.screen
    for number in range(60):
        guarded.backend.create_job(name=f"job-{number}")
    guarded.sign_in()
    screen.open("/ui/jobs")
    screen.click("[aria-label='Select all listed jobs']")
    screen.press("Select all that match")
    screen.click("[aria-label='Select job-3']")
    screen.see("All matching jobs selected, except 1", ".selection")
    screen.press("Pause", ".selection")
    screen.double_click("Pause 59 jobs", "dialog")
    screen.see("59 jobs paused.")
    assert [job.name for job in guarded.backend.jobs() if job.paused_ms is None] == ["job-3"]
