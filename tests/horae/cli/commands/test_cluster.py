"""Tests for the `horae cluster` commands."""

from __future__ import annotations

import json

from tests.support.horae.cli import Horae
from tests.support.httpapi.threaded import Server


def test_status_shows_the_leader_and_nodes(horae: Horae) -> None:
    assert json.loads(horae("cluster", "status").stdout)["leader"] == "n1"
    text = horae("cluster", "status", "--local", "-o", "table").stdout
    assert text.splitlines()[-1].split()[:3] == ["n1", "leader", "yes"]


def test_transfer_moves_leadership(horae: Horae, server: Server) -> None:
    server.backend.add_peer("n2")
    assert horae("cluster", "transfer", "n2", "-o", "table").stdout == "node n2 is the leader\n"
    assert server.backend.log.leader == "n2"
    server.backend.log.leader = "n1"
    rejected = horae("cluster", "transfer", "n9", exit_code=1)
    assert "\n  to: " in rejected.stderr
