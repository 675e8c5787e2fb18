"""Tests for shell completion."""

from __future__ import annotations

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
from node.interface import Unavailable
from tests.support.horae.cli import Horae, create
from tests.support.httpapi.threaded import Server

Offered = Callable[..., list[str]]


@pytest.fixture
def offered(server: Server, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Offered:
    monkeypatch.setenv("HORAE_URL", server.address)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))

    def offered(*words: str) -> list[str]:
        shell = ShellComplete(main, {}, "horae", "_HORAE_COMPLETE")
        return [item.value for item in shell.get_completions(list(words[:-1]), words[-1])]

    return offered


def test_commands_and_options_are_completed(offered: Offered) -> None:
    assert offered("clus") == ["cluster"]
    assert "apply" in offered("job", "a")
    assert "--watch" in offered("job", "list", "--w")
    assert offered("job", "list", "--state", "p") == ["paused"]


def test_job_names_are_completed(offered: Offered, horae: Horae) -> None:
    for name in ("beat", "bell", "two words", "other"):
        horae("job", "create", "--name", name, "--schedule", "@every 5s", "--noop")
    for command in (("show",), ("run",), ("pause",), ("resume",), ("delete",), ("backfill",)):
        assert offered("job", *command, "be") == ["beat", "bell"]
    assert offered("run", "list", "o") == ["other"]
    assert offered("run", "redrive", "--job", "o") == ["other"]
    assert offered("backfill", "list", "") == ["beat", "bell", "other"]
    assert offered("job", "show", "--team", "none", "be") == []
    assert offered("team", "show", "") == ["default"]
    assert offered("job", "list", "--team", "d") == ["default"]


def test_secret_names_are_completed(offered: Offered, horae: Horae) -> None:
    for name, team in (("key", "default"), ("keys", "red"), ("other", "default")):
        horae("secret", "set", name, "--team", team, input="hunter2")
    assert offered("secret", "set", "ke") == offered("secret", "delete", "ke") == ["key", "keys"]
    assert offered("secret", "set", "--team", "red", "ke") == ["keys"]


def test_run_ids_are_completed(offered: Offered, horae: Horae, server: Server) -> None:
    job_id = create(horae)["job_id"]
    run, dead = (server.backend.fire(job_id) for _ in range(2))
    server.backend.exhaust(dead)
    for command in ("show", "cancel", "logs", "heartbeat"):
        assert sorted(offered("run", command, "")) == sorted([run, dead])
    assert offered("run", "redrive", "") == [dead]
    assert offered("run", "show", "zz") == []


def test_nodes_calendars_and_contexts_are_completed(offered: Offered, horae: Horae, tmp_path: Path) -> None:
    horae("calendar", "set", "holidays", "--day", "2026-12-25")
    assert offered("cluster", "transfer", "") == ["n1"]
    assert offered("calendar", "show", "h") == ["holidays"]
    horae("context", "set", "prod", "--server", "a:1")
    assert offered("context", "use", "p") == ["prod"]
    (tmp_path / "horae" / "contexts.toml").write_text("broken [")
    assert offered("context", "use", "p") == []


def test_unavailable_cluster_gives_no_candidates(
    offered: Offered, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.backend.fail_with(Unavailable())
    assert offered("job", "show", "") == []
    monkeypatch.setenv("HORAE_URL", "http://127.0.0.1:1")
    assert offered("job", "show", "") == []
    monkeypatch.setenv("HORAE_URL", "ftp://a")
    assert offered("job", "show", "") == []


def test_completion_times_out_on_an_unresponsive_cluster(offered: Offered, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(completers, "COMPLETION_TIMEOUT_S", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        monkeypatch.setenv("HORAE_URL", f"http://127.0.0.1:{silent.getsockname()[1]}")
        assert offered("job", "show", "") == []
    assert completers.COMPLETION_TIMEOUT_S < 1


def test_command_implements_the_bash_completion_protocol(horae: Horae, server: Server) -> None:
    create(horae)
    words = {"_HORAE_COMPLETE": "bash_complete", "COMP_WORDS": "horae job show be", "COMP_CWORD": "3"}
    script = "from horae.cli.main import main; main(prog_name='horae')"
    environment = os.environ | words | {"HORAE_URL": server.address}
    done = subprocess.run([sys.executable, "-c", script], env=environment, capture_output=True, text=True, check=False)
    assert (done.stdout, done.stderr) == ("plain,beat\n", "")
