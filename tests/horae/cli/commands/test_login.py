"""Tests for `horae whoami` and stored sessions. tests/cluster/security/test_sign_on.py runs `horae login`."""

import json
from pathlib import Path

from click.testing import CliRunner

from horae.cli.main import main
from horae.cli.support.contexts import Context, Contexts, read_contexts, write_contexts
from httpapi.middleware.authorization import Access
from node.service.tokens import TokenRequest
from tests.support.horae.cli import Horae
from tests.support.httpapi.threaded import BlockingProxy, Server, serve_in_thread


def test_cluster_without_tokens(horae: Horae, server: Server) -> None:
    caller = json.loads(horae("whoami").stdout)
    assert (caller["server"], caller["caller_id"], caller["role"]) == (server.address, "anonymous", "admin")
    assert "does not require tokens" in horae("whoami", "-o", "table").stdout


def test_team_token_of_a_context(tmp_path: Path) -> None:
    request = TokenRequest(name="ci", role="viewer", team="red", expires_at="2031-01-01T00:00:00Z")
    with serve_in_thread(lambda backend: backend.app(access=Access(requires_tokens=True))) as server:
        created = BlockingProxy(server.backend.service.tokens, server.backend._loop).create(request)
        run = CliRunner(env={"XDG_CONFIG_HOME": str(tmp_path), "HORAE_URL": None}).invoke
        assert run(main, ["context", "set", "prod", "--server", server.address]).exit_code == 0
        assert run(main, ["--context", "prod", "whoami"]).exit_code == 1
        result = run(main, ["--context", "prod", "whoami"], env={"HORAE_TOKEN": created.text})
    assert json.loads(result.stdout) == {
        "server": server.address,
        "context": "prod",
        "caller_id": created.token.token_id,
        "name": "ci",
        "role": "viewer",
        "team": "red",
        "roles": {},
        "expires_at": "2031-01-01T00:00:00.000Z",
    }


def test_session_is_sent_only_to_the_servers_of_its_context(tmp_path: Path) -> None:
    path = tmp_path / "horae" / "contexts.toml"
    run = CliRunner(env={"XDG_CONFIG_HOME": str(tmp_path), "HORAE_URL": None}).invoke
    with serve_in_thread(lambda backend: backend.app(access=Access(requires_tokens=True))) as server:
        session = server.backend.sign_in({"red": "editor"})["Authorization"].removeprefix("Bearer ")
        write_contexts(
            path, Contexts(current="a", known={"a": Context(name="a", servers=(server.address,), session=session)})
        )
        other = server.address.replace("127.0.0.1", "localhost")
        assert "editor in red" in run(main, ["whoami", "--server", server.address, "-o", "table"]).stdout
        for servers in (other, f"{other},{server.address}"):
            assert "No token was sent" in run(main, ["whoami", "--server", servers]).output
    assert session not in run(main, ["context", "list"]).output
    assert run(main, ["logout"]).exit_code == 3
    assert read_contexts(path).named("a").session == session, "a failed logout can be retried"
    run(main, ["context", "set", "a", "--server", other])
    assert read_contexts(path).named("a").session is None
