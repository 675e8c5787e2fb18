"""A busy node batches the commands that can wait, and no run starts late because of it."""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from node.base.clock import rfc3339
from node.base.proposals import BATCH_EVERY_MS
from node.runner.timers import GROUP_MS
from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import HttpTarget
from statemachine.protocol.codec import decode_command
from statemachine.protocol.commands import Finish, Fire
from tests.support.node.memory_cluster import EPOCH_MS, MemoryCluster

JOBS, EVERY_S = 200, 0.01
Proposed = dict[type, set[tuple[str, int]]]
"""The (node, time in ms) at which each type of command was applied."""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[MemoryCluster]:
    with closing(MemoryCluster(tmp_path)) as started:
        started.run(2)
        yield started


@pytest.fixture
def proposed(cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch) -> Proposed:
    found: Proposed = defaultdict(set)
    apply = cluster.apply

    def record(node: Any, command: bytes) -> bytes:
        decoded = decode_command(command)
        if not isinstance(decoded, Finish) or decoded.outcome == "succeeded":
            found[type(decoded)].add((node.name, cluster.now_ms))
        return apply(node, command)

    monkeypatch.setattr(cluster, "apply", record)
    return found


def create_stream(cluster: MemoryCluster, leads_s: list[float]) -> dict[str, float]:
    """Create a one-off job every EVERY_S, each due after its lead. Run them, and return their delays in seconds."""
    due_s = {}
    for number, lead_s in enumerate(leads_s):
        due_ms = cluster.now_ms + round(lead_s * 1000)
        request = JobRequest(name=f"job-{number}", run_at=rfc3339(due_ms), target=HttpTarget(url="http://target/1"))
        job = cluster.call(lambda service, request=request: service.jobs.create(request))
        due_s[job.job_id] = (due_ms - EPOCH_MS) / 1000
        cluster.run(EVERY_S)
    cluster.run(max(leads_s) + 1)
    return {one.job_id: one.begun_s - due_s[one.job_id] for one in cluster.attempts if one.number == 1}


@pytest.mark.slow
def test_a_stream_of_one_off_jobs_is_fired_and_finished_in_batches(cluster: MemoryCluster, proposed: Proposed) -> None:
    begun_ms = cluster.now_ms
    delays = create_stream(cluster, [3] * JOBS)
    assert len(delays) == JOBS
    assert min(delays.values()) >= -0.001 and max(delays.values()) <= GROUP_MS / 1000 + 0.001
    batches = 3 * (cluster.now_ms - begun_ms - 4_000) / BATCH_EVERY_MS
    assert 0 < len(proposed[Fire]) <= 1.5 * batches < JOBS / 2
    assert 0 < len(proposed[Finish]) <= 1.5 * batches


@pytest.mark.slow
def test_a_tick_that_is_due_soon_does_not_wait_for_the_batch(cluster: MemoryCluster) -> None:
    delays = create_stream(cluster, [3, 3, 3, 0.05] * 15)
    assert len(delays) == 60
    assert max(delays.values()) <= GROUP_MS / 1000 + 0.001
