"""Tests for `--watch`."""

import io
import json
from collections.abc import Callable
from typing import Any

import click
import pytest
from rich.console import Console

from horae.cli.support import watch
from horae.cli.support.watch import Terminal, poll_forever
from horae_sdk import NoQuorum, Unreachable
from node.interface.errors import Unavailable
from tests.support.horae.cli import Horae, create
from tests.support.httpapi.threaded import Server


class RecordingScreen:
    """A screen that records results and errors."""

    def __init__(self, *, continues: bool) -> None:
        self.shown: list[Any] = []
        self.errors: list[str] = []
        self._continues = continues

    def show(self, value: Any) -> None:
        self.shown.append(value)

    def show_error(self, message: str) -> bool:
        self.errors.append(message)
        return self._continues


class StopPolling(Exception):
    """Raised to stop polling."""


def responding(*responses: Any) -> Callable[[Any], Any]:
    left = list(responses)

    async def work(client: Any) -> Any:
        if not left:
            raise StopPolling
        response = left.pop(0)
        if isinstance(response, Exception):
            raise response
        return response

    return work


@pytest.fixture(autouse=True)
def no_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch, "WATCH_EVERY_S", 0)


LOST = Unreachable(["a: gone"], definite=True)


async def test_polling_continues_after_an_error_if_the_screen_allows() -> None:
    seen = RecordingScreen(continues=True)
    with pytest.raises(StopPolling):
        await poll_forever(None, responding(1, LOST, NoQuorum({"detail": "none"}), 2), seen)  # type: ignore[arg-type]
    assert (seen.shown, seen.errors) == ([1, 2], ["a: gone", "none"])


async def test_error_is_fatal_on_the_first_poll_or_in_a_pipe() -> None:
    for seen, responses in ((RecordingScreen(continues=True), (LOST,)), (RecordingScreen(continues=False), (1, LOST))):
        with pytest.raises(Unreachable):
            await poll_forever(None, responding(*responses), seen)  # type: ignore[arg-type]


def stop_after(monkeypatch: pytest.MonkeyPatch, pauses: int, between: Callable[[], object] = lambda: None) -> None:
    left = [pauses]

    async def pause() -> None:
        between()
        left[0] -= 1
        if left[0] == 0:
            raise click.Abort

    monkeypatch.setattr(watch, "_pause", pause)


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        ("job", "list"),
        ("job", "show", "beat"),
        ("run", "list", "beat"),
        ("cluster", "status"),
        ("backfill", "list", "beat"),
    ],
)
def test_unchanged_result_is_printed_once_in_a_pipe(
    horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch, command: tuple[str, ...]
) -> None:
    create(horae)
    stop_after(monkeypatch, 3)
    [line] = horae(*command, "--watch", exit_code=1).stdout.splitlines()
    assert json.loads(line) == json.loads(horae(*command).stdout)


@pytest.mark.slow
def test_each_change_prints_a_new_line(horae: Horae, server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    job_id = create(horae)["job_id"]
    stop_after(monkeypatch, 2, lambda: server.backend.fire(job_id))
    lines = horae("run", "list", "beat", "-w", exit_code=1).stdout.splitlines()
    assert [len(json.loads(line)["items"]) for line in lines] == [0, 1]
    run_id = json.loads(lines[1])["items"][0]["run_id"]
    stop_after(monkeypatch, 1)
    assert horae("run", "show", run_id, "-w", exit_code=1).stdout.count("\n") == 1


def test_ctrl_c_ends_the_watch_cleanly(horae: Horae, monkeypatch: pytest.MonkeyPatch) -> None:
    async def interrupted() -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(watch, "_pause", interrupted)
    result = horae("job", "list", "--watch")
    assert (result.stdout.count("\n"), result.stderr) == (1, "")


def test_a_table_needs_a_terminal(horae: Horae) -> None:
    for output in ("table", "yaml"):
        assert "requires a terminal" in horae("job", "list", "--watch", "-o", output, exit_code=2).stderr


def test_unavailable_cluster_exits_with_3(horae: Horae, server: Server) -> None:
    server.backend.fail_with(Unavailable())
    horae("job", "list", "--watch", exit_code=3)


def test_terminal_is_redrawn_and_keeps_the_last_result() -> None:
    file = io.StringIO()
    console = Console(file=file, force_terminal=True, width=40, height=10)
    with Terminal(lambda value: f"\x1b[31m{value}\x1b[0m line", console) as terminal:
        terminal.show("one")  # type: ignore[arg-type]
        assert terminal.show_error("gone\x1b[2J")
        assert "gone [2J" in file.getvalue()
        terminal.show("two " + "x" * 60)  # type: ignore[arg-type]
    text = file.getvalue()
    assert "\x1b[?1049h" in text
    assert click.unstyle(text.split("\x1b[?1049l")[1]).strip() == f"two {'x' * 60} line"


def test_watch_uses_the_live_view_on_a_terminal(horae: Horae, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda self: True, raising=False)
    stop_after(monkeypatch, 2)
    create(horae, "-o", "json")
    assert "beat" in horae("job", "list", "--watch", exit_code=1).stdout
