"""Ticks that fall into a short outage of all nodes, after which each node first has to learn the time."""

from contextlib import closing
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from node.service.tokens import TokenRequest
from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import HttpTarget
from tests.support.marks import long_cases
from tests.support.node.memory_cluster import EPOCH_MS, Attempt, MemoryCluster

pytestmark = [
    pytest.mark.slow,
    pytest.mark.parametrize("downtime_s", [3, 11, *long_cases(7, 17, 30)]),
    pytest.mark.parametrize("host", ["n2", "w1"]),
]


def attempts_after_outage(root: Path, host: str, downtime_s: int, **fields: Any) -> list[Attempt]:
    """Return the attempts of a job that runs on `host` for 0.5 s every second, from the outage on."""
    target = HttpTarget(url="http://target/500")
    request = JobRequest(
        name="job", target=target, schedule="@every 1s", max_retries=0, run_on={"host": host}, **fields
    )
    with closing(MemoryCluster(root)) as cluster:
        cluster.run(2)
        token = cluster.call(lambda service: service.tokens.create(TokenRequest(name="w1", role="worker")))
        assert token is not None
        cluster.start_worker("w1", token.token.token_id)
        cluster.call(lambda service: service.jobs.create(request))
        cluster.run(5.7)
        for name in cluster.nodes:
            cluster.crash(name, downtime_s=downtime_s)
        cluster.run(downtime_s)
        cluster.attempts.clear()
        cluster.run(10)
        return [attempt for attempt in cluster.attempts if attempt.begun_s < cluster.now_s - 1]


@pytest.mark.parametrize("limit", [{"misfire_policy": "skip", "misfire_grace_s": 2}, {"start_deadline_s": 2}], ids=str)
def test_no_tick_starts_long_after_its_limit(tmp_path: Path, host: str, downtime_s: int, limit: dict[str, Any]) -> None:
    late_s = [
        EPOCH_MS / 1000 + attempt.begun_s - datetime.fromisoformat(attempt.due_at).timestamp()
        for attempt in attempts_after_outage(tmp_path, host, downtime_s, **limit)
        if attempt.number == 1 or "start_deadline_s" in limit  # A redelivery is never overdue.
    ]
    assert len(late_s) >= 5 and max(late_s) < 4, late_s


def test_every_run_gets_its_whole_run_timeout(tmp_path: Path, host: str, downtime_s: int) -> None:
    attempts = attempts_after_outage(tmp_path, host, downtime_s, run_timeout_s=2, misfire_policy="catch_up")
    due_s = sorted(datetime.fromisoformat(attempt.due_at).timestamp() for attempt in attempts)
    assert len(attempts) >= downtime_s + 5 and due_s[-1] - due_s[0] == len(due_s) - 1, due_s
    assert min(attempt.ended_s - attempt.begun_s for attempt in attempts) == pytest.approx(0.5, abs=0.01)
