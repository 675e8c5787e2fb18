"""Fixtures that run CLI commands against an in-process node."""

import json
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from click.testing import CliRunner, Result

from horae.cli.main import main
from horae.server.settings import ServeSettings
from httpapi.formats.problem import TooMany
from httpapi.routes import changes
from tests.support.httpapi.threaded import Server, serve_in_thread

Horae = Callable[..., Result]


@pytest.fixture
def server() -> Iterator[Server]:
    with serve_in_thread() as server:
        yield server


@pytest.fixture
def horae(server: Server) -> Horae:
    """A function that runs a `horae` command against `server` and checks its exit code."""

    def run(*arguments: str, exit_code: int | None = 0, **options: Any) -> Result:
        result = CliRunner(env={"HORAE_URL": server.address}).invoke(main, list(arguments), **options)
        assert exit_code in (None, result.exit_code), (result.output, result.exception)
        return result

    return run


def create(horae: Horae, *more: str) -> dict[str, Any]:
    """Create the job "beat", which has a tick every 5 seconds, and return the response."""
    return json.loads(horae("job", "create", "--name", "beat", "--schedule", "@every 5s", "--noop", *more).stdout)


def shown_job(horae: Horae, name: str) -> dict[str, Any]:
    """Return a job as `horae job show` prints it."""
    return json.loads(horae("job", "show", name).stdout)


@pytest.fixture
def served(monkeypatch: pytest.MonkeyPatch) -> list[ServeSettings]:
    """Replace the node with a stub that validates and records its settings, then exits with 7."""
    settings_seen: list[ServeSettings] = []

    def run_node(settings: ServeSettings, on_listening: Callable[[], None] | None) -> int:
        settings.validate()
        if on_listening is not None:
            on_listening()
        settings_seen.append(settings)
        return 7

    monkeypatch.setattr("horae.cli.commands.serve.run_node", run_node)
    return settings_seen


def throttle(monkeypatch: pytest.MonkeyPatch, requests: int) -> list[TooMany]:
    """Answer this many requests to /v1/changes with 429, as a rate limit does. Return the answers that are left."""
    left = [TooMany("Slow down.", retry_after_s=1) for _ in range(requests)]
    groups = changes._groups

    def limited(items: Any) -> Any:
        if left:
            raise left.pop()
        return groups(items)

    monkeypatch.setattr(changes, "_groups", limited)
    monkeypatch.setattr("horae.cli.support.client.THROTTLED_WAIT_S", 0)
    return left
