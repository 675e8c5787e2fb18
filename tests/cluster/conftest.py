"""Per-test fixtures: a three-node cluster, an API client and a recording target. Failures include the node logs."""

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from bench.harness.api import Api
from node.launcher.cluster import LocalCluster
from tests.support.cluster.conditions import wait_balanced
from tests.support.cluster.sink import Sink


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Iterator[None]:
    report = yield
    cluster = getattr(item, "funcargs", {}).get("cluster")
    if report.failed and isinstance(cluster, LocalCluster):  # type: ignore[attr-defined]
        for name in cluster.places:
            report.sections.append((f"log of {name}", cluster.log_tail(name, lines=60)))  # type: ignore[attr-defined]
    return report


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    async with LocalCluster(tmp_path) as started:
        async with Api(started.urls) as client:
            await wait_balanced(client)
        yield started


@pytest.fixture
async def api(cluster: LocalCluster) -> AsyncIterator[Api]:
    async with Api(cluster.urls) as client:
        yield client


@pytest.fixture
async def sink() -> AsyncIterator[Sink]:
    opened = Sink()
    await opened.open()
    yield opened
    await opened.close()
