"""Ticks that fall into a short outage of all nodes, after which each node first has to guess the time."""

from __future__ import annotations

from contextlib import closing
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import HttpTarget
from tests.support.node.memory_cluster import EPOCH_MS, MemoryCluster

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("downtime_s", [7, 11, 17, 30])
@pytest.mark.parametrize("limit", [{"misfire_policy": "skip", "misfire_grace_s": 2}, {"start_deadline_s": 2}], ids=str)
def test_no_tick_starts_long_after_its_limit(tmp_path: Path, limit: dict[str, Any], downtime_s: int) -> None:
    target = HttpTarget(url="http://target/10")
    request = JobRequest(name="job", target=target, schedule="@every 1s", max_retries=0, **limit)
    with closing(MemoryCluster(tmp_path)) as cluster:
        cluster.run(2)
        cluster.call(lambda service: service.jobs.create(request))
        cluster.run(5.5)
        for name in cluster.nodes:
            cluster.crash(name, downtime_s=downtime_s)
        cluster.attempts.clear()
        cluster.run(downtime_s + 8)
    late_s = [
        EPOCH_MS / 1000 + attempt.begun_s - datetime.fromisoformat(attempt.due_at).timestamp()
        for attempt in cluster.attempts
    ]
    assert len(late_s) >= 5 and max(late_s) < 4, late_s
