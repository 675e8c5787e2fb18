"""A cluster is founded only by a complete set of empty members, and never mixes with another cluster."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from itertools import combinations
from pathlib import Path

import pytest

from raftlog.base.errors import MessageRejected
from raftlog.base.interface import Role
from raftlog.replica.founding import LOG_AFTER_S
from raftlog.transport.link import BACKOFF_MAX_S, PASSIVE_DIAL_DELAY_S
from tests.support.raftlog.bench import Bench


@pytest.fixture
def new(tmp_path: Path) -> Iterator[Bench]:
    bench = Bench(tmp_path, cluster_id="", started=())
    yield bench
    bench.close()


def start(bench: Bench, *names: str, bootstrap: bool = True) -> None:
    for name in names:
        bench.start(name, bootstrap=bootstrap)
    bench.connect_all()
    bench.run(4)


def wipe(bench: Bench, *names: str) -> None:
    for name in names:
        bench.crash(name)
        shutil.rmtree(bench.root / name)


def ids(bench: Bench) -> dict[str, str]:
    return {name: node.status.cluster_id for name, node in bench.nodes.items()}


def leaders(bench: Bench) -> list[str]:
    return [name for name, node in bench.nodes.items() if node.status.role is Role.LEADER]


def test_cluster_is_founded_only_when_every_initial_member_is_present(new: Bench) -> None:
    start(new, "n1", "n2")
    assert (ids(new), leaders(new)) == ({"n1": "", "n2": ""}, [])
    assert "missing: n3" in new.nodes["n1"].status.waiting_reason
    start(new, "n3")
    [cluster_id] = set(ids(new).values())
    assert cluster_id and len(leaders(new)) == 1
    assert new.nodes["n1"].status.waiting_reason == ""


def test_only_a_lasting_reason_for_waiting_is_logged(new: Bench, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "raftlog.replica.founding")
    start(new, *new.members)
    wipe(new, "n3")
    new.run(4)
    new.start("n3", bootstrap=False)
    new.run(1)
    start(new)
    assert ids(new)["n3"] and "waiting" not in caplog.text
    wipe(new, "n2", "n3")
    new.run(4)
    start(new, "n3")
    new.run(2 * LOG_AFTER_S)
    assert caplog.text.count("horae cluster recover") == 1


def test_each_cluster_gets_its_own_id_and_keeps_it(new: Bench) -> None:
    start(new, *new.members)
    first = ids(new)
    for name in new.members:
        new.crash(name)
    start(new, *new.members)
    assert ids(new) == first
    wipe(new, *new.members)
    start(new, *new.members)
    assert ids(new)["n1"] not in ("", first["n1"])


def test_one_member_with_bootstrap_is_enough_and_none_is_not(new: Bench) -> None:
    start(new, *new.members, bootstrap=False)
    assert leaders(new) == [] and "--bootstrap" in new.nodes["n2"].status.waiting_reason
    new.crash("n3")
    start(new, "n3")
    assert len(leaders(new)) == 1


def test_node_finds_no_data_only_once_all_members_are_empty_and_none_may_found(new: Bench) -> None:
    start(new, "n1", "n2", bootstrap=False)
    assert new.nodes["n1"].status.is_empty and not new.nodes["n1"].status.finds_no_data
    start(new, "n3", bootstrap=False)
    assert all(node.status.finds_no_data for node in new.nodes.values())
    new.crash("n3")
    start(new, "n3")
    wipe(new, "n2", "n3")
    new.run(4)
    start(new, "n2", "n3", bootstrap=False)
    assert [name for name, node in sorted(new.nodes.items()) if node.status.is_empty] == ["n2", "n3"]
    assert not any(node.status.finds_no_data for node in new.nodes.values())


@pytest.mark.parametrize("bootstrap", [True, False])
def test_different_peers_matter_only_for_founding(new: Bench, bootstrap: bool) -> None:
    new.start("n2", bootstrap=False, peers=("n1", "n2"))
    new.start("n1", bootstrap=bootstrap)
    new.connect("n1", "n2")
    new.run(1)
    assert ("same --peers" in new.nodes["n2"].status.waiting_reason) == bootstrap


@pytest.mark.slow
@pytest.mark.parametrize("survivor_first", [True, False])
@pytest.mark.parametrize("survivor", ["n1", "n3"])
def test_two_empty_peers_cannot_replace_a_survivor(new: Bench, survivor: str, survivor_first: bool) -> None:
    start(new, *new.members)
    new.propose(survivor, 1)
    new.run(1)
    digest, empty = new.digests()[survivor], [name for name in new.members if name != survivor]
    wipe(new, *empty)
    new.crash(survivor)
    for names in ([survivor], empty) if survivor_first else (empty, [survivor]):
        start(new, *names)
        assert leaders(new) == []
    assert new.digests()[survivor] == digest
    assert "horae cluster recover" in new.nodes[empty[0]].status.waiting_reason


def test_surviving_worker_prevents_a_new_empty_cluster(new: Bench) -> None:
    new.start("w1", bootstrap=False)
    start(new, *new.members)
    wipe(new, *new.members)
    for name in new.members:
        new.start(name)
        new.connect(name, "w1")
    new.settle()
    for one, other in combinations(new.members, 2):
        new.connect(one, other)
    new.run(4)
    assert leaders(new) == [] and "w1 has the data" in new.nodes["n1"].status.waiting_reason


@pytest.mark.parametrize("founders", [("n1",), ("n1", "n2")])
def test_wiped_founders_rejoin_members_that_their_settings_do_not_list(
    tmp_path: Path, founders: tuple[str, ...]
) -> None:
    with closing(Bench(tmp_path, 2 * len(founders) + 1, cluster_id="", started=())) as bench:
        start(bench, *bench.members)
        before = ids(bench)
        wipe(bench, *founders)
        bench.config = replace(bench.config, founding_wait_s=5)
        for name in founders:
            bench.start(name, peers=founders)
        for one, other in combinations(founders, 2):
            bench.connect(one, other)
        bench.run(PASSIVE_DIAL_DELAY_S + BACKOFF_MAX_S)
        start(bench)
        assert ids(bench) == before and len(set(bench.digests().values())) == 1


@pytest.mark.parametrize("meets_survivor", [True, False])
def test_lone_node_founds_after_the_wait_unless_it_has_ever_met_a_survivor(new: Bench, meets_survivor: bool) -> None:
    start(new, *new.members)
    wipe(new, "n1", "n2")
    new.run(4)
    new.config = replace(new.config, founding_wait_s=5)
    new.start("n1", peers=("n1",))
    if meets_survivor:
        new.connect("n1", "n3")
    new.run(1)
    new.crash("n3")
    new.run(8)
    assert leaders(new) == ([] if meets_survivor else ["n1"])


def test_wiped_member_with_bootstrap_does_not_vote_before_it_has_caught_up(new: Bench) -> None:
    start(new, *new.members)
    cluster_id = ids(new)["n1"]
    wipe(new, "n1")
    new.crash("n2")
    new.run(4)
    start(new, "n1")
    assert leaders(new) == []
    start(new, "n2")
    assert set(ids(new).values()) == {cluster_id} and len(set(new.digests().values())) == 1


def test_members_with_different_peer_lists_wait_until_they_are_corrected(new: Bench) -> None:
    new.start("n3", peers=("n1", "n2", "n3", "n4"))
    start(new, "n1", "n2")
    assert leaders(new) == [] and "--peers" in new.nodes["n1"].status.waiting_reason
    new.crash("n3")
    start(new, "n3")
    assert len(leaders(new)) == 1


def test_node_of_another_cluster_is_rejected(new: Bench) -> None:
    start(new, *new.members)
    new.start("n4", peers=("n4",))
    new.connect("n1", "n4")
    new.step("n4")
    with pytest.raises(MessageRejected, match="cluster ID mismatch"):
        new.deliver("n4", "n1")


@pytest.mark.parametrize("fields", [{}, {"cluster_id": 5}, {"cluster_id": "a\nforged log line"}])
def test_malformed_description_is_rejected(new: Bench, fields: dict[str, object]) -> None:
    start(new, "n1", "n2")
    valid = {"store_id": "s", "origin": "", "may_found": True, "members": []}
    with pytest.raises(MessageRejected):
        new.inject("n2", "n1", {"type": "cluster", **valid, **fields})
