"""Tests for `horae token`."""

import json
from pathlib import Path

import pytest

from node.base.access_keys import is_cluster_token
from node.base.clock import SystemClock
from statemachine.model.records import Token
from statemachine.protocol.commands import CreateToken, UseJoinToken
from tests.support.horae.cli import Horae
from tests.support.httpapi.backend import NOW_MS
from tests.support.httpapi.threaded import Server


@pytest.mark.slow
def test_token_is_created_listed_and_revoked(horae: Horae) -> None:
    created = json.loads(horae("token", "create", "ci", "--role", "editor", "--team", "red").stdout)
    assert created["token"].startswith(f"hor_{created['token_id']}_")
    shown = horae("token", "list", "--team", "red", "-o", "table").stdout
    assert shown.splitlines()[1].split() == [created["token_id"], "ci", "editor", "red", "never", "-"]
    assert created["token"] not in shown
    assert "revoked" in horae("token", "revoke", created["token_id"]).stderr
    assert json.loads(horae("token", "list", "--all").stdout)["items"] == []
    assert created["token_id"] in horae("token", "revoke", created["token_id"], exit_code=1).stderr


def test_token_table_shows_the_next_cursor(horae: Horae) -> None:
    for name in ("a", "b"):
        horae("token", "create", name, "--role", "viewer")
    assert "--cursor" in horae("token", "list", "--limit", "1", "-o", "table").stdout


def test_unknown_role_is_a_usage_error(horae: Horae) -> None:
    assert "viewer" in horae("token", "create", "ci", "--role", "root", exit_code=2).stderr


def test_bootstrap_derives_a_token_without_a_node(horae: Horae, tmp_path: Path) -> None:
    file = tmp_path / "secret"
    file.write_bytes(b"s" * 32 + b"\n")
    text = horae("token", "bootstrap", "--cluster-secret-file", str(file)).stdout.strip()
    assert is_cluster_token(b"s" * 32, text, SystemClock().wall_ms() / 1000)
    missing = horae("token", "bootstrap", "--cluster-secret-file", str(tmp_path / "none"), exit_code=2)
    assert "cluster secret file" in missing.stderr


def test_used_up_join_token_is_marked(horae: Horae, server: Server) -> None:
    token = Token(token_id="j", name="join-j", role="join", digest=bytes(32), expires_ms=NOW_MS + 1000, joins_max=1)
    server.backend.apply(CreateToken(now_ms=NOW_MS, token=token))
    assert "used up" not in horae("token", "list", "-o", "table").stdout
    server.backend.apply(UseJoinToken(now_ms=NOW_MS, token_id="j", node="n2", raft="b:1", machine="m" * 64))
    assert "used up" in horae("token", "list", "-o", "table").stdout
