"""Single sign-on in Chromium, through npm's oidc-provider."""

from pathlib import Path

from selenium.webdriver import Chrome

from httpapi.middleware.authorization import Access
from tests.support.browser.screen import Screen
from tests.support.httpapi.threaded import serve_in_thread
from tests.support.sso.provider import running_provider


def test_one_sign_in_serves_every_tab_and_team_until_sign_out(driver: Chrome, tmp_path: Path) -> None:
    access = Access(requires_tokens=True)
    with (
        running_provider(tmp_path) as provider,
        serve_in_thread(lambda backend: backend.app(access=access, sign_on=provider.sign_on())) as server,
    ):
        jobs = {team: server.backend.create_job(name=f"{team}-job", team=team) for team in ("billing", "search", "hr")}
        # With another host name than the provider's, the callback is a cross-site request, as in production.
        screen = Screen(driver, server.address.replace("127.0.0.1", "localhost"))
        first = driver.current_window_handle
        driver.get(f"{screen.url}/ui/jobs")
        screen.see("Sign in with SSO", "dialog")
        assert screen.axe() == []
        driver.switch_to.new_window("tab")
        second = driver.current_window_handle
        try:
            driver.get(f"{screen.url}/ui/jobs/{jobs['billing']}")
            screen.press("Sign in with SSO")
            screen.press("alice")
            screen.press("Pause")
            screen.press("Pause job", "dialog")
            screen.see("sso:alice@example.com", "main")
            assert driver.execute_script("return document.cookie") == ""
            screen.open(f"/ui/jobs/{jobs['search']}")
            screen.see("search-job", "h1")
            assert "Run now" not in screen.text()

            driver.switch_to.window(first)
            screen.see("billing-job", "main")
            screen.see("New job", "main")
            assert screen.axe() == []
            screen.find("#own-team").send_keys("search")
            screen.see("search-job", "main")
            assert not any(text in screen.text() for text in ("billing-job", "hr-job", "New job"))

            cookie = driver.get_cookie("horae-session")
            screen.click("#sign-out")
            screen.see("Sign in with SSO", "dialog")
            driver.switch_to.window(second)
            screen.see("Sign in with SSO", "dialog")
            driver.add_cookie(cookie)
            assert driver.execute_script("return fetch('/v1/whoami').then((response) => response.status)") == 401
            assert screen.console_errors() == []
        finally:
            driver.switch_to.window(second)
            driver.close()
            driver.switch_to.window(first)
            driver.get("about:blank")
            driver.execute_cdp_cmd("Network.clearBrowserCookies", {})
