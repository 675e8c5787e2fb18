"""The secret service."""

from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from pathlib import Path

import pytest
from msgspec import structs

from node.base.encryption import DecryptionError, SecretCipher
from node.base.keyring import Keyring, KeyStore
from node.interface.errors import Conflict, Invalid, OutcomeUnknown, PreconditionFailed, Unavailable
from node.runner.target_secrets import SecretMissing, TargetSecrets
from node.service.backups.format import restore
from node.service.secrets import SecretRequest
from raftlog.base import errors as log_errors
from raftlog.process import database_path
from statemachine.model.records import Secret
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import PutSecret
from statemachine.reader import StateReader
from tests.support.node.fixtures import CONFIG, LiveNode, open_node

CLUSTER_SECRET = b"s" * 32
VALUE = "hunter2-and-more"


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[LiveNode]:
    async with open_node(tmp_path, replace(CONFIG, keys=KeyStore(Keyring.of_secret(CLUSTER_SECRET)))) as created:
        yield created


def opened(node: LiveNode, team: str = "default") -> str:
    with node.read_view() as state:
        secret = state.secret(team, "key")
    assert secret is not None
    return SecretCipher(KeyStore(Keyring.of_secret(CLUSTER_SECRET))).decrypt(secret)


async def test_value_is_encrypted_before_it_is_proposed(node: LiveNode) -> None:
    for value in (VALUE, f"{VALUE}!"):
        await node.service.secrets.put("key", SecretRequest(value=value))
        assert opened(node) == value
    assert b"hunter2" not in b"".join(node.log.commands)
    assert "hunter2" not in repr(SecretRequest(value=VALUE, team="red"))


async def test_saving_the_same_value_changes_nothing(node: LiveNode) -> None:
    values = (VALUE, VALUE, "other", VALUE)
    saved = [await node.service.secrets.put("key", SecretRequest(value=value)) for value in values]
    assert [secret.version for secret in saved] == [1, 1, 2, 3]


def put_at_versions(node: LiveNode, monkeypatch: pytest.MonkeyPatch, version: Callable[[], int]) -> None:
    """Make each try of a put expect `version()`, as if the secret had changed since the try read it."""
    build = node.service.secrets._put_command

    def outdated(secret, _, value):
        seen = version()
        return build(structs.replace(secret, version=seen + 1), seen, value)

    monkeypatch.setattr(node.service.secrets, "_put_command", outdated)


async def test_value_is_encrypted_again_after_a_version_conflict(
    node: LiveNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The ciphertext is bound to its version, so it cannot be reused for another."""
    await node.service.secrets.put("key", SecretRequest(value="first"))
    seen = [0, 0, 1]
    put_at_versions(node, monkeypatch, lambda: seen.pop(0))
    view = await node.service.secrets.put("key", SecretRequest(value="second"))
    assert (view.version, opened(node), seen) == (2, "second", [])


async def test_put_gives_up_after_repeated_conflicts(node: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    await node.service.secrets.put("key", SecretRequest(value="first"))
    put_at_versions(node, monkeypatch, lambda: 7)
    with pytest.raises(Unavailable):
        await node.service.secrets.put("key", SecretRequest(value="second"))
    assert opened(node) == "first"


async def test_expected_version_is_not_retried(node: LiveNode) -> None:
    await node.service.secrets.put("key", SecretRequest(value="first"), expected_version=0)
    for expected in (0, 2):
        with pytest.raises(PreconditionFailed):
            await node.service.secrets.put("key", SecretRequest(value="second"), expected_version=expected)
    assert opened(node) == "first"


async def test_secret_limit_is_reported(node: LiveNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.access.secrets.SECRETS_TEAM_MAX", 1)
    await node.service.secrets.put("a", SecretRequest(value=VALUE))
    with pytest.raises(Conflict, match="limit of 1 secrets"):
        await node.service.secrets.put("b", SecretRequest(value=VALUE))


async def test_validation_reports_all_errors_without_the_value(node: LiveNode) -> None:
    with pytest.raises(Invalid) as rejected:
        await node.service.secrets.put("Key", SecretRequest(value="x", team="a b"))
    assert [error.path for error in rejected.value.errors] == ["name", "team", "value"]
    with pytest.raises(Invalid) as rejected:
        await node.service.secrets.put("key", SecretRequest(value=VALUE * 1025))
    [error] = rejected.value.errors
    assert "16384" in error.message and "hunter2" not in repr(rejected.value)


async def test_put_without_a_cluster_secret_is_unavailable(idle: LiveNode) -> None:
    with pytest.raises(Unavailable, match="no cluster secret"):
        await idle.service.secrets.put("key", SecretRequest(value=VALUE))
    assert idle.log.commands == []


async def test_lost_response_is_an_unknown_outcome(node: LiveNode) -> None:
    node.log.error_after_apply = log_errors.OutcomeUnknown()
    with pytest.raises(OutcomeUnknown):
        await node.service.secrets.put("key", SecretRequest(value=VALUE))
    assert opened(node) == VALUE


async def test_ciphertext_copied_to_another_team_does_not_decrypt(node: LiveNode) -> None:
    await node.service.secrets.put("key", SecretRequest(value=VALUE, team="red"))
    with node.read_view() as state:
        stolen = state.secret("red", "key")
    assert stolen is not None
    moved = Secret(team="default", name="key", sealed=stolen.sealed, key=stolen.key)
    node.log.apply([encode_command(PutSecret(now_ms=1, secret=moved, expected_version=0))])
    with pytest.raises(DecryptionError):
        opened(node)


async def test_restored_secret_needs_the_same_cluster_secret(node: LiveNode, tmp_path: Path) -> None:
    for name in ("other", "key"):
        await node.service.secrets.put(name, SecretRequest(value=VALUE))
    file = tmp_path / "backup"
    file.write_bytes(b"".join([part async for part in node.service.cluster.backup()]))
    assert b"key" in file.read_bytes() and b"hunter2" not in file.read_bytes()
    restore(file, tmp_path / "n1")
    reader = StateReader(str(database_path(tmp_path / "n1")))
    target = {"type": "http", "url": "https://a.example/${secret:key}"}
    same = TargetSecrets(reader, SecretCipher(KeyStore(Keyring.of_secret(CLUSTER_SECRET)))).resolve("default", target)
    assert same.target["url"] == f"https://a.example/{VALUE}"
    with pytest.raises(SecretMissing, match=r"key of team default needs encryption key"):
        TargetSecrets(reader, SecretCipher(KeyStore(Keyring.of_secret(b"t" * 32)))).resolve("default", target)
    reader.close()
