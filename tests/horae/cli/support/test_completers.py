"""Tests for shell completion."""

import os
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from click.shell_completion import ShellComplete

from horae.cli.main import main
from horae.cli.support import completers
from node.interface.errors import Unavailable
from tests.support.horae.cli import Horae, create
from tests.support.httpapi.threaded import Server

Complete = Callable[..., list[str]]


@pytest.fixture
def complete(server: Server, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Complete:
    monkeypatch.setenv("HORAE_URL", server.address)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(completers, "COMPLETION_TIMEOUT_S", 30.0)

    def complete(*words: str) -> list[str]:
        shell = ShellComplete(main, {}, "horae", "_HORAE_COMPLETE")
        return [item.value for item in shell.get_completions(list(words[:-1]), words[-1])]

    return complete


def test_commands_and_options_are_completed(complete: Complete) -> None:
    assert complete("clus") == ["cluster"]
    assert "apply" in complete("job", "a")
    assert "--watch" in complete("job", "list", "--w")
    assert complete("job", "list", "--state", "p") == ["paused"]


@pytest.mark.slow
def test_job_names_are_completed(complete: Complete, horae: Horae) -> None:
    for name in ("beat", "bell", "two words", "other", "be;id", "be$(id)", "--all"):
        horae("job", "create", "--name", name, "--schedule", "@every 5s", "--noop")
    for command in (("show",), ("run",), ("pause",), ("resume",), ("delete",), ("backfill",)):
        assert complete("job", *command, "be") == ["beat", "bell"]
    assert complete("run", "list", "o") == ["other"]
    assert complete("run", "redrive", "--job", "o") == ["other"]
    assert complete("backfill", "list", "") == ["beat", "bell", "other"]
    assert complete("job", "show", "--team", "none", "be") == []
    assert complete("team", "show", "") == ["default"]
    assert complete("job", "list", "--team", "d") == ["default"]


@pytest.mark.slow
def test_secret_names_are_completed(complete: Complete, horae: Horae) -> None:
    for name, team in (("key", "default"), ("keys", "red"), ("other", "default")):
        horae("secret", "set", name, "--team", team, input="hunter2")
    assert complete("secret", "set", "ke") == complete("secret", "delete", "ke") == ["key", "keys"]
    assert complete("secret", "set", "--team", "red", "ke") == ["keys"]


def test_run_ids_are_completed(complete: Complete, horae: Horae, server: Server) -> None:
    job_id = create(horae)["job_id"]
    run, dead = (server.backend.fire(job_id) for _ in range(2))
    server.backend.exhaust(dead)
    for command in ("show", "cancel", "logs", "heartbeat"):
        assert sorted(complete("run", command, "")) == sorted([run, dead])
    assert complete("run", "redrive", "") == [dead]
    assert complete("run", "show", "zz") == []


def test_nodes_calendars_and_contexts_are_completed(complete: Complete, horae: Horae, tmp_path: Path) -> None:
    horae("calendar", "set", "holidays", "--day", "2026-12-25")
    assert complete("cluster", "transfer", "") == ["n1"]
    assert complete("calendar", "show", "h") == ["holidays"]
    horae("context", "set", "prod", "--server", "a:1")
    assert complete("context", "use", "p") == ["prod"]
    (tmp_path / "horae" / "contexts.toml").write_text("broken [")
    assert complete("context", "use", "p") == []


def test_unavailable_cluster_gives_no_candidates(
    complete: Complete, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.backend.fail_with(Unavailable())
    assert complete("job", "show", "") == []
    monkeypatch.setenv("HORAE_URL", "http://127.0.0.1:1")
    assert complete("job", "show", "") == []
    monkeypatch.setenv("HORAE_URL", "ftp://a")
    assert complete("job", "show", "") == []


def test_completion_times_out_on_an_unresponsive_cluster(complete: Complete, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(completers, "COMPLETION_TIMEOUT_S", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        monkeypatch.setenv("HORAE_URL", f"http://127.0.0.1:{silent.getsockname()[1]}")
        assert complete("job", "show", "") == []
    assert completers.COMPLETION_TIMEOUT_S < 1


@pytest.mark.slow
def test_command_implements_the_bash_completion_protocol(horae: Horae, server: Server) -> None:
    create(horae)
    words = {"_HORAE_COMPLETE": "bash_complete", "COMP_WORDS": "horae job show be", "COMP_CWORD": "3"}
    script = "from horae.cli.main import main; main(prog_name='horae')"
    environment = os.environ | words | {"HORAE_URL": server.address}
    done = subprocess.run([sys.executable, "-c", script], env=environment, capture_output=True, text=True, check=False)
    assert (done.stdout, done.stderr) == ("plain,beat\n", "")
