"""`horae token` against a node that answers."""

from __future__ import annotations

import json
from pathlib import Path

from node.base.access_keys import is_cluster_token
from node.base.clock import SystemClock
from tests.support.horae.cli import Horae


def test_a_token_is_shown_when_it_is_made_listed_and_revoked(horae: Horae) -> None:
    made = json.loads(horae("token", "create", "ci", "--role", "editor", "--team", "red").stdout)
    assert made["token"].startswith(f"hor_{made['token_id']}_")
    shown = horae("token", "list", "--team", "red", "-o", "table").stdout
    assert shown.splitlines()[1].split() == [made["token_id"], "ci", "editor", "red", "never"]
    assert made["token"] not in shown
    assert "is revoked" in horae("token", "revoke", made["token_id"]).stderr
    assert json.loads(horae("token", "list", "--all").stdout)["items"] == []
    assert "There is no token" in horae("token", "revoke", made["token_id"], exit_code=1).stderr


def test_a_long_list_says_where_it_goes_on(horae: Horae) -> None:
    for name in ("a", "b"):
        horae("token", "create", name, "--role", "viewer")
    assert "more: --cursor" in horae("token", "list", "--limit", "1", "-o", "table").stdout


def test_a_role_that_is_none_is_wrong_usage(horae: Horae) -> None:
    assert "viewer" in horae("token", "create", "ci", "--role", "root", exit_code=2).stderr


def test_whoever_reads_the_clusters_secret_gets_in_without_a_node(horae: Horae, tmp_path: Path) -> None:
    file = tmp_path / "secret"
    file.write_bytes(b"s" * 32 + b"\n")
    text = horae("token", "bootstrap", "--cluster-secret-file", str(file)).stdout.strip()
    assert is_cluster_token(b"s" * 32, text, SystemClock().wall_ms() / 1000)
    missing = horae("token", "bootstrap", "--cluster-secret-file", str(tmp_path / "none"), exit_code=2)
    assert "cluster secret file" in missing.stderr
