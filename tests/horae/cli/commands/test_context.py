"""Tests for `horae context` and server selection."""

import json
import socket
import tomllib
from collections.abc import Callable
from pathlib import Path

import click
import httpx
import pytest
from click.testing import CliRunner, Result

from horae.cli.main import main
from horae.cli.support.connection import choose_server, current_token
from horae.cli.support.contexts import Context, Contexts, contexts_path, read_contexts, write_contexts
from horae_sdk import AsyncPool
from node.interface.errors import HoraeError
from tests.support.httpapi.threaded import Server
from tests.support.saved_text import Save, each_saved_form

Run = Callable[..., Result]


@pytest.fixture
def run(tmp_path: Path) -> Run:
    def run(*arguments: str, exit_code: int = 0, **environment: str) -> Result:
        settings = {"XDG_CONFIG_HOME": str(tmp_path), "HORAE_URL": "", "HORAE_CONTEXT": "", "HORAE_TOKEN": ""}
        result = CliRunner(env=settings | environment).invoke(main, list(arguments))
        assert result.exit_code == exit_code, (result.output, result.exception)
        return result

    return run


@pytest.fixture
def unreachable() -> str:
    with socket.create_server(("127.0.0.1", 0)) as closed:
        return f"http://127.0.0.1:{closed.getsockname()[1]}"


def test_password_of_an_address_is_not_shown(run: Run) -> None:
    output = run("context", "set", "prod", "--server", "http://me:hunter2@a:1").output + run("context", "list").output
    assert output.count("a:1") == 2 and "hunter2" not in output


def test_contexts_are_set_used_listed_and_removed(run: Run, tmp_path: Path) -> None:
    run("context", "set", "prod", "--server", "http://a:1,b:2", "--server", "http://c:3")
    run("context", "set", "test", "--server", "http://t:1", "--token-file", "/secret", "--ca-file", "/ca.pem")
    assert (tmp_path / "horae" / "contexts.toml").stat().st_mode & 0o777 == 0o600
    items = json.loads(run("context", "list").stdout)["items"]
    assert [(item["name"], item["current"], item["servers"]) for item in items] == [
        ("prod", True, ["http://a:1", "http://b:2", "http://c:3"]),
        ("test", False, ["http://t:1"]),
    ]
    run("context", "use", "test")
    run("context", "set", "test", "--token-file", "")
    run("context", "set", "test", "--ca-file", "")
    header, _, test = run("context", "list", "-o", "table").stdout.splitlines()
    assert header.split() == ["CURRENT", "NAME", "SERVERS", "TOKEN", "FILE"]
    assert test.split() == ["*", "test", "http://t:1", "-"]
    assert "no current context" in run("context", "remove", "test").stderr
    run("context", "set", "x", "--server", "a:1")
    run("context", "use", "prod")
    assert run("context", "remove", "x").stderr == "removed context x\n"


@pytest.mark.slow
def test_server_precedence_is_flags_then_environment_then_context(run: Run, server: Server, unreachable: str) -> None:
    here = server.address
    run("context", "set", "good", "--server", here)
    run("context", "set", "bad", "--server", unreachable)
    run("cluster", "status")
    run("--context", "bad", "cluster", "status", exit_code=3)
    run("cluster", "status", HORAE_CONTEXT="bad", exit_code=3)
    run("cluster", "status", HORAE_CONTEXT="bad", HORAE_URL=here)
    run("--context", "bad", "cluster", "status", HORAE_URL=here, exit_code=3)
    run("--context", "good", "cluster", "status", HORAE_URL=unreachable)
    run("--context", "good", "cluster", "status", HORAE_CONTEXT="bad")
    run("--context", "good", "cluster", "status", "--server", unreachable, exit_code=3)
    run("--context", "bad", "cluster", "status", "--server", here, HORAE_URL=unreachable)
    run("context", "use", "bad")
    failure = run("cluster", "status", exit_code=3).stderr
    assert "from context bad in " in failure
    assert "by HORAE_CONTEXT" in run("cluster", "status", HORAE_CONTEXT="bad", exit_code=3).stderr
    assert "from HORAE_URL" in run("cluster", "status", HORAE_URL=unreachable, exit_code=3).stderr


@pytest.mark.slow
def test_next_server_is_tried_if_one_is_unreachable(run: Run, server: Server, unreachable: str) -> None:
    run("context", "set", "prod", "--server", unreachable, "--server", server.address)
    assert json.loads(run("cluster", "status").stdout)["node"] == "n1"


def test_default_server_is_used_without_a_context(run: Run, unreachable: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("horae.cli.support.connection.DEFAULT_SERVER", unreachable)
    failure = run("cluster", "status", exit_code=3).stderr
    assert unreachable.removeprefix("http://") in failure and "`horae context`" in failure


def test_contexts_file_defaults_to_the_xdg_location(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    monkeypatch.setenv("HOME", "/home/me")
    assert contexts_path() == Path("/home/me/.config/horae/contexts.toml")


def test_unknown_or_invalid_context_is_a_usage_error(run: Run) -> None:
    run("context", "set", "prod", "--server", "a:1")
    assert "did you mean 'prod'" in run("--context", "prd", "job", "list", exit_code=2).stderr
    assert "context list" in run("context", "use", "zzz", exit_code=2).stderr
    assert "Unknown context 'zzz'" in run("context", "remove", "zzz", exit_code=2).stderr
    assert "--server" in run("context", "set", "new", exit_code=2).stderr
    assert "'a b'" in run("context", "set", "a b", "--server", "a:1", exit_code=2).stderr
    assert "ftp://a" in run("context", "set", "new", "--server", "ftp://a", exit_code=2).stderr


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("current = [", "invalid TOML"),
        ("curent = 'a'", "key curent; did you mean 'current'?"),
        ("zzz = 'a'", "key zzz; valid keys are current, contexts"),
        ("current = 'a'", "'a' is not defined"),
        ("contexts = 1", "must be tables"),
        ("[contexts]\na = 1", "must be tables"),
        ("[contexts.a]\nserver = ['x']", "contexts.a.server; did you mean 'servers'?"),
        ("[contexts.a]\nservers = 'x'", "contexts.a.servers must be a list"),
        ("[contexts.a]\nservers = []", "contexts.a.servers must be a list"),
        ("[contexts.a]\nservers = ['x']\ntoken_file = 1", "token_file must be a path"),
        ("[contexts.a]\nservers = ['x']\nca_file = 1", "ca_file must be a path"),
        ("\xff", "cannot read"),
    ],
)
def test_invalid_contexts_file_is_a_usage_error(run: Run, tmp_path: Path, text: str, expected: str) -> None:
    (tmp_path / "horae").mkdir()
    (tmp_path / "horae" / "contexts.toml").write_bytes(text.encode("latin-1"))
    assert expected in run("job", "list", exit_code=2).stderr


