"""Among 500 jobs, the cause of each of five failures takes one click, or two commands."""

import os
import sys
from pathlib import Path

import pytest
from selenium.webdriver import Chrome

from tests.support import scenario
from tests.support.browser.dev_node import DevNode
from tests.support.browser.screen import Screen
from tests.support.browser.shell_session import ShellSession

WAITING = "push-crm-contacts"
"""The overview names this job's destination instead of the job."""


@pytest.mark.long
def test_each_cause_is_one_click_or_two_commands_away(driver: Chrome, tmp_path: Path) -> None:
    with scenario.running(tmp_path) as node:
        # With the default threshold, the job that no node can run would be late only after a minute.
        node.call("PUT", "/v1/teams/data", {"notify": {"url": node.url, "on": ["recovered"], "late_s": 1}})
        node.wait_until("five jobs need attention", lambda: len(unhealthy_jobs(node)) == len(scenario.CAUSES), 60)

        screen = Screen(driver, node.url)
        for name, cause in scenario.CAUSES.items():
            screen.open("/ui")
            if name == WAITING:
                screen.see(cause, ".attention")
                continue
            screen.press(name, ".attention")
            screen.see(cause, ".explanation")
        driver.get("about:blank")

        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        with ShellSession(tmp_path, {"PATH": path, "HORAE_URL": node.url, "COLUMNS": "200"}) as shell:
            status = shell.run("horae status", timeout_s=30)
            for name, cause in scenario.CAUSES.items():
                assert (cause if name == WAITING else name) in status
                assert cause in shell.run(f"horae job explain {name}", timeout_s=30)


def unhealthy_jobs(node: DevNode) -> list[str]:
    return [job["name"] for job in node.call("GET", "/v1/jobs?health=failing,late")["items"]]
