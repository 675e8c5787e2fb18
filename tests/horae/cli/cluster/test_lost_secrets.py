"""A restore with the wrong cluster secret file, or without one."""

import json
from pathlib import Path

import pytest

from node.launcher.ports import PortBlock
from raftlog.base.config import Identity
from raftlog.process import database_path
from raftlog.storage.disk import LmdbDisk
from raftlog.storage.meta import MetaStore

pytestmark = pytest.mark.slow

SIGNED = {"type": "http", "url": "http://a.example/", "headers": {"Authorization": "Bearer 0123456789abcdef"}}
MANIFESTS = [
    {"kind": "Team", "name": "shop", "notify": {"url": "https://a.example/hook?token=0123456789abcdef"}},
    {"name": "sync", "team": "shop", "schedule": "@every 1h", "target": SIGNED},
    {"name": "plain", "team": "shop", "schedule": "@every 1h", "target": {"type": "noop"}},
]


@pytest.fixture
def restore(horae, tmp_path, monkeypatch):
    """A function that restores a backup with a secret and two literal credentials, and returns the output."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    horae("job", "apply", "-f", "-", input=json.dumps(MANIFESTS))
    horae("secret", "set", "api-key", "--team", "shop", input="value")
    horae("cluster", "backup", "b")
    return lambda folder, *flags: horae("cluster", "restore", "b", "--data-dir", folder, *flags).stdout


def with_meta(folder, act):
    disk = LmdbDisk(database_path(Path(folder)))
    try:
        result = act(MetaStore(disk))
        disk.commit()
        return result
    finally:
        disk.close()


def test_a_first_start_with_the_wrong_file_changes_nothing(horae, restore):
    [key] = json.loads(restore("data"))["encryption_keys"]
    Path("secret").write_text("another cluster's secret")

    def contents():
        return {path: path.read_bytes() for path in Path("data").rglob("*") if path.is_file()}

    before = contents()
    flags = ("--node-id", "n1", "--data-dir", "data", "--peers", "n1=127.0.0.1:7101", "--cluster-secret-file", "secret")
    assert key in horae("serve", *flags, exit_code=2).stderr
    assert contents() == before


def test_the_flag_lists_what_must_be_set_again(restore):
    result = json.loads(restore("data", "--without-secrets"))
    assert result["encryption_keys"] == []
    assert result["lost"] == {
        "secrets": [{"team": "shop", "name": "api-key"}],
        "credentials": [
            {"team": "shop", "job": None, "fields": ["notify.url"]},
            {"team": "shop", "job": "sync", "fields": ["target.headers.Authorization"]},
        ],
    }
    assert "job shop/sync: target.headers.Authorization" in restore("other", "--without-secrets", "-o", "table")


def test_only_members_that_gave_up_the_same_secrets_found_a_cluster(restore):
    restore("a", "--without-secrets")
    restore("b2", "--without-secrets")
    restore("whole")
    first, second, whole = (with_meta(folder, MetaStore.origin) for folder in ("a", "b2", "whole"))
    assert first == second != whole


def test_the_secrets_of_a_cluster_that_has_started_are_not_removed(horae, restore):
    restore("node/data")
    with_meta("node/data", lambda meta: meta.open(Identity(node="n1", members=("n1",), cluster_id="c1")))
    block = PortBlock(2)
    address = "127.0.0.1:{}:{}".format(*block.ports)
    refused = horae("cluster", "init", address, "--dir", "node", "--without-secrets", exit_code=1)
    block.release()
    assert "already been part of a cluster" in refused.stderr and not Path("node/secret").exists()
