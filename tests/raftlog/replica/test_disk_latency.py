"""A commit that waits for a CPU is not a slow disk."""

import pytest

from raftlog.consensus.outbox import Outbox
from raftlog.replica.disk_latency import DiskLatency


@pytest.mark.parametrize(("cpu_share", "slow_disks"), [(0.0, {"n1": 4.0}), (0.25, {"n1": 3.0}), (0.99, {})])
def test_latency_excludes_waits_for_a_cpu(cpu_share: float, slow_disks: dict[str, float]) -> None:
    now_s = 100.0
    latency = DiskLatency("n1", Outbox(), lambda: now_s, lambda: now_s * cpu_share)
    latency.commit_started()
    for _ in range(16):
        now_s += 0.25
        latency.commit_continues()
    latency.step()
    assert latency.slow_disks == slow_disks
