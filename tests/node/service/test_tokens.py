"""The token service."""

import asyncio
import logging
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from node.base.access_keys import new_token, token_digest
from node.interface.access import CALLER, Caller
from node.interface.errors import Conflict, Invalid, NotFound, Unauthorized
from node.service import tokens
from node.service.core.token_owners import BLOCKED_MINUTES, TokenOwners
from node.service.tokens import TokenRequest
from raftlog.base.interface import NOTES
from statemachine.model.records import ANONYMOUS
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import AnyReply, Command, RevokeToken
from tests.support.node.fixtures import CONFIG, WAIT_S, LiveNode, open_node
from tests.support.statemachine.driver import open_session


async def test_token_authenticates_with_its_role_and_team(idle: LiveNode) -> None:
    created = await idle.service.tokens.create(TokenRequest(name="ci", role="operator", team="red"))
    caller = await idle.service.tokens.authenticate(created.text)
    assert (caller.caller_id, caller.name, caller.role, caller.team) == (
        created.token.token_id,
        "ci",
        "operator",
        "red",
    )


async def test_only_the_token_digest_is_stored(idle: LiveNode) -> None:
    created = await idle.service.tokens.create(TokenRequest(name="ci", role="viewer"))
    page = await idle.service.tokens.list()
    assert page.items[0].digest == token_digest(created.text)
    assert created.text not in repr(created)


async def test_token_with_a_wrong_secret_is_rejected(idle: LiveNode) -> None:
    created = await idle.service.tokens.create(TokenRequest(name="ci", role="viewer"))
    for text in (
        created.text[:-1],
        created.text + "x",
        f"hor_{created.token.token_id}_x",
        "hor_nobody_x",
        "",
        "hor__",
        "ä" * 9,
    ):
        with pytest.raises(Unauthorized):
            await idle.service.tokens.authenticate(text)


async def test_token_of_another_cluster_is_refused_with_both_ids(idle: LiveNode) -> None:
    with pytest.raises(Unauthorized, match=f"0123456789abcdef.*{idle.service.cluster.cluster_id}"):
        await idle.service.tokens.authenticate(new_token("T", bytes(32), "0123456789abcdef"))


async def test_revoked_token_is_rejected(idle: LiveNode) -> None:
    created = await idle.service.tokens.create(TokenRequest(name="ci", role="viewer"))
    await idle.service.tokens.revoke(created.token.token_id)
    with pytest.raises(Unauthorized, match="revoked"):
        await idle.service.tokens.authenticate(created.text)
    with pytest.raises(NotFound):
        await idle.service.tokens.revoke(created.token.token_id)


