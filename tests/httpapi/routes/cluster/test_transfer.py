"""Leadership transfer, which any node forwards to the leader."""

import pytest
from aiohttp.test_utils import TestClient

from httpapi.framework.forwarding import FORWARDED_HEADER
from tests.support.httpapi.fixtures import Pair
from tests.support.httpapi.problems import assert_field_error


@pytest.mark.slow
@pytest.mark.parametrize("node", ["n1", "n2"])
@pytest.mark.parametrize("body", [None, {}, {"to": "n2"}])
async def test_transfer_is_forwarded_to_the_leader(pair: Pair, node: str, body: object) -> None:
    response = await pair.clients[node].post("/v1/cluster:transfer", json=body)
    assert (response.status, await response.json()) == (200, {"leader": "n2"})
    assert pair.n1.log.leader == "n2"


async def test_transfer_is_forwarded_only_once(pair: Pair) -> None:
    """Each node takes the other for the leader, as can happen briefly after an election."""
    pair.n1.log.leader = "n2"
    response = await pair.clients["n1"].post("/v1/cluster:transfer")
    assert (response.status, (await response.json())["outcome"]) == (503, "definite")
    direct = await pair.clients["n1"].post("/v1/cluster:transfer", headers={FORWARDED_HEADER: "n2"})
    assert direct.status == 503


async def test_transfer_fails_definitely_if_the_leaders_session_expired(pair: Pair) -> None:
    pair.n1.expire_session()
    response = await pair.clients["n2"].post("/v1/cluster:transfer")
    assert (response.status, (await response.json())["outcome"]) == (503, "definite")


async def test_transfer_to_a_non_member_is_rejected(api: TestClient) -> None:
    response = await api.post("/v1/cluster:transfer", json={"to": "n9"})
    assert response.status == 422
    assert_field_error(await response.json(), "to", "n1")
