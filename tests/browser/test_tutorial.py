"""Run docs/tutorial.md in a shell and a browser, and compare the results with the page."""

import json
import os
import re
import sys
import urllib.request
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta
from functools import cached_property
from itertools import dropwhile
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from selenium.webdriver import Chrome

from node.launcher.ports import BLOCK, PortBlock
from tests.support.browser.dev_node import wait_until
from tests.support.browser.screen import Screen
from tests.support.browser.shell_session import ShellSession
from tests.support.manual import CURRENT, PROMISED, Manual

PAGE = "docs/tutorial.md"
BLOCKS = re.compile(r"^```sh\n(?P<script>.*?)^```\n(?:```\n(?P<shown>.*?)^```\n)?", re.DOTALL | re.MULTILINE)
STEPS = re.compile(r"^- (.*)$", re.MULTILINE)
BLOCK_TIMEOUT_S = 60.0
TICK = timedelta(seconds=2)
LEASE = timedelta(seconds=10)
"""The lease duration plus a margin."""
NOT_RUN = "make install"
"""The installation step, which is skipped because the tests already run in that environment."""


class Block(NamedTuple):
    script: str
    shown: Sequence[str]


def blocks_of(page: str) -> list[Block]:
    found = [Block(item["script"], (item["shown"] or "").splitlines()) for item in BLOCKS.finditer(page)]
    return [block for block in found if NOT_RUN not in block.script]


def missing_from(printed: str, shown: Sequence[str]) -> list[str]:
    """Return the `shown` lines that do not appear in order in `printed`. '…' matches any text or any lines."""
    lines = [" ".join(line.split()) for line in printed.splitlines()]
    missing = []
    for line in shown:
        if line == "…":
            continue
        pattern = re.compile(".*".join(map(re.escape, line.split("…"))))
        place = next((number for number, line in enumerate(lines) if pattern.fullmatch(line)), None)
        if place is None:
            missing.append(line)
        else:
            lines = lines[place + 1 :]
    return missing


def possible_orders(script: str, shown: list[str]) -> list[list[str]]:
    """Return the orders in which the lines may appear. An import creates its two jobs concurrently."""
    if script.startswith("horae crontab import") and script.endswith("horae job list\n"):
        return [shown, [*shown[:-2], shown[-1], shown[-2]]]
    return [shown]


