"""The dashboard of three real nodes, through failovers, a revocation and a frozen node."""

import json
import urllib.request
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from selenium.webdriver import Chrome

from node.launcher.cluster import LocalCluster
from tests.support.browser.screen import Screen
from tests.support.sso.provider import running_provider

JOBS = 120
SAVE_ENDED = "return !location.pathname.endsWith('/edit') || !!document.querySelector('form .notice.failure')"
BULK_ENDED = "return !document.querySelector('dialog progress')"
TRIES_MAX = 20


class Person:
    """An administrator with a browser, who signed in through the provider and also calls the API."""

    def __init__(self, driver: Chrome, cluster: LocalCluster) -> None:
        self.cluster = cluster
        self.screen = Screen(driver, cluster.urls["n1"])
        self.node = "n1"
        driver.get(f"{self.screen.url}/ui/jobs")
        self.screen.press("Sign in with SSO")
        self.screen.press("root")
        self.screen.see("New job", "main")
        self._session = driver.get_cookie("horae-session")["value"]

    def call(self, method: str, path: str, body: Any = None, *, node: str | None = None) -> Any:
        headers = {"Content-Type": "application/json", "Authorization": f"Bearer {self._session}"}
        data = None if body is None else json.dumps(body).encode()
        url = self.cluster.urls[node or self.node] + path
        with urllib.request.urlopen(urllib.request.Request(url, data, headers, method=method), timeout=30) as response:
            return json.loads(response.read() or "null")

    def use_follower(self) -> str:
        """Work on a follower from now on, with the session that another node started. Return the leader."""
        self.call("GET", "/v1/jobs?limit=1")
        leader = str(self.call("GET", "/v1/cluster")["leader"])
        self.node = next(name for name in self.cluster.urls if name != leader)
        self.screen.url = self.cluster.urls[self.node]
        return leader

    def run(self, script: str) -> Any:
        return self.screen.driver.execute_script(script)


@pytest.fixture
async def person(driver: Chrome, tmp_path: Path) -> AsyncIterator[Person]:
    with running_provider(tmp_path) as provider:
        async with LocalCluster(tmp_path / "nodes", flags=("--sso-config", str(provider.config))) as cluster:
            try:
                yield Person(driver, cluster)
            finally:
                driver.get("about:blank")
                driver.execute_cdp_cmd("Network.clearBrowserCookies", {})


async def test_dashboard_follows_a_revocation_and_leaves_a_frozen_node(person: Person) -> None:
    [job_id] = create_jobs(person, 1)
    lose_token_on_another_node(person, job_id)
    leave_a_frozen_node(person)


@pytest.mark.long
async def test_actions_take_effect_once_through_failovers(person: Person) -> None:
    job_ids = create_jobs(person, JOBS)
    await save_through_a_failover(person, job_ids[0])
    await run_all_through_a_failover(person)


def create_jobs(person: Person, count: int) -> list[str]:
    # With `allow`, a second manual run could not hide as a skipped one.
    job = {"schedule": "0 0 29 2 *", "tz": "UTC", "target": {"type": "noop"}, "overlap_policy": "allow"}
    changes = [{"operation": "create_job", "body": job | {"name": f"job-{number}"}} for number in range(count)]
    return [result["job_id"] for result in person.call("POST", "/v1/changes", {"changes": changes})["results"]]


async def restart(cluster: LocalCluster, name: str) -> None:
    cluster.start(name)
    await cluster.wait_ready(*cluster.urls)


async def save_through_a_failover(person: Person, job_id: str) -> None:
    screen, leader = person.screen, person.use_follower()
    screen.open(f"/ui/jobs/{job_id}/edit")
    screen.fill("Name", "renamed")
    person.cluster.pause(leader)
    screen.press("Save")
    await person.cluster.kill(leader)
    for _ in range(TRIES_MAX):
        screen.until("the save has ended", SAVE_ENDED)
        if not screen.driver.current_url.endswith("/edit"):
            break
        assert "modified after you opened it" not in screen.text()
        screen.press("Save")
    screen.see("renamed", "h1")
    assert person.call("GET", f"/v1/jobs/{job_id}")["version"] == 2
    await restart(person.cluster, leader)


async def run_all_through_a_failover(person: Person) -> None:
    screen, leader = person.screen, person.use_follower()
    screen.open("/ui/jobs")
    screen.click("[aria-label='Select all listed jobs']")
    screen.press("Select all that match")
    screen.press("Run", ".selection")
    screen.press(f"Run {JOBS} jobs", "dialog")
    screen.until("it has begun", "return document.querySelector('dialog progress')?.value !== 0")
    await person.cluster.kill(leader)
    for _ in range(TRIES_MAX):
        screen.until("the requests have ended", BULK_ENDED)
        if not person.run("return !!document.querySelector('dialog')"):
            break
        screen.click("dialog [type=submit]")
    screen.see(f"{JOBS} jobs triggered.")
    runs = person.call("GET", "/v1/runs?limit=500&to=2100-01-01T00:00:00Z")["items"]
    assert (len(runs), len({run["job_id"] for run in runs})) == (JOBS, JOBS)
    await restart(person.cluster, leader)


def lose_token_on_another_node(person: Person, job_id: str) -> None:
    screen, other = person.screen, person.use_follower()
    token = person.call("POST", "/v1/tokens", {"name": "wall", "role": "viewer"})
    screen.open("/ui/cluster")
    screen.driver.execute_script("sessionStorage.setItem('horae-token', arguments[0])", token["token"])
    screen.open(f"/ui/jobs/{job_id}")
    assert "Run now" not in screen.text_of("main", "Next run")
    screen.see("Live", "#live")
    person.call("DELETE", f"/v1/tokens/{token['token_id']}", node=other)
    screen.see("The token is invalid", "dialog")
    person.run("sessionStorage.clear()")


def leave_a_frozen_node(person: Person) -> None:
    screen, other = person.screen, person.use_follower()
    screen.open("/ui/cluster")
    screen.see("n3", "tbody")
    person.cluster.pause(person.node)
    screen.see("This node does not answer", "#connection")
    assert person.run("return getComputedStyle(document.querySelector('main .badge')).filter") == "grayscale(1)"
    assert screen.axe() == []
    screen.press(other, "#connection")
    screen.see(f"Served by\n{other}", ".facts")
    assert screen.driver.current_url == f"{person.cluster.urls[other]}/ui/cluster"
