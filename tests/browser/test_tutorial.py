"""docs/tutorial.md, done as it says: its blocks in one shell, its steps in a browser; what it shows is what happens."""

from __future__ import annotations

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

from bench.harness.ports import BLOCK, PortBlock
from tests.support.browser.node_process import wait_until
from tests.support.browser.screen import Screen
from tests.support.browser.shell_session import ShellSession

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs" / "tutorial.md").read_text()
BLOCKS = re.compile(r"^```sh\n(?P<script>.*?)^```\n(?:```\n(?P<shown>.*?)^```\n)?", re.DOTALL | re.MULTILINE)
STEPS = re.compile(r"^- (.*)$", re.MULTILINE)
BLOCK_TIMEOUT_S = 60.0
TICK = timedelta(seconds=2)
LEASE = timedelta(seconds=10)
"""Of a node, and somewhat more."""
NOT_RUN = "make install"
"""The environment is there: it is what runs this test."""


class Block(NamedTuple):
    script: str
    shown: Sequence[str]


def blocks_of(page: str) -> list[Block]:
    found = [Block(one["script"], (one["shown"] or "").splitlines()) for one in BLOCKS.finditer(page)]
    return [block for block in found if NOT_RUN not in block.script]


def missing_from(printed: str, shown: Sequence[str]) -> list[str]:
    """Which of the lines that a page shows did not come, in their order. '…' is anything, on its own any lines."""
    lines = [" ".join(line.split()) for line in printed.splitlines()]
    missing = []
    for line in shown:
        if line == "…":
            continue
        pattern = re.compile(".*".join(map(re.escape, line.split("…"))))
        place = next((number for number, one in enumerate(lines) if pattern.fullmatch(one)), None)
        if place is None:
            missing.append(line)
        else:
            lines = lines[place + 1 :]
    return missing


