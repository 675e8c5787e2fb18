"""Live chaos finds no violation on correct nodes, and finds one when the lease check or syncing is disabled."""

import sys
from pathlib import Path

import pytest

from chaos.history.file import read_history
from chaos.live import run as live_run
from chaos.live.cluster import LiveCluster
from chaos.live.nemeses.base import paused
from chaos.live.network import command, missing_tools
from chaos.live.plan import LivePlan, PlannedFault
from chaos.live.run import HISTORY_NAME, LiveRun, LiveVerdict
from scripts.next_build import NEXT_VERSION, make_next_build

WITHOUT_LEASE_CHECK = """
from node.base.config import ClusterSettings
ClusterSettings.fence_s = ClusterSettings.member_fence_s = 1e6
ClusterSettings.kill_s, ClusterSettings.lease_kill_s = 2e6, lambda settings, lease_s: 2e6
ClusterSettings.errors = lambda settings: []
from node.runner.runner import Runner
Runner._kill = lambda runner, action: None  # The news of the expiry can arrive before a call has its connection.
from horae.cli.main import main
main()
"""
"""Entry point of a node that keeps starting its claimed runs after its lease has expired."""
WITHOUT_SYNCS = """
import lmdb, network_guard
open_synced = lmdb.open
lmdb.open = lambda *arguments, **options: open_synced(*arguments, **options | {"sync": False, "metasync": False})
"""
"""A sitecustomize module, so that it also reaches the Raft process."""
PAUSED_S = 14.0
"""Longer than an election plus the full session that a new leader grants to every node."""


@pytest.fixture(autouse=True)
def own_hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Allow the addresses and the names on the bridge that an isolated run creates."""
    monkeypatch.setenv("TEST_NETWORK_OWN_HOSTS", r"10\.20[123]\.\d+\.\d+|[\w-]+\.horae\.test")


async def run_chaos(plan: LivePlan, root: Path) -> LiveVerdict:
    return await LiveRun(plan, root, print).run()


def read_logs(root: Path) -> list[str]:
    return [log.read_text() for log in root.glob("*.log")]


@pytest.mark.long
@pytest.mark.parametrize("isolated", [False, True])
async def test_kills_and_pauses_violate_no_guarantee(tmp_path: Path, isolated: bool) -> None:
    if isolated and (missing := missing_tools()):
        pytest.skip(f"network namespaces are unavailable: {missing}")
    kinds = ("kill", "pause", "isolate-leader", "reset") if isolated else ("kill", "pause")
    verdict = await run_chaos(LivePlan(seed=1, nodes=3, duration_s=20, nemeses=kinds, isolated=isolated), tmp_path)
    assert verdict.violations == []
    assert len(verdict.history.calls) > 20, "too few calls to prove anything"
    assert len(verdict.history.faults) > 2
    assert read_history(tmp_path / HISTORY_NAME).healed_s == verdict.history.healed_s


@pytest.mark.long
async def test_disabled_lease_check_violates_lease_safety(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Check the checker: nodes that resume after a pause start runs that they no longer hold."""
    pauses = [
        PlannedFault(
            number=number,
            at_s=3.0 + number * (PAUSED_S + 6.0),
            kind="pause",
            lasts_s=PAUSED_S,
            role="any",
            part="both",
            amount=0.0,
            variant=False,
        )
        for number in range(2)
    ]
    monkeypatch.setattr(live_run, "draw_schedule", lambda *_, **__: pauses)
    program = (sys.executable, "-c", WITHOUT_LEASE_CHECK)
    plan = LivePlan(seed=1, nodes=3, workers=0, duration_s=40, nemeses=("pause",), isolated=False, program=program)
    verdict = await run_chaos(plan, tmp_path)
    assert "lease-safety" in {violation.guarantee for violation in verdict.violations}


@pytest.mark.long
@pytest.mark.parametrize("syncs", [True, False])
async def test_power_cut_loses_acknowledged_writes_only_without_syncs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, syncs: bool
) -> None:
    if missing := missing_tools():
        pytest.skip(f"disk images cannot be mounted: {missing}")
    start_workers = LiveCluster.start_workers

    async def flush_and_start_workers(cluster: LiveCluster) -> None:
        """Flush the new cluster before the load starts, or nodes without syncs would have nothing to restart from."""
        with paused(*cluster.nodes.values()):
            await command("sync", "--file-system", *(str(node.place.data_dir) for node in cluster.nodes.values()))
        await start_workers(cluster)

    cut = PlannedFault(
        number=0, at_s=3.0, kind="power-cut", lasts_s=0.0, role="all", part="both", amount=0.0, variant=False
    )
    monkeypatch.setattr(live_run, "draw_schedule", lambda *_, **__: [cut])
    monkeypatch.setattr(LiveCluster, "start_workers", flush_and_start_workers)
    if not syncs:
        (tmp_path / "sitecustomize.py").write_text(WITHOUT_SYNCS)
        monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    verdict = await run_chaos(LivePlan(seed=1, nodes=3, workers=0, duration_s=25, nemeses=("power-cut",)), tmp_path)
    assert verdict.faults == {"power-cut": 1}
    if syncs:
        assert verdict.violations == []
    else:
        assert "durability" in {violation.guarantee for violation in verdict.violations}


@pytest.mark.long
async def test_peers_follow_a_name_whose_address_changes(tmp_path: Path) -> None:
    if missing := missing_tools():
        pytest.skip(f"network namespaces are unavailable: {missing}")
    verdict = await run_chaos(LivePlan(seed=1, nodes=3, duration_s=25, nemeses=("readdress",), isolated=True), tmp_path)
    assert verdict.violations == []
    assert any(" to 10." in fault.description for fault in verdict.history.faults)


@pytest.mark.long
async def test_upgrade_of_all_nodes_raises_the_version(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    upgrade = PlannedFault(
        number=0, at_s=3.0, kind="upgrade", lasts_s=0.0, role="all", part="both", amount=0.0, variant=False
    )
    monkeypatch.setattr(live_run, "draw_schedule", lambda *_, **__: [upgrade])
    build = tmp_path / "next"
    make_next_build(build)
    plan = LivePlan(seed=1, nodes=3, workers=1, duration_s=60, nemeses=("upgrade",), isolated=False, upgrade_to=build)
    verdict = await run_chaos(plan, tmp_path)
    assert (verdict.violations, verdict.faults) == ([], {"upgrade": 1})
    assert any(f"raised the cluster version to {NEXT_VERSION}" in log for log in read_logs(tmp_path))
