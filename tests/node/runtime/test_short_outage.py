"""A short outage releases a job's ticks together, and `queue_all` runs them in order."""

from asyncio import sleep
from pathlib import Path
from unittest.mock import patch

import pytest

from node.base.clock import rfc3339
from tests.support.marks import long_cases
from tests.support.node.edits import Site, play


@pytest.mark.slow
@pytest.mark.parametrize("delivery", ["at_least_once", *long_cases("at_most_once")])
@pytest.mark.parametrize(
    ("call_ms", "from_s", "outage_s"), [(50, 1, 11), (1400, 1.3, 4), *long_cases((50, -0.5, 5), (300, 0.1, 4))]
)
def test_the_ticks_of_a_short_outage_run(
    tmp_path: Path, delivery: str, call_ms: int, from_s: float, outage_s: float
) -> None:
    async def scenario(site: Site) -> None:
        first_ms = site.now_ms() // 1000 * 1000 + 3000
        ticks = range(first_ms, first_ms + round(1000 * (from_s + outage_s)), 3000)
        period = {"schedule": "@every 3s", "starts_at": rfc3339(first_ms), "ends_at": rfc3339(ticks[-1])}
        jobs = [
            await site.create(name, str(call_ms), overlap_policy="queue_all", delivery=delivery, **period)
            for name in "abc"
        ]
        await sleep((first_ms - site.now_ms()) / 1000 + from_s)
        with patch.object(type(site.cluster), "has_quorum", False):  # a partition, in which no node dies
            site.cluster.leader = None
            site.cluster.elect()
            await sleep(outage_s)
        site.cluster.elect()
        await sleep(12)
        assert [[call.due_ms for call in site.calls(job)] for job in jobs] == [list(ticks)] * len(jobs)

    play(tmp_path, scenario, size=3)