class Ports:
    """Free ports in the place of 8101 to 8103 and 7101 to 7103, which end as those do."""

    def __init__(self) -> None:
        self._blocks = {"810": PortBlock(BLOCK), "710": PortBlock(BLOCK)}
        self._stems = {old: str(-(-block.ports[0] // 10)) for old, block in self._blocks.items()}

    def put_into(self, text: str) -> str:
        return re.sub(r"127\.0\.0\.1:(810|710)", lambda match: f"127.0.0.1:{self._stems[match[1]]}", text)

    def release(self) -> None:
        for block in self._blocks.values():
            block.release()


class Reader:
    """Whoever goes through the page: waits where it says that something takes a few seconds, and looks closely."""

    def __init__(self, shell: ShellSession, ports: Ports) -> None:
        self._shell = shell
        self._ports = ports
        self.killed_at = datetime.now(UTC)

    def do(self, block: Block) -> None:
        printed = self._shell.run(self._ports.put_into(block.script), timeout_s=BLOCK_TIMEOUT_S)
        shown = [self._ports.put_into(line) for line in block.shown]
        assert missing_from(printed, shown) == [], f"{block.script}printed:\n{printed}"
        if "kill -9" in block.script:
            self.killed_at = datetime.now(UTC)

    @cached_property
    def token(self) -> str:
        return self._shell.run('echo "$HORAE_TOKEN"', timeout_s=BLOCK_TIMEOUT_S).strip()

    def runs(self, job: str) -> list[Any]:
        """Newest first, from whichever node is up."""
        [found] = self._ask(f"/v1/jobs?name={job}")
        return self._ask(f"/v1/jobs/{found['job_id']}/runs?limit=100")

    def _ask(self, path: str) -> list[Any]:
        for node in (1, 2, 3):
            url = self._ports.put_into(f"http://127.0.0.1:810{node}{path}")
            request = urllib.request.Request(url, headers={"Authorization": f"Bearer {self.token}"})
            try:
                with urllib.request.urlopen(request, timeout=BLOCK_TIMEOUT_S) as answer:
                    return list(json.load(answer)["items"])
            except OSError as fault:
                gone = fault
        raise gone

    def over(self, job: str) -> list[Any]:
        """The same without those at the top, which are still to come."""
        return list(dropwhile(lambda run: run["state"] != "succeeded", self.runs(job)))

    def wait(self, what: str, look: Callable[[], Any]) -> None:
        wait_until(what, look, BLOCK_TIMEOUT_S, lambda: self._shell.run("tail -n 20 n?.log", timeout_s=BLOCK_TIMEOUT_S))

    def wait_for(self, job: str, state: str) -> None:
        self.wait(f"{job} {state}", lambda: any(run["state"] == state for run in self.runs(job)))


def test_the_tutorial(driver: Chrome, tmp_path: Path) -> None:
    """Within ten minutes: a cluster that asks for tokens, a job by command, API and browser, one that failed, a
    crontab, a killed leader and nothing lost. (I1, I2, I4)"""
    (tmp_path / "tmp").mkdir()
    environment = os.environ | {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONPATH": str(ROOT),
        "TMPDIR": str(tmp_path / "tmp"),
        "NO_COLOR": "1",
    }
    ports = Ports()
    try:
        with ShellSession(tmp_path, environment) as shell:
            go_through(Reader(shell, ports), Screen(driver, ports.put_into("http://127.0.0.1:8101")))
    finally:
        ports.release()
        driver.get("about:blank")
    assert list((tmp_path / "tmp").iterdir()) == [], "it leaves something behind"


def go_through(reader: Reader, screen: Screen) -> None:
    before: dict[str, Callable[[], None]] = {
        "horae run list heartbeat\n": lambda: reader.wait_for("heartbeat", "succeeded"),
        "horae run list by-hand\n": lambda: create_in_the_browser(reader, screen),
        "horae run list --state dead\n": lambda: reader.wait_for("report", "dead"),
        "echo 'anvils 3'": lambda: look_at_the_dead(screen),
        "horae run list heartbeat --limit 15\n": lambda: reader.wait(
            "what was held is done", lambda: caught_up(reader)
        ),
        "kill $(cat n1.pid": lambda: nothing_is_missing(reader),
    }
    for block in blocks_of(PAGE):
        for beginning in [one for one in before if block.script.startswith(one)]:
            before.pop(beginning)()
        reader.do(block)
    assert not before, "the page no longer has these blocks"


def create_in_the_browser(reader: Reader, screen: Screen) -> None:
    """Each step of the page's list: what is **bold** after 'press' is pressed, else it is a field, and `code` its
    value."""
    screen.driver.get(f"{screen.url}/ui")
    for step in STEPS.findall(PAGE.partition("## 5.")[2].partition("## 6.")[0]):
        if field := re.match(r"\*\*(.+?)\*\*: (?:`(.+?)`)?", step):
            value = field[2] or reader.token
            control = screen.field(field[1])
            control.send_keys(value) if control.tag_name == "select" else screen.fill(field[1], value)
        for words in re.findall(r'preview shows "(.+?)"', step):
            screen.see(words, "#preview")
        for words in re.findall(r"(?:[Cc]lick|then) \*\*(.+?)\*\*", step):
            screen.press(words)
    screen.see("Run of by-hand", "h1")
    screen.see("succeeded", "dl .badge")


def look_at_the_dead(screen: Screen) -> None:
    screen.press("Dead runs")
    screen.see("exit code 1", "tbody")
    screen.see("report", "tbody")


def caught_up(reader: Reader) -> bool:
    """Whether what was due until the end of the dead node's lease is over, and something after it. Not asked before."""
    over = reader.over("heartbeat")
    return bool(over) and instant(over[0]["due_at"]) > reader.killed_at + LEASE and all_succeeded(over)


def nothing_is_missing(reader: Reader) -> None:
    over = reader.over("heartbeat")
    due = [instant(run["due_at"]) for run in reversed(over)]
    assert due == [due[0] + number * TICK for number in range(len(due))]
    assert len(due) > LEASE / TICK
    assert all_succeeded(over)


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
def test_what_is_shown_is_looked_for_in_its_order(shown: list[str], missing: list[str]) -> None:
    assert missing_from("a   b c\n  d\n", shown) == missing


def test_the_page_has_what_one_should_have_done() -> None:
    scripts = "".join(block.script for block in blocks_of(PAGE))
    for command in ("token bootstrap", "job create", "/v1/jobs", "--state dead", "run logs", "redrive", "--dry-run"):
        assert command in scripts
    assert "kill -9 $(cat $leader.pid)" in scripts
