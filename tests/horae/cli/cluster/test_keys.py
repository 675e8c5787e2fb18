"""`horae cluster keys` against an in-process cluster whose nodes load a file only when the test copies it."""

import fcntl
import os
import stat
from itertools import pairwise
from pathlib import Path

import msgspec
import pytest
from click.testing import Result

from horae.cli.cluster import rotation
from node.base.keyring import Keyring, read_keyring
from statemachine.model.records import Secret
from statemachine.protocol.commands import DeleteSecret, ExpireSession, PutSecret
from tests.support.horae.cli import Horae
from tests.support.httpapi.backend import CLUSTER_SECRET
from tests.support.httpapi.threaded import Server
from tests.support.statemachine.driver import open_session

pytestmark = pytest.mark.slow

FIRST = Keyring.of_secret(CLUSTER_SECRET)


class Fleet:
    """Three members. `--copy-with` delivers the file to those in `reachable`."""

    def __init__(self, server: Server, horae: Horae, file: Path) -> None:
        self.backend, self.horae, self.file = server.backend, horae, file
        self.reachable = ["n1", "n2", "n3"]
        self.copied: list[Keyring] = []
        self.incarnation = 10
        file.write_bytes(CLUSTER_SECRET)
        file.chmod(0o640)
        for name in ("n2", "n3"):
            self.backend.add_peer(name)
        self.copy()
        self.copied.clear()

    def copy(self, *_: object, **__: object) -> int:
        keyring = read_keyring(self.file)
        self.copied.append(keyring)
        self.incarnation += 1
        self.backend.use_keyring(keyring)
        for name in self.reachable:
            command = open_session(name, self.incarnation, slots=1, ahead=1)
            self.backend.apply(msgspec.structs.replace(command, keys=keyring.report()))
        return 0

    def rotate(self, *flags: str, exit_code: int = 0) -> Result:
        options = ("--cluster-secret-file", str(self.file), "--copy-with", "copy", "--timeout", "0")
        return self.horae("cluster", "keys", "rotate", *options, *flags, exit_code=exit_code)

    def versions(self) -> list[int]:
        return [keyring.version for keyring in self.copied]


