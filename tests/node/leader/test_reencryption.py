"""Rotation of the encryption key within one node: re-encryption, and nodes whose file is out of date."""

import asyncio
import os
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from horae.cli.cluster.rotation import promote, remove, stage
from node.base.context import NodeContext
from node.base.encryption import SecretCipher
from node.base.keyring import Keyring, KeyStore
from node.base.right_of_way import RightOfWay
from node.interface.errors import Unavailable
from node.leader.reencryption import ReencryptionLoop
from node.service.secrets import SecretRequest
from node.session.key_check import KeyCheck
from raftlog.base.errors import NoQuorum
from statemachine.model.limits import REENCRYPTED_SECRETS_MAX
from statemachine.model.records import Secret
from statemachine.model.targets import TARGET_TYPES
from statemachine.protocol.codec import encode_command
from statemachine.protocol.commands import PutSecret
from tests.support.node.fixtures import CONFIG, LiveNode, open_node
from tests.support.statemachine.driver import open_session

OLD = Keyring.generate(os.urandom)
PROMOTED = promote(stage(OLD, ["encryption_key"]))
NEW = remove(PROMOTED, 0)
NEW_KEY, OLD_KEY = PROMOTED.encryption_key.fingerprints


@pytest.fixture
def keys() -> KeyStore:
    return KeyStore(OLD)


@pytest.fixture
async def node(tmp_path: Path, keys: KeyStore) -> AsyncIterator[LiveNode]:
    async with open_node(tmp_path, replace(CONFIG, keys=keys)) as created:
        yield created


def new_loop(node: LiveNode, keys: KeyStore) -> ReencryptionLoop:
    config = replace(CONFIG, keys=keys)
    return ReencryptionLoop(
        NodeContext(config, node.log, node.reader, node.clock, RightOfWay(node.clock.monotonic)),
        random_bytes=os.urandom,
    )


def counts(node: LiveNode) -> dict[str, int]:
    with node.read_view() as view:
        return view.secrets_by_key()


def store(node: LiveNode, name: str, keyring: Keyring, **changes: bytes) -> None:
    secret = SecretCipher(KeyStore(keyring)).encrypt(Secret(team="t", name=name, sealed=b""), f"of {name}", os.urandom)
    command = PutSecret(now_ms=1, secret=msgspec.structs.replace(secret, **changes), expected_version=0)
    node.log.apply([encode_command(command)])


def add_peer(node: LiveNode, keyring: Keyring) -> None:
    command = open_session("peer", 1, now_ms=node.clock.wall_ms(), slots=1, ahead=1)
    node.log.apply([encode_command(msgspec.structs.replace(command, keys=keyring.report()))])


async def test_secrets_are_reencrypted_in_batches_across_failovers(node: LiveNode, keys: KeyStore) -> None:
    for number in range(40):
        store(node, f"s{number}", OLD)
    assert not await new_loop(node, keys).step()
    keys.use(PROMOTED)
    assert await new_loop(node, keys).step()
    assert counts(node) == {NEW_KEY: REENCRYPTED_SECRETS_MAX, OLD_KEY: 40 - REENCRYPTED_SECRETS_MAX}
    successor = new_loop(node, keys)
    node.log.cut = NoQuorum("cut")
    assert not await successor.step()
    node.log.cut = None
    for _ in range(5):
        await successor.step()
    assert counts(node) == {NEW_KEY: 40}
    with node.read_view() as view:
        for secret in view.secrets():
            assert (SecretCipher(KeyStore(NEW)).decrypt(secret), secret.version) == (f"of {secret.name}", 1)


async def test_corrupt_secret_does_not_block_the_others(node: LiveNode, keys: KeyStore) -> None:
    store(node, "a", OLD, sealed=b"corrupt")
    store(node, "b", OLD)
    keys.use(PROMOTED)
    await new_loop(node, keys).step()
    assert counts(node) == {OLD_KEY: 1, NEW_KEY: 1}


async def test_key_removed_too_early_is_reported_and_still_used(node: LiveNode, keys: KeyStore) -> None:
    store(node, "a", OLD)
    keys.use(NEW)
    assert (await node.service.cluster.status()).keys.secrets_without_key == 1
    assert b"horae_secrets_without_key 1.0" in node.service.cluster.metrics_text()[0]
    await new_loop(node, keys).step()
    assert (await node.service.cluster.status()).keys.secrets_without_key == 0


async def test_leader_with_an_older_file_does_not_undo_a_rotation(node: LiveNode, keys: KeyStore) -> None:
    newest = promote(stage(NEW, ["encryption_key"]))
    keys.use(newest)
    keys.use(NEW)
    store(node, "a", newest)
    add_peer(node, newest)
    await new_loop(node, keys).step()
    assert list(counts(node)) == [newest.encryption_key.fingerprints[0]]


async def test_node_that_missed_a_rotation_takes_no_claims_and_stores_no_secrets(
    node: LiveNode, keys: KeyStore
) -> None:
    check = KeyCheck(keys, node.reader)
    store(node, "a", NEW)
    assert check.outdated() is None, "if no node has the key, jobs without secrets must still run"
    add_peer(node, NEW)
    assert check.outdated() is not None
    with pytest.raises(Unavailable, match="missed a rotation"):
        await node.service.secrets.put("b", SecretRequest(value="a long enough value"))

    def down() -> set[str] | None:
        with node.read_view() as view:
            session = view.session(CONFIG.node)
        return None if session is None else set(session.down)

    running = asyncio.create_task(node.node.runtime.run())
    try:
        assert await node.wait_until(down) == set(TARGET_TYPES)
        keys.use(NEW)
        await node.wait_until(lambda: None if down() else True)
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
