"""Secrets as the real service sets them."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from node.base.encryption import DecryptionError, SecretCipher
from node.interface import Conflict, Invalid, OutcomeUnknown, PreconditionFailed, SecretRequest, Unavailable
from node.service.backup import restore
from node.state_view import ReaderSource
from node.worker.target_secrets import SecretMissing, TargetSecrets
from raftlog.base import errors as log_errors
from raftlog.process import database_path
from statemachine.model.records import Secret
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import PutSecret
from statemachine.reader import StateReader
from tests.support.node.fixtures import CONFIG, LiveNode, made_node

CLUSTER_SECRET = b"s" * 32
VALUE = "hunter2-and-more"


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[LiveNode]:
    async with made_node(tmp_path, replace(CONFIG, cluster_secret=CLUSTER_SECRET)) as made:
        yield made


def opened(node: LiveNode, team: str = "default") -> str:
    with node.read_view() as snapshot:
        secret = snapshot.secret(team, "key")
    assert secret is not None
    return SecretCipher(CLUSTER_SECRET).decrypt(secret)


async def test_what_is_set_opens_and_what_is_proposed_holds_nothing_of_it(node: LiveNode) -> None:
    for value in (VALUE, f"{VALUE}!"):
        await node.service.put_secret("key", SecretRequest(value=value))
        assert opened(node) == value
    assert b"hunter2" not in b"".join(node.log.commands)
    assert "hunter2" not in repr(SecretRequest(value=VALUE, team="red"))


async def test_it_is_sealed_anew_if_somebody_was_faster(node: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """Sealed for the version that it comes to, it would not open as another one."""
    await node.service.put_secret("key", SecretRequest(value="first"))
    seen = [0, 0, 1]

    async def version_of(team: str, name: str) -> int:
        return seen.pop(0)

    monkeypatch.setattr(node.service._secrets, "_version_of", version_of)
    view = await node.service.put_secret("key", SecretRequest(value="second"))
    assert (view.version, opened(node), seen) == (2, "second", [])


async def test_it_gives_up_when_others_are_always_faster(node: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    await node.service.put_secret("key", SecretRequest(value="first"))

    async def version_of(team: str, name: str) -> int:
        return 7

    monkeypatch.setattr(node.service._secrets, "_version_of", version_of)
    with pytest.raises(Unavailable, match="Nothing was done"):
        await node.service.put_secret("key", SecretRequest(value="second"))
    assert opened(node) == "first"


async def test_an_expected_version_is_not_guessed_again(node: LiveNode) -> None:
    await node.service.put_secret("key", SecretRequest(value="first"), expected_version=0)
    for expected in (0, 2):
        with pytest.raises(PreconditionFailed):
            await node.service.put_secret("key", SecretRequest(value="second"), expected_version=expected)
    assert opened(node) == "first"


async def test_limits_are_named(node: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.access.secrets.SECRETS_TEAM_MAX", 1)
    await node.service.put_secret("a", SecretRequest(value=VALUE))
    with pytest.raises(Conflict, match="limit of 1 secrets"):
        await node.service.put_secret("b", SecretRequest(value=VALUE))


async def test_all_that_is_wrong_is_named_and_nothing_of_the_value(node: LiveNode) -> None:
    with pytest.raises(Invalid) as refused:
        await node.service.put_secret("Key", SecretRequest(value="x", team="a b"))
    assert [error.path for error in refused.value.errors] == ["name", "team", "value"]
    with pytest.raises(Invalid) as refused:
        await node.service.put_secret("key", SecretRequest(value=VALUE * 1025))
    [error] = refused.value.errors
    assert "16384" in error.message and "hunter2" not in repr(refused.value)


async def test_a_node_without_a_clusters_secret_says_so(idle: LiveNode) -> None:
    with pytest.raises(Unavailable, match="no cluster secret"):
        await idle.service.put_secret("key", SecretRequest(value=VALUE))
    assert idle.log.commands == []


async def test_whether_it_was_set_is_not_guessed(node: LiveNode) -> None:
    node.log.lose_answers = log_errors.OutcomeUnknown()
    with pytest.raises(OutcomeUnknown):
        await node.service.put_secret("key", SecretRequest(value=VALUE))
    assert opened(node) == VALUE


async def test_a_sealed_value_that_was_moved_is_not_taken_for_another(node: LiveNode) -> None:
    await node.service.put_secret("key", SecretRequest(value=VALUE, team="red"))
    with node.read_view() as snapshot:
        stolen = snapshot.secret("red", "key")
    assert stolen is not None
    moved = Secret(team="default", name="key", sealed=stolen.sealed)
    node.log.apply([encode_command(PutSecret(now_ms=1, secret=moved, expected_version=0))])
    with pytest.raises(DecryptionError):
        opened(node)


async def test_a_backup_has_it_sealed_and_a_cluster_with_another_secret_says_so(node: LiveNode, tmp_path: Path) -> None:
    for name in ("other", "key"):
        await node.service.put_secret(name, SecretRequest(value=VALUE))
    file = tmp_path / "backup"
    file.write_bytes(b"".join([part async for part in node.service.backup()]))
    assert b"key" in file.read_bytes() and b"hunter2" not in file.read_bytes()
    restore(file, tmp_path / "n1")
    reader = StateReader(str(database_path(tmp_path / "n1")))
    target = {"type": "http", "url": "https://a.example/${secret:key}"}
    source = ReaderSource(reader)
    same = TargetSecrets(source, SecretCipher(CLUSTER_SECRET)).resolve("default", target)
    assert same.target["url"] == f"https://a.example/{VALUE}"
    with pytest.raises(SecretMissing, match=r"key of team default .* another cluster secret"):
        TargetSecrets(source, SecretCipher(b"t" * 32)).resolve("default", target)
    reader.close()
