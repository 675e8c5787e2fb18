"""The first session of a new cluster."""

from __future__ import annotations

from statemachine.model.cluster_version import VERSION_MAX, VERSION_MIN
from tests.support.node.fixtures import LiveNode


async def test_a_founding_member_shows_every_version_that_it_supports(live: LiveNode) -> None:
    await live.wait_for_session()
    [node] = (await live.service.cluster.status()).nodes
    assert (node.cluster_version_min, node.cluster_version_max) == (VERSION_MIN, VERSION_MAX)