def test_contexts_file_round_trips(tmp_path: Path) -> None:
    path = tmp_path / "new" / "contexts.toml"
    odd = 'x"\\\n\x7fé'
    context = Context(name="a.b", servers=("http://a", odd), token_file=odd, ca_file=odd)
    contexts = Contexts(current="a.b", known={"a.b": context})
    write_contexts(path, contexts)
    assert read_contexts(path) == contexts
    assert tomllib.loads(path.read_text())["current"] == "a.b"
    assert list(path.parent.iterdir()) == [path]


def test_inaccessible_contexts_file_is_a_usage_error(run: Run, tmp_path: Path) -> None:
    (tmp_path / "horae").write_text("a file where the folder would be")
    assert "contexts.toml: cannot" in run("context", "set", "a", "--server", "b:1", exit_code=2).stderr


class Unauthorized(HoraeError):
    """The token is unknown."""

    status = 401


class Forbidden(HoraeError):
    """The token lacks permission."""

    status = 403


@pytest.mark.slow
def test_context_token_is_sent_only_to_its_servers(
    run: Run, server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen: list[str | None] = []
    send = AsyncPool.handle_async_request

    async def noted(self: AsyncPool, request: httpx.Request) -> httpx.Response:
        if request.url.path == "/v1/cluster":
            seen.append(request.headers.get("Authorization"))
        return await send(self, request)

    monkeypatch.setattr(AsyncPool, "handle_async_request", noted)
    (tmp_path / "token").write_text("abc\n")
    run("context", "set", "prod", "--server", server.address, "--token-file", str(tmp_path / "token"))
    run("cluster", "status")
    run("cluster", "status", "--server", server.address)
    run("cluster", "status", HORAE_URL=server.address)
    run("cluster", "status", HORAE_TOKEN="xyz")
    run("cluster", "status", "--server", server.address.replace("127.0.0.1", "localhost"))
    assert seen == ["Bearer abc", "Bearer abc", "Bearer abc", "Bearer xyz", None]
    (tmp_path / "token").unlink()
    assert "token file of context prod" in run("cluster", "status", exit_code=2).stderr


@pytest.mark.slow
def test_rejected_token_error_names_its_source(run: Run, server: Server) -> None:
    server.backend.fail_with(Unauthorized())
    url = server.address
    assert "Set HORAE_TOKEN" in run("job", "list", HORAE_URL=url, exit_code=1).stderr
    expired = run("job", "list", HORAE_URL=url, HORAE_TOKEN="t", exit_code=1).stderr
    assert "from HORAE_TOKEN was rejected" in expired
    server.backend.fail_with(Forbidden())
    assert "HORAE_TOKEN does not permit" in run("job", "list", HORAE_URL=url, HORAE_TOKEN="t", exit_code=1).stderr


def test_unusable_ca_file_is_a_usage_error(run: Run, tmp_path: Path) -> None:
    run("context", "set", "prod", "--server", "https://127.0.0.1:1", "--ca-file", str(tmp_path / "none.pem"))
    stderr = run("cluster", "status", exit_code=2).stderr
    assert f"{tmp_path / 'none.pem'}: No such file" in stderr
    (tmp_path / "none.pem").write_text("text")
    assert "no PEM certificates" in run("cluster", "status", exit_code=2).stderr


@pytest.mark.parametrize("text", ["𠮷田/token", 'a"b\\c', "tab\tescape\x1b\x7f"])
def test_any_name_and_path_can_be_read_back(tmp_path: Path, text: str) -> None:
    contexts = Contexts(current=text, known={text: Context(name=text, servers=("http://a:1",), token_file=text)})
    write_contexts(tmp_path / "contexts.toml", contexts)
    assert read_contexts(tmp_path / "contexts.toml") == contexts


def test_path_that_is_not_text_leaves_the_contexts_usable(run: Run) -> None:
    run("context", "set", "prod", "--server", "http://a:1", "--token-file", "/𠮷田/token")
    assert "UTF-8" in run("context", "set", "prod", "--token-file", "/\udcff", exit_code=2).stderr
    assert "/𠮷田/token" in run("context", "list").stdout


@pytest.mark.slow
@each_saved_form
def test_saved_form_of_a_token_file_is_not_sent(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, save: Save
) -> None:
    (tmp_path / "token").write_bytes(save("hor_abc\n"))
    run("context", "set", "prod", "--server", "http://a:1", "--token-file", str(tmp_path / "token"))
    run("context", "use", "prod")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    contexts_path().write_bytes(save(contexts_path().read_text()))
    with click.Context(main) as command:
        choose_server(command, click.Option(["--server"]), None)
        assert current_token()[0] == "hor_abc"