async def test_expired_token_is_rejected(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    created = await idle.service.tokens.create(
        TokenRequest(name="ci", role="viewer", expires_at="2100-01-01T00:00:00Z")
    )
    assert (await idle.service.tokens.authenticate(created.text)).name == "ci"
    monkeypatch.setattr(idle.service.tokens._clock, "wall_ms", lambda: created.token.expires_ms)
    with pytest.raises(Unauthorized, match="expired"):
        await idle.service.tokens.authenticate(created.text)


async def test_all_token_request_errors_are_reported(idle: LiveNode) -> None:
    with pytest.raises(Invalid) as rejected:
        await idle.service.tokens.create(
            TokenRequest(name="", role="viewer", team="a b", expires_at="2001-01-01T00:00Z")
        )
    assert [error.path for error in rejected.value.errors] == ["name", "team", "expires_at"]
    with pytest.raises(Invalid) as rejected:
        await idle.service.tokens.create(TokenRequest(name="a", role="viewer", expires_at="tomorrow"))
    assert [error.path for error in rejected.value.errors] == ["expires_at"]
    with pytest.raises(Invalid) as rejected:
        await idle.service.tokens.create(TokenRequest(name="a", role="viewer", expires_at="9999-01-01T00:00:00Z"))
    assert [error.path for error in rejected.value.errors] == ["expires_at"]


async def test_token_limit_and_duplicate_name_are_conflicts(idle: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.access.tokens.TOKENS_MAX", 1)
    monkeypatch.setattr(tokens, "TOKENS_MAX", 1)
    await idle.service.tokens.create(TokenRequest(name="a", role="viewer"))
    with pytest.raises(Conflict, match="1 tokens"):
        await idle.service.tokens.create(TokenRequest(name="b", role="viewer"))
    with pytest.raises(Conflict, match="name"):
        await idle.service.tokens.create(TokenRequest(name="a", role="viewer"))


async def test_an_anonymous_request_is_rejected_once_its_node_catches_up(idle: LiveNode) -> None:
    assert not await idle.service.tokens.are_required()
    admitted = CALLER.set(Caller(caller_id=ANONYMOUS, name=ANONYMOUS, role="admin"))
    session = open_session("n2", 1, now_ms=idle.clock.wall_ms(), slots=0, ahead=0)
    idle.log.apply([encode_command(msgspec.structs.replace(session, requires_tokens=True))])
    with pytest.raises(Unauthorized):
        await idle.service.jobs.list()
    with pytest.raises(Unauthorized):
        await idle.service.tokens.create(TokenRequest(name="late", role="admin"))
    CALLER.reset(admitted)


@pytest.fixture
async def live(tmp_path: Path) -> AsyncIterator[LiveNode]:
    """A running node that renews its session often."""
    async with open_node(tmp_path, replace(CONFIG, cluster=replace(CONFIG.cluster, renew_every_s=0.05))) as node:
        task = asyncio.create_task(node.node.runtime.run())
        yield node
        node.node.runtime.stop()
        await task


async def test_a_node_logs_once_that_tokens_are_required(live: LiveNode, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    renewals = asyncio.Queue[None]()
    live.log.subscribe(NOTES, lambda *_: renewals.put_nowait(None))
    await asyncio.wait_for(renewals.get(), WAIT_S)
    assert "requires tokens" not in caplog.text
    session = open_session("n2", 1, now_ms=live.clock.wall_ms(), slots=0, ahead=0)
    live.log.apply([encode_command(msgspec.structs.replace(session, requires_tokens=True))])
    for _ in range(renewals.qsize() + 3):
        await asyncio.wait_for(renewals.get(), WAIT_S)
    assert caplog.text.count("the cluster requires tokens") == 1


async def sign_in(node: LiveNode, name: str, subject: str = "a") -> Caller:
    person = Caller.with_roles({"*": "admin"}, caller_id=f"sso:{subject * 24}", name=f"sso:{name}")
    return await node.service.tokens.authenticate((await node.service.tokens.create_login(person)).text)


async def test_owner_is_the_subject_whatever_its_name_or_credential(idle: LiveNode) -> None:
    await sign_in(idle, "bob", "b")
    CALLER.set(await sign_in(idle, "former"))
    await idle.service.tokens.create(TokenRequest(name="by-session", role="admin"))
    await sign_in(idle, "alice")
    CALLER.set(Caller.with_roles({"*": "admin"}, caller_id=f"jwt:{'a' * 24}", name="jwt:1234"))
    await idle.service.tokens.create(TokenRequest(name="by-jwt", role="admin"))
    owned = (await idle.service.tokens.list(owner="alice")).items
    assert {token.name for token in owned} == {"by-session", "by-jwt", "sso:former", "sso:alice"}
    without_audit_log = TokenOwners(idle.service.tokens._reads)
    assert {without_audit_log.name_of(token) for token in owned} == {"a" * 13}


@pytest.mark.parametrize("name", ["alice", "sso:Alice", "hidden", "a" * 13])
async def test_new_name_does_not_hide_an_owner(idle: LiveNode, name: str) -> None:
    await sign_in(idle, "ALICE")
    await sign_in(idle, "hidden")
    CALLER.set(await sign_in(idle, "a" * 13, "b"))
    assert {token.name for token in await idle.service.tokens.revoke_owner(name)} == {"sso:ALICE", "sso:hidden"}


async def test_owners_with_one_name_are_removed_by_key(idle: LiveNode) -> None:
    CALLER.set(Caller.with_roles({"*": "admin"}, caller_id=f"jwt:{'a' * 24}", name="jwt:bob"))
    await idle.service.tokens.create(TokenRequest(name="impostor", role="admin"))
    CALLER.set(await sign_in(idle, "bob", "b"))
    with pytest.raises(Conflict, match=r"a{13} .*b{13}"):
        await idle.service.tokens.revoke_owner("bob")
    await idle.service.tokens.revoke_owner("a" * 13)
    assert [token.name for token in (await idle.service.tokens.list()).items] == ["sso:bob"]


@pytest.mark.parametrize("is_in_flight", [False, True])
async def test_owner_cannot_outrun_the_removal(
    idle: LiveNode, monkeypatch: pytest.MonkeyPatch, is_in_flight: bool
) -> None:
    """Alice's request commits after her tokens were listed, and before the first is revoked."""
    service, alice = idle.service.tokens, await sign_in(idle, "alice")
    propose, listed = service._proposer.propose, asyncio.Event()

    async def create() -> None:
        CALLER.set(alice)
        if not is_in_flight:
            await listed.wait()
        with pytest.raises(Conflict, match="revoked all"):
            await service.create(TokenRequest(name="late", role="admin"))

    async def in_order(command: Command) -> AnyReply:
        if CALLER.get() is alice:
            await listed.wait()
        elif isinstance(command, RevokeToken):
            listed.set()
            await creating
        return await propose(command)

    CALLER.set(await sign_in(idle, "bob", "b"))
    monkeypatch.setattr(service._proposer, "propose", in_order)
    creating = asyncio.create_task(create())
    await asyncio.sleep(0)
    await service.revoke_owner("alice")
    assert [token.name for token in (await service.list()).items] == ["sso:bob"]
    assert not (await service.owners()).is_blocked("a" * 13, service._clock.wall_ms() + BLOCKED_MINUTES * 60_000)
