from pathlib import Path

import pytest

from raftlog.base.config import Identity
from raftlog.base.errors import LogStartError
from raftlog.storage.disk import LmdbDisk
from raftlog.storage.meta import MetaStore, encode_value

MEMBERS = ("n1", "n2", "n3")


def identity(node: str = "n1", cluster_id: str = "horae", *, bootstrap: bool = False) -> Identity:
    return Identity(node=node, members=MEMBERS, cluster_id=cluster_id, bootstrap=bootstrap)


@pytest.fixture
def disk(tmp_path: Path) -> LmdbDisk:
    return LmdbDisk(tmp_path, map_bytes=16 * 1024 * 1024, synchronous=False)


def test_every_start_increments_the_incarnation(disk: LmdbDisk) -> None:
    meta = MetaStore(disk)
    assert [meta.open(identity()) for _ in range(3)] == [1, 2, 3]


def test_uncommitted_start_does_not_increment_the_incarnation(disk: LmdbDisk) -> None:
    meta = MetaStore(disk)
    meta.open(identity())
    disk.abort()
    assert meta.open(identity()) == 1


def test_store_of_another_cluster_is_rejected(disk: LmdbDisk) -> None:
    meta = MetaStore(disk)
    meta.open(identity())
    with pytest.raises(LogStartError, match="another cluster"):
        meta.open(identity(cluster_id="other"))


def test_store_of_another_node_is_rejected(disk: LmdbDisk) -> None:
    meta = MetaStore(disk)
    meta.open(identity())
    with pytest.raises(LogStartError, match="belongs to node 'n1'"):
        meta.open(identity("n2"))


@pytest.mark.parametrize("members", [("n1",), ("n1", "n2"), ("n1", "n2", "n4"), ("n1", "n2", "n3", "n4")])
def test_changing_peers_does_not_change_the_initial_members(disk: LmdbDisk, members: tuple[str, ...]) -> None:
    """A node restarted with fewer peers would otherwise form a separate quorum."""
    meta = MetaStore(disk)
    meta.open(identity())
    meta.open(Identity(node="n1", members=members, cluster_id="horae", bootstrap=True))
    assert tuple(meta.initial_members()) == MEMBERS


def test_member_order_does_not_matter(disk: LmdbDisk) -> None:
    meta = MetaStore(disk)
    meta.open(identity())
    assert meta.open(Identity(node="n1", members=MEMBERS[::-1], cluster_id="horae")) == 2


def test_unknown_format_is_rejected(disk: LmdbDisk) -> None:
    meta = MetaStore(disk)
    meta.open(identity())
    disk.transaction.put(b"format", encode_value(b"format", 99), db=meta._database)
    with pytest.raises(LogStartError, match="format 99"):
        meta.open(identity())


def test_term_and_vote_are_stored_together(disk: LmdbDisk) -> None:
    meta = MetaStore(disk)
    assert meta.term_and_vote() == (0, None)
    meta.put_term_and_vote(7, "n2")
    assert meta.term_and_vote() == (7, "n2")


def test_bootstrap_applies_only_to_the_first_start(disk: LmdbDisk) -> None:
    """Passing the flag later, by mistake, must not let the store vote."""
    meta = MetaStore(disk)
    meta.open(identity())
    meta.open(identity(bootstrap=True))
    assert not meta.joined()


def test_bootstrapped_store_may_vote(disk: LmdbDisk) -> None:
    meta = MetaStore(disk)
    meta.open(identity(bootstrap=True))
    assert meta.joined()
