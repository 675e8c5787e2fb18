"""When a follower learns that an entry is committed."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from raftlog.replica.node import TIMER_SLACK_S
from tests.support.raftlog.bench import Bench

NOTICE_S = 0.005


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    with closing(Bench(tmp_path, commit_notice_s=NOTICE_S)) as bench:
        bench.connect_all()
        bench.elect("n1")
        bench.run(0.05)
        yield bench


def write(bench: Bench, node: str, seq: int) -> None:
    bench.propose(node, seq)
    bench.settle()
    assert bench.results[node][-1].seq == seq


def unapplied(bench: Bench) -> list[int]:
    return [node.status.last_index - node.status.applied_index for node in bench.nodes.values()]


def test_followers_commit_once_for_each_of_several_writes(bench: Bench) -> None:
    before = bench.disks["n2"].environment.info()["last_txnid"]
    for seq in range(1, 11):
        write(bench, "n1", seq)
        bench.now += NOTICE_S / 2
    assert bench.disks["n2"].environment.info()["last_txnid"] - before == 10
    assert unapplied(bench) == [0, 1, 1]


def test_last_write_is_announced_after_the_delay(bench: Bench) -> None:
    write(bench, "n1", 1)
    assert bench.nodes["n1"].next_deadline() == pytest.approx(bench.now + NOTICE_S + TIMER_SLACK_S, abs=1e-6)
    bench.run(NOTICE_S, pace=NOTICE_S)
    assert unapplied(bench) == [0, 0, 0]
    assert bench.nodes["n1"].next_deadline() > bench.now + NOTICE_S + TIMER_SLACK_S


def test_proposer_applies_its_own_write_at_once(bench: Bench) -> None:
    write(bench, "n2", 1)
    assert unapplied(bench) == [0, 0, 1]


def test_read_does_not_wait_for_the_delay(bench: Bench) -> None:
    write(bench, "n1", 1)
    bench.nodes["n3"].request_read_index(1)
    bench.settle()
    assert [state.read_index for state in bench.read_states["n3"]] == [bench.nodes["n1"].status.last_index]
