"""Live fault schedules, iptables rules and nemeses, tested without a cluster."""

import asyncio
import random
from collections import Counter
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from chaos.live import network as live_network
from chaos.live.nemeses.injector import NEMESES
from chaos.live.network import Cut, both_ways, ring_cuts, rules_of
from chaos.live.plan import FIRST_S, KINDS, LASTS_IN_SHORT_RUN_S, PlannedFault, draw_schedule

ADDRESSES = {f"n{number}": f"10.0.0.{number}" for number in range(1, 6)}
FIVE = tuple(ADDRESSES)


def test_schedule_is_determined_by_the_seed() -> None:
    schedule = draw_schedule(7, duration_s=600, kinds=tuple(KINDS))
    assert schedule == draw_schedule(7, duration_s=600, kinds=tuple(KINDS))
    assert schedule != draw_schedule(8, duration_s=600, kinds=tuple(KINDS))


def test_all_fault_kinds_occur_equally_often() -> None:
    schedule = draw_schedule(7, duration_s=1800, kinds=tuple(KINDS))
    counts = Counter(planned.kind for planned in schedule)
    assert set(counts) == set(KINDS) == set(NEMESES)
    assert max(counts.values()) - min(counts.values()) <= 1


@pytest.mark.parametrize("seed", range(20))
def test_faults_start_in_order_within_the_duration(seed: int) -> None:
    schedule = draw_schedule(seed, duration_s=40, kinds=("pause", "partition"))
    times = [planned.at_s for planned in schedule]
    assert times == sorted(times)
    assert times[0] >= FIRST_S
    assert times[-1] < 40
    assert all(planned.lasts_s <= LASTS_IN_SHORT_RUN_S for planned in schedule)


def test_in_a_ring_of_five_every_node_sees_another_majority() -> None:
    cut = {(cut.source, cut.target) for cut in ring_cuts(FIVE)}
    seen = {node: frozenset(other for other in FIVE if (node, other) not in cut) for node in FIVE}
    assert all(len(majority) == 3 for majority in seen.values())
    assert len(set(seen.values())) == 5
    assert all((target, source) in cut for source, target in cut)


def test_ring_of_three_cuts_only_the_outer_nodes() -> None:
    assert {(cut.source, cut.target) for cut in ring_cuts(("n1", "n2", "n3"))} == {("n1", "n3"), ("n3", "n1")}


def test_partition_needs_one_rule_per_namespace() -> None:
    rules = dict(rules_of(both_ways(["n1"], ["n2", "n3"]), ADDRESSES))
    assert rules == {
        "n1": ["OUTPUT", "-d", "10.0.0.2,10.0.0.3", "-j", "DROP"],
        "n2": ["OUTPUT", "-d", "10.0.0.1", "-j", "DROP"],
        "n3": ["OUTPUT", "-d", "10.0.0.1", "-j", "DROP"],
    }


def test_cut_at_the_target_uses_its_input_chain() -> None:
    assert list(rules_of([Cut(source="n1", target="n2", at="target")], ADDRESSES)) == [
        ("n2", ["INPUT", "-s", "10.0.0.1", "-j", "DROP"])
    ]
    reset = [Cut(source="n1", target="n2", at="target", how="reset")]
    assert list(rules_of(reset, ADDRESSES)) == [
        ("n2", ["INPUT", "-s", "10.0.0.1", "-p", "tcp", "-j", "REJECT", "--reject-with", "tcp-reset"])
    ]


@pytest.mark.parametrize("named", [False, True])
async def test_transfer_nemesis_repeats_until_healed(named: bool) -> None:
    """With and without a named successor. Every third request fails."""
    requests: list[tuple[str, str | None]] = []
    enough = asyncio.Event()

    async def admin_request(name: str, method: str, path: str, body: dict[str, str]) -> bool:
        requests.append((name, body.get("to")))
        if len(requests) == 6:
            enough.set()
        return len(requests) % 3 > 0

    cluster = SimpleNamespace(nodes=dict.fromkeys(FIVE), admin_request=admin_request, transfers=0)
    planned = PlannedFault(
        number=1, at_s=0.0, kind="transfer", lasts_s=1.0, role="any", part="both", amount=0.0, variant=named
    )
    async with NEMESES["transfer"](cast(Any, cluster), planned, random.Random(1)):
        await enough.wait()
    done = len(requests)
    await asyncio.sleep(0)
    assert len(requests) == done
    assert cluster.transfers >= 4
    assert all((to is not None) == named for _, to in requests)
    assert len({name for name, _ in requests}) > 1


@pytest.mark.parametrize("ended_at", range(1, 9))
async def test_flap_nemesis_removes_all_rules_when_interrupted(monkeypatch: pytest.MonkeyPatch, ended_at: int) -> None:
    """Regression (live seed 11): cancellation between two iptables calls left two nodes partitioned."""
    actions: list[str] = []
    is_time = asyncio.Event()

    async def command(*words: str) -> None:
        actions.append(words[words.index("-w") + 1])
        if len(actions) == ended_at:
            is_time.set()
        await asyncio.sleep(0)

    monkeypatch.setattr(live_network, "command", command)
    network = live_network.BridgedNetwork(FIVE[:3], Path("unused"))
    network.addresses = dict(ADDRESSES)
    nodes = {name: SimpleNamespace(name=name) for name in FIVE[:3]}
    cluster = SimpleNamespace(nodes=nodes, leader=None, network=network)
    planned = PlannedFault(
        number=1, at_s=0.0, kind="flap", lasts_s=1.0, role="any", part="both", amount=0.0, variant=False
    )
    async with NEMESES["flap"](cast(Any, cluster), planned, random.Random(1)):
        await is_time.wait()
    async with network.cut([]):  # Waits for the changes in progress.
        pass
    assert actions.count("-A") == actions.count("-D")
