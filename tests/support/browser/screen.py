"""Helpers that drive and inspect the dashboard in Chromium."""

import base64
import json
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from selenium.common.exceptions import TimeoutException
from selenium.webdriver import ActionChains, Chrome
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.remote.webelement import WebElement
from selenium.webdriver.support.wait import WebDriverWait

from tests.support.paths import ROOT

TIMEOUT_S = 180.0
"""Generous, because a busy machine can take a minute to show a log of ten megabytes."""
POLL_EVERY_S = 0.05
TABS_MAX = 60
SIZES = {"desktop": (1280, 900), "phone": (360, 740)}
CHECKS = (ROOT / "tests" / "browser" / "page_checks.js").read_text()
AXE = Path(sys.executable).parent / "axe.min.js"
RUN_AXE = """
for (const animation of document.getAnimations()) if (animation instanceof CSSTransition) animation.finish();
const options = {resultTypes: ["violations"], preload: false, rules: {"target-size": {enabled: true}}};
return axe.run(options).then(({violations}) =>
  violations.flatMap(({id, nodes}) => nodes.map((node) => `${id}: ${node.html.slice(0, 160)} ${node.failureSummary}`)));
"""
"""Runs all default rules, and the rule for WCAG 2.2, which is off by default."""


class Screen:
    def __init__(self, driver: Chrome, url: str) -> None:
        self.driver = driver
        self.url = url
        self._emulation = ("desktop", "light", "no-preference")

    def open(self, path: str) -> None:
        """Open `path` and wait until the page has loaded."""
        self.driver.get(self.url + path)
        self.wait_until_loaded()

    def wait_until_loaded(self) -> None:
        self.until(
            "the page is loaded",
            "return !!document.querySelector('h1') && !document.querySelector('main [aria-busy=true]')",
        )

    def until(self, what: str, script: str, *values: Any) -> Any:
        """Poll a script and return its first truthy result."""

        def condition(driver: Chrome) -> Any:
            return driver.execute_script(script, *values)  # type: ignore[no-untyped-call]

        try:
            return self._waiting.until(condition)
        except TimeoutException:
            raise AssertionError(f"not within {TIMEOUT_S} s: {what}\n{self.text()}") from None

    def see(self, text: str, within: str = "body") -> None:
        """Wait until an element that matches `within` contains the text."""
        script = "return [...document.querySelectorAll(arguments[0])].some(e => e.innerText.includes(arguments[1]))"
        self.until(f"{within} shows {text!r}", script, within, text)

    def find(self, selector: str) -> WebElement:
        """Return the first match. It must be an element that the page never redraws."""
        found: WebElement = self.until(f"{selector} exists", "return document.querySelector(arguments[0])", selector)
        return found

    def text_of(self, selector: str, text: str) -> str:
        """Return the whole text of the first visible element that matches the selector and contains `text`."""
        script = (
            "return [...document.querySelectorAll(arguments[0])]"
            ".find(e => e.checkVisibility() && e.innerText.includes(arguments[1]))?.innerText"
        )
        return str(self.until(f"{selector} shows {text!r}", script, selector, text))

    def press(self, label: str, within: str = "main, dialog, header") -> None:
        """Click the button or link with exactly this label."""
        script = (
            "const places = [...document.querySelectorAll(arguments[0])];"
            "const found = places.flatMap(e => [...e.querySelectorAll('button, a')])"
            ".find(e => e.checkVisibility() && (e.ariaLabel ?? e.innerText).trim() === arguments[1]);"
            "if (found) { found.scrollIntoView({block: 'center'}); found.click(); } return Boolean(found)"
        )
        self.until(f"{label!r} can be pressed", script, within, label)

    def double_click(self, label: str, within: str = "main") -> None:
        """Double-click the button with this label with the mouse, so that the second click hits whatever is there."""
        script = (
            "return [...document.querySelectorAll(arguments[0])]"
            ".find(e => e.checkVisibility() && (e.ariaLabel ?? e.innerText).trim() === arguments[1])"
        )
        button = self.until(f"{label!r} can be pressed", script, f"{within} button", label)
        ActionChains(self.driver).double_click(button).perform()

    def click(self, selector: str) -> None:
        """Click the first match. One script finds and clicks it, so a redraw cannot make the element stale."""
        script = "const found = document.querySelector(arguments[0]); found?.click(); return Boolean(found)"
        self.until(f"{selector} can be clicked", script, selector)

    def field(self, label: str) -> WebElement:
        """Return the form control with this label, in the open dialog if there is one. Unfold its section."""
        script = (
            "const place = [...document.querySelectorAll('dialog[open]')].pop() ?? document;"
            "const labels = [...place.querySelectorAll('label')].filter(e => !e.closest('[hidden]') && "
            "e.firstChild?.textContent.trim() === arguments[0]);"
            "const found = labels.find(e => e.checkVisibility());"
            "if (!found) labels[0]?.closest('details:not([open])')?.querySelector('summary').click();"
            "return found?.control"
        )
        found: WebElement = self.until(f"a field {label!r}", script, label)
        return found

    def fill(self, label: str, text: str) -> None:
        control = self.field(label)
        control.send_keys(Keys.CONTROL, "a")
        control.send_keys(text)

    def keys(self, *keys: str) -> None:
        self.driver.switch_to.active_element.send_keys(*keys)

    def tab_to(self, label: str) -> None:
        """Press Tab until the element with this label has the focus. Each stop must have a visible focus ring."""
        script = (
            "const e = document.activeElement, s = getComputedStyle(e), r = e.getBoundingClientRect();"
            "const seen = s.outlineStyle !== 'none' && parseFloat(s.outlineWidth) >= 2 && r.width > 0;"
            "const said = e.labels?.[0]?.firstChild?.textContent.trim() || e.innerText.trim();"
            "return [said, seen, e.outerHTML.slice(0, 200)]"
        )
        for _ in range(TABS_MAX):
            self.keys(Keys.TAB)
            texts, is_visible, markup = self.driver.execute_script(script)  # type: ignore[no-untyped-call]
            assert is_visible, f"no visible focus ring: {markup}"
            if texts == label:
                return
        raise AssertionError(f"Tab never reached {label!r}\n{self.text()}")

    def text(self) -> str:
        return str(self.driver.execute_script("return document.body.innerText"))  # type: ignore[no-untyped-call]

    def check(self, name: str) -> list[str]:
        """Run a check from page_checks.js and return its violations."""
        found: list[str] = self.driver.execute_script(f"{CHECKS}; return {name}()")  # type: ignore[no-untyped-call]
        return found

    def axe(self) -> list[str]:
        """Return the violations that axe-core finds on the page. Skip the test if axe-core is not installed."""
        if not AXE.exists():
            pytest.skip("needs axe-core: make test-tools installs it")
        execute: Any = self.driver.execute_script
        if not execute("return 'axe' in window"):
            self.driver.execute_cdp_cmd("Runtime.evaluate", {"expression": AXE.read_text()})
        return list(execute(RUN_AXE))

    @contextmanager
    def emulate(self, *, size: str = "desktop", theme: str = "light", motion: str = "no-preference") -> Iterator[None]:
        """Temporarily emulate a screen size, colour scheme and motion preference."""
        before, self._emulation = self._emulation, (size, theme, motion)
        self._apply_emulation()
        try:
            yield
        finally:
            self._emulation = before
            self._apply_emulation()

    @contextmanager
    def polling_suspended(self) -> Iterator[None]:
        """Make the tab appear hidden, so that only the user's actions refresh a polled page."""
        hide = "Object.defineProperty(document, 'visibilityState', {value: 'hidden', configurable: true})"
        self.driver.execute_script(hide)  # type: ignore[no-untyped-call]
        try:
            yield
        finally:
            self.driver.execute_script("delete document.visibilityState")  # type: ignore[no-untyped-call]

    def _apply_emulation(self) -> None:
        size, theme, motion = self._emulation
        width, height = SIZES[size]
        metrics = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": size == "phone"}
        preferences = {"prefers-color-scheme": theme, "prefers-reduced-motion": motion}
        features = [{"name": name, "value": value} for name, value in preferences.items()]
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)
        self.driver.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": features})
        self.driver.execute_async_script("requestAnimationFrame(arguments[0])")  # Scripts see the change at a frame.

    def screenshot(self, path: Path) -> None:
        """Save a screenshot of the full page."""
        response = self.driver.execute_cdp_cmd("Page.captureScreenshot", {"captureBeyondViewport": True})
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(base64.b64decode(response["data"]))

    def console_errors(self) -> list[str]:
        """Return the console messages since the last call, except network errors."""
        entries = self.driver.get_log("browser")  # type: ignore[no-untyped-call]
        return [entry["message"] for entry in entries if entry["source"] != "network"]

    def requested_urls(self) -> list[str]:
        """Return the URLs requested since the last call."""
        events = [json.loads(entry["message"])["message"] for entry in self.driver.get_log("performance")]  # type: ignore[no-untyped-call]
        return [event["params"]["request"]["url"] for event in events if event["method"] == "Network.requestWillBeSent"]

    @property
    def _waiting(self) -> WebDriverWait[Chrome]:
        return WebDriverWait(self.driver, TIMEOUT_S, poll_frequency=POLL_EVERY_S)
