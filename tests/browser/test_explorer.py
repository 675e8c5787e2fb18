"""The API explorer at /docs. tests/browser/test_reverse_proxy.py covers it behind a path prefix."""

from selenium.webdriver.common.keys import Keys

from tests.support.browser.guarded import Guarded


def test_explorer_sends_a_request_with_the_token_and_ignores_query_configuration(guarded: Guarded) -> None:
    screen, token = guarded.screen, guarded.sign_in("editor")
    screen.driver.get(f"{screen.url}/docs?url=https://example.com/a.json&configUrl=/healthz&docExpansion=none")
    screen.click("#operations-jobs-jobs_create .opblock-summary-control")
    screen.press("Try it out")
    screen.press("Execute")
    screen.see("job_id", ".live-responses-table")
    assert [job.name for job in guarded.backend.jobs()] == ["nightly-report"]
    screen.press("Clear")
    screen.press("Execute")
    screen.see("job_id", ".live-responses-table")
    editor = screen.find("textarea.body-param__text")
    renamed = str(editor.get_property("value")).replace("nightly-report", "other")
    editor.send_keys(Keys.CONTROL, "a")
    screen.driver.execute_cdp_cmd("Input.insertText", {"text": renamed})  # Swagger UI redraws the page for each key.
    screen.press("Clear")
    screen.press("Execute")
    screen.see("job_id", ".live-responses-table")
    assert sorted(job.name for job in guarded.backend.jobs()) == ["nightly-report", "other"]
    screen.see("Bearer TOKEN", ".curl")
    assert token not in screen.driver.page_source
    screen.press("Schema")
    screen.see("timeout_s", ".model-container, .json-schema-2020-12")
    assert "Could not render" not in screen.text()
