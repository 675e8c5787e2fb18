"""Removing a person revokes every token that they created."""

import json
from collections.abc import Iterator

import pytest

from httpapi.middleware.authorization import Access
from node.base.access_keys import SECRET_BYTES, new_token, token_digest
from node.service.core import token_owners
from statemachine.model.records import Token
from statemachine.protocol.commands import CreateToken
from tests.support.horae.cli import Horae
from tests.support.httpapi.threaded import Server, serve_in_thread


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    monkeypatch.setattr(token_owners, "ENTRIES_PER_TURN", 2)
    with serve_in_thread(lambda backend: backend.app(access=Access(requires_tokens=True))) as server:
        monkeypatch.setenv("HORAE_TOKEN", server.backend.create_token("admin"))
        yield server


@pytest.fixture
def alice(server: Server) -> str:
    return str(server.backend.sign_in({"*": "admin"})["Authorization"].split()[1])


def create(horae: Horae, creator: str, name: str, role: str = "admin") -> str:
    created = horae("token", "create", name, "--role", role, env={"HORAE_TOKEN": creator})
    return str(json.loads(created.stdout)["token"])


def owners(horae: Horae, *options: str) -> list[str | None]:
    return [item["owner"] for item in json.loads(horae("token", "list", *options).stdout)["items"]]


@pytest.mark.slow
def test_removal_revokes_sessions_tokens_and_their_descendants(horae: Horae, alice: str) -> None:
    first = create(horae, alice, "first")
    rotated = create(horae, first, "rotated")
    horae("token", "revoke", first.split("_")[1])
    create(horae, rotated, "pool", "worker")
    assert owners(horae, "--owner", "alice") == ["sso:alice"] * 3
    horae("token", "revoke", "--owner", "alice")
    assert owners(horae) == [None]
    for token in (alice, rotated):
        assert "revoked" in horae("whoami", env={"HORAE_TOKEN": token}, exit_code=1).stderr


def test_a_token_whose_id_has_no_key_keeps_its_stored_owner(horae: Horae, server: Server, alice: str) -> None:
    owner_key = create(horae, alice, "first").split("_")[1].partition("-")[2]
    token_id = "0" * 26
    text = new_token(token_id, bytes(SECRET_BYTES), "c")
    token = Token(token_id=token_id, name="stored", role="admin", digest=token_digest(text), owner_key=owner_key)
    server.backend.apply(CreateToken(now_ms=0, token=token))
    assert create(horae, text, "child").split("_")[1].endswith(f"-{owner_key}")
    horae("token", "revoke", "--owner", "sso:alice")
    assert owners(horae) == [None]


def test_removal_that_would_be_incomplete_is_refused(horae: Horae, server: Server, alice: str) -> None:
    horae("token", "create", "red", "--role", "viewer", "--team", "red", env={"HORAE_TOKEN": alice})
    for token in (alice, create(horae, alice, "own"), server.backend.create_token("admin", "red")):
        horae("token", "revoke", "--owner", "alice", env={"HORAE_TOKEN": token}, exit_code=1)
    horae("token", "revoke", "--owner", "alcie", exit_code=1)
    horae("token", "revoke", "--owner", "", exit_code=2)
    assert owners(horae).count("sso:alice") == 3