class Ports:
    """Free ports that replace 8101-8103 and 7101-7103 and have the same last digits."""

    def __init__(self) -> None:
        self._blocks = {"810": PortBlock(BLOCK), "710": PortBlock(BLOCK)}
        self._stems = {old: str(-(-block.ports[0] // 10)) for old, block in self._blocks.items()}

    def substitute(self, text: str) -> str:
        return re.sub(r"127\.0\.0\.1:(810|710)", lambda match: f"127.0.0.1:{self._stems[match[1]]}", text)

    def release(self) -> None:
        for block in self._blocks.values():
            block.release()


class TutorialUser:
    """A simulated user who runs the tutorial's blocks and checks their output."""

    def __init__(self, shell: ShellSession, ports: Ports) -> None:
        self._shell = shell
        self._ports = ports
        self.killed_at = datetime.now(UTC)

    def do(self, block: Block) -> None:
        printed = self._shell.run(self._ports.substitute(block.script), timeout_s=BLOCK_TIMEOUT_S)
        shown = [self._ports.substitute(line) for line in block.shown]
        missing = min((missing_from(printed, lines) for lines in possible_orders(block.script, shown)), key=len)
        assert missing == [], f"{block.script}printed:\n{printed}"
        if "kill -9" in block.script:
            self.killed_at = datetime.now(UTC)

    @cached_property
    def token(self) -> str:
        return self._shell.run('echo "$HORAE_TOKEN"', timeout_s=BLOCK_TIMEOUT_S).strip()

    def runs(self, job: str) -> list[Any]:
        """Return the job's runs, newest first, from any reachable node."""
        [found] = self._list(f"/v1/jobs?name={job}")
        return self._list(f"/v1/jobs/{found['job_id']}/runs?limit=100")

    def _list(self, path: str) -> list[Any]:
        for node in (1, 2, 3):
            url = self._ports.substitute(f"http://127.0.0.1:810{node}{path}")
            request = urllib.request.Request(url, headers={"Authorization": f"Bearer {self.token}"})
            try:
                with urllib.request.urlopen(request, timeout=BLOCK_TIMEOUT_S) as response:
                    return list(json.load(response)["items"])
            except OSError as error:
                last_error = error
        raise last_error

    def finished_runs(self, job: str) -> list[Any]:
        """Return the job's runs, starting at the newest successful one."""
        return list(dropwhile(lambda run: run["state"] != "succeeded", self.runs(job)))

    def wait(self, what: str, condition: Callable[[], Any]) -> None:
        wait_until(
            what, condition, BLOCK_TIMEOUT_S, lambda: self._shell.run("tail -n 20 n?.log", timeout_s=BLOCK_TIMEOUT_S)
        )

    def wait_for(self, job: str, state: str) -> None:
        self.wait(f"{job} {state}", lambda: any(run["state"] == state for run in self.runs(job)))


@pytest.mark.long
@pytest.mark.parametrize("manual", [CURRENT, PROMISED], ids=str)
def test_tutorial_runs_as_written(driver: Chrome, tmp_path: Path, manual: Manual) -> None:
    page = manual.read(PAGE)
    (tmp_path / "tmp").mkdir()
    environment = os.environ | {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "TMPDIR": str(tmp_path / "tmp"),
        "NO_COLOR": "1",
    }
    ports = Ports()
    try:
        with ShellSession(tmp_path, environment) as shell:
            run_tutorial(page, TutorialUser(shell, ports), Screen(driver, ports.substitute("http://127.0.0.1:8101")))
    finally:
        ports.release()
        driver.get("about:blank")
    assert list((tmp_path / "tmp").iterdir()) == [], "the tutorial left files behind"


def run_tutorial(page: str, user: TutorialUser, screen: Screen) -> None:
    before: dict[str, Callable[[], None]] = {
        "horae run list heartbeat\n": lambda: user.wait_for("heartbeat", "succeeded"),
        "horae run list by-hand\n": lambda: create_in_the_browser(page, user, screen),
        "horae run list --state dead\n": lambda: user.wait_for("report", "dead"),
        "echo 'anvils 3'": lambda: check_dead_runs_page(screen),
        "horae run list heartbeat --limit 15\n": lambda: user.wait(
            "the killed node's runs are finished", lambda: caught_up(user)
        ),
        "kill $(cat n1.pid": lambda: assert_no_tick_is_missing(user),
    }
    for block in blocks_of(page):
        for beginning in [item for item in before if block.script.startswith(item)]:
            before.pop(beginning)()
        user.do(block)
    assert not before, "the page no longer has these blocks"


def create_in_the_browser(page: str, user: TutorialUser, screen: Screen) -> None:
    """Follow the list in step 5: click each **label** after "click", and fill each **field** with its `value`."""
    screen.driver.get(f"{screen.url}/ui")
    for step in STEPS.findall(page.partition("## 5.")[2].partition("## 6.")[0]):
        if field := re.match(r"\*\*(.+?)\*\*: (?:`(.+?)`)?", step):
            value = field[2] or user.token
            control = screen.field(field[1])
            control.send_keys(value) if control.tag_name == "select" else screen.fill(field[1], value)
        for label in re.findall(r'preview shows "(.+?)"', step):
            screen.see(label, "#preview")
        for label in re.findall(r"(?:[Cc]lick|then) \*\*(.+?)\*\*", step):
            screen.press(label)
    screen.see("Run of by-hand", "h1")
    screen.see("succeeded", "dl .badge")


def check_dead_runs_page(screen: Screen) -> None:
    screen.press("Dead runs")
    screen.see("exit code 1", "tbody")
    screen.see("report", "tbody")


def caught_up(user: TutorialUser) -> bool:
    """Return True once all runs have succeeded up to a time after the killed node's lease expired."""
    finished_runs = user.finished_runs("heartbeat")
    return (
        bool(finished_runs)
        and instant(finished_runs[0]["due_at"]) > user.killed_at + LEASE
        and all_succeeded(finished_runs)
    )


def assert_no_tick_is_missing(user: TutorialUser) -> None:
    finished_runs = user.finished_runs("heartbeat")
    due = [instant(run["due_at"]) for run in reversed(finished_runs)]
    assert due == [due[0] + number * TICK for number in range(len(due))]
    assert len(due) > LEASE / TICK
    assert all_succeeded(finished_runs)


def all_succeeded(runs: Sequence[Any]) -> bool:
    return {run["state"] for run in runs} == {"succeeded"}


def instant(text: str) -> datetime:
    return datetime.fromisoformat(text)


@pytest.mark.parametrize(
    ("shown", "missing"),
    [
        (["a … c", "d"], []),
        (["…", "d"], []),
        (["d", "a … c"], ["a … c"]),
        (["a b"], ["a b"]),
        ([], []),
    ],
)
def test_expected_output_is_matched_in_order(shown: list[str], missing: list[str]) -> None:
    assert missing_from("a   b c\n  d\n", shown) == missing


@pytest.mark.parametrize("manual", [CURRENT, PROMISED], ids=str)
def test_only_the_imported_jobs_may_change_places(manual: Manual) -> None:
    orders = [possible_orders(block.script, list(block.shown)) for block in blocks_of(manual.read(PAGE))]
    [(_, swapped)] = [found for found in orders if len(found) > 1]
    assert [line.split()[0] for line in swapped[-3:]] == ["report", "backup-nightly", "rotate-logs"]


def test_tutorial_covers_the_main_commands() -> None:
    scripts = "".join(block.script for block in blocks_of(CURRENT.read(PAGE)))
    for command in ("token bootstrap", "job create", "/v1/jobs", "--state dead", "run logs", "redrive", "--dry-run"):
        assert command in scripts
    assert "kill -9 $(cat $leader.pid)" in scripts