@pytest.fixture
def fleet(server: Server, horae: Horae, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Fleet:
    created = Fleet(server, horae, tmp_path / "secret")
    monkeypatch.setattr(rotation.subprocess, "call", created.copy)
    return created


def test_each_step_shares_a_key_with_the_previous_one(fleet: Fleet) -> None:
    fleet.rotate()
    assert fleet.versions() == [2, 3, 4]
    for kind in rotation.KINDS:
        steps = [getattr(keyring, kind) for keyring in (FIRST, *fleet.copied)]
        for before, after in pairwise(steps):
            assert after.primary in before.newest_first and before.primary in after.newest_first
        assert steps[0].primary not in steps[-1].newest_first
    archive = fleet.file.with_name(f"secret.{FIRST.encryption_key.fingerprints[0]}")
    assert FIRST.encryption_key.primary in read_keyring(archive).encryption_key.newest_first
    assert {stat.S_IMODE(path.stat().st_mode) for path in (fleet.file, archive)} == {0o640}
    shown = fleet.horae("cluster", "keys", "status", "-o", "table").stdout
    assert shown.count(fleet.copied[-1].cluster_secret.fingerprints[0]) == 3


def test_backup_commands_name_the_key_that_the_secrets_need(fleet: Fleet, tmp_path: Path) -> None:
    [key], backup = FIRST.encryption_key.fingerprints, str(tmp_path / "backup")
    fleet.backend.apply(
        PutSecret(now_ms=1, secret=Secret(team="t", name="k", sealed=b"s", key=key), expected_version=0)
    )
    fleet.horae("cluster", "backup", backup)
    assert key in fleet.horae("cluster", "restore", backup, "--data-dir", str(tmp_path / "n1"), "-o", "table").stdout
    verify = ("cluster", "verify-backup", backup, "--cluster-secret-file", str(fleet.file))
    assert key in fleet.horae(*verify, "-o", "table").stdout
    fleet.file.write_bytes(Keyring.generate(os.urandom).encode())
    assert f"need encryption key {key}" in fleet.horae(*verify, exit_code=1).stderr


def test_cluster_secret_is_rotated_alone(fleet: Fleet) -> None:
    fleet.rotate("--only", "cluster-secret")
    assert fleet.copied[-1].encryption_key == FIRST.encryption_key
    assert fleet.copied[-1].cluster_secret != FIRST.cluster_secret


def test_rotation_waits_for_every_node_and_resumes(fleet: Fleet) -> None:
    fleet.reachable.remove("n3")
    assert "n3 has version 1" in fleet.rotate(exit_code=1).stderr
    assert read_keyring(fleet.file).cluster_secret.primary == CLUSTER_SECRET
    fleet.reachable.append("n3")
    fleet.rotate()
    assert fleet.versions() == [2, 2, 3, 4]


def test_key_that_a_stored_secret_needs_is_not_removed(fleet: Fleet) -> None:
    secret = Secret(team="t", name="k", sealed=b"s", key=FIRST.encryption_key.fingerprints[0])
    fleet.backend.apply(PutSecret(now_ms=1, secret=secret, expected_version=0))
    assert "still need" in fleet.rotate(exit_code=1).stderr
    assert read_keyring(fleet.file).encryption_key.previous == FIRST.encryption_key.primary
    fleet.backend.apply(DeleteSecret(now_ms=1, team="t", name="k"))
    fleet.rotate()
    assert fleet.versions() == [2, 3, 4]


def test_member_that_is_down_must_be_left_out_explicitly(fleet: Fleet) -> None:
    fleet.backend.apply(ExpireSession(now_ms=1, node="n3", incarnation=fleet.incarnation, renewal=0))
    fleet.reachable.remove("n3")
    for flags, message in (((), "n3 is down"), (("--nodes", "n1"), "majority"), (("--nodes", "n1,n9"), "no node n9")):
        assert message in fleet.rotate(*flags, exit_code=1).stderr
    assert fleet.file.read_bytes() == CLUSTER_SECRET
    fleet.rotate("--nodes", "n1,n2")


def test_stale_or_foreign_file_is_never_copied(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HORAE_TOKEN", fleet.backend.create_token("viewer"))
    fleet.rotate()
    foreign = msgspec.structs.replace(Keyring.generate(os.urandom), version=9)
    for keyring in (FIRST, fleet.copied[1], foreign):
        fleet.file.write_bytes(keyring.encode())
        assert "not the cluster's current" in fleet.rotate(exit_code=1).stderr
    assert fleet.versions() == [2, 3, 4]


def test_failed_copy_stops_the_rotation(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.undo()
    assert "exit code 7" in fleet.rotate("--copy-with", "exit 7", exit_code=1).stderr
    assert read_keyring(fleet.file).version == 2


def test_concurrent_rotation_is_refused(fleet: Fleet) -> None:
    directory = os.open(fleet.file.parent, os.O_RDONLY)
    try:
        fcntl.flock(directory, fcntl.LOCK_EX)
        assert "Another rotation" in fleet.rotate(exit_code=1).stderr
    finally:
        os.close(directory)


def test_team_token_gets_the_status_but_not_the_keys(
    horae: Horae, fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HORAE_TOKEN", fleet.backend.create_token("admin", "a"))
    fleet.backend.apply(msgspec.structs.replace(open_session("n3", 99, slots=1, ahead=1), requires_tokens=True))
    assert "n1" in horae("cluster", "status", "-o", "table").stdout
    for result in (horae("cluster", "keys", "status", exit_code=1), fleet.rotate(exit_code=1)):
        assert "not limited to a team" in result.stderr
