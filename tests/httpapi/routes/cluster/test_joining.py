"""Join tokens, and the ID and keys that a machine gets for one."""

import asyncio
import secrets
from collections.abc import AsyncIterator
from typing import Any

import msgspec
import pytest
from aiohttp.test_utils import TestClient, TestServer

from horae.cli.cluster.rotation import promote, remove, stage
from httpapi.middleware.authorization import Access
from node.base.access_keys import cluster_token
from node.base.keyring import Keyring
from node.interface.joining import INVITE_PATH, JOIN_PATH
from tests.support.httpapi.backend import CLUSTER_SECRET, NOW_MS, Backend

KEYRING = Keyring.of_secret(CLUSTER_SECRET)


def bearer(token: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"}


MEMBER = bearer(cluster_token(CLUSTER_SECRET, NOW_MS // 1000 + 300))


@pytest.fixture
async def api(backend: Backend) -> AsyncIterator[TestClient]:
    """A client without the check against OpenAPI, which does not describe these routes."""
    async with TestClient(TestServer(backend.app(access=Access(requires_tokens=True)))) as client:
        yield client


async def invite(api: TestClient, nodes: int = 1) -> dict[str, Any]:
    response = await api.post(INVITE_PATH, json={"nodes": nodes, "lifetime_s": 60}, headers=MEMBER)
    assert response.status == 200, await response.text()
    return await response.json()


async def join(api: TestClient, invitation: dict[str, Any], raft: str = "b:1", **more: Any) -> tuple[int, Any]:
    request = {"raft": raft, "machine": secrets.token_hex(16), **more}
    response = await api.post(JOIN_PATH, json=request, headers=bearer(invitation["token"]))
    body = await response.json()
    assert response.status == 200 or "keyring" not in body
    return response.status, body if response.status == 200 else body["detail"]


async def test_machine_gets_an_id_the_peers_and_the_keys_and_is_audited(api: TestClient) -> None:
    _, admission = await join(api, await invite(api))
    assert (admission["node"], admission["peers"]) == ("n2", {"n1": "127.0.0.1:7101", "n2": "b:1"})
    assert msgspec.json.decode(admission["keyring"], type=Keyring) == KEYRING
    [entry] = (await (await api.get("/v1/audit?verb=use_join_token", headers=MEMBER)).json())["items"]
    assert (entry["about"], entry["address"], entry["outcome"]) == ("n2", "127.0.0.1", "ok")


async def test_reused_token_is_refused_and_names_the_machines_that_used_it(api: TestClient) -> None:
    invitation = await invite(api)
    assert (await join(api, invitation, "thief:1"))[0] == 200
    for raft in ("b:1", "thief:1"):
        status, detail = await join(api, invitation, raft)
        assert status == 409 and "n2 at thief:1" in detail


async def test_machine_that_repeats_its_request_keeps_its_id_and_counts_once(api: TestClient) -> None:
    invitation = await invite(api, nodes=2)
    assert (await join(api, invitation, "b:1", machine="b" * 32))[1]["node"] == "n2"
    assert (await join(api, invitation, "b:1", machine="b" * 32))[1]["node"] == "n2"
    assert (await join(api, invitation, "c:1"))[1]["node"] == "n3"
    assert (await join(api, invitation, "b:1", machine="b" * 32))[1]["node"] == "n2"


async def test_expired_token_is_refused(api: TestClient, backend: Backend) -> None:
    invitation = await invite(api)
    backend.set_time(NOW_MS + 60_000)
    status, detail = await join(api, invitation)
    assert status == 401 and "expired" in detail


async def test_stolen_token_cannot_use_the_api_and_can_be_revoked(api: TestClient) -> None:
    invitation = await invite(api)
    for path in ("/v1/jobs", "/v1/cluster/snapshot"):
        assert (await api.get(path, headers=bearer(invitation["token"]))).status == 403
    [listed] = (await (await api.get("/v1/tokens", headers=MEMBER)).json())["items"]
    assert (listed["token_id"], listed["role"]) == (invitation["token_id"], "join")
    assert (await api.delete(f"/v1/tokens/{listed['token_id']}", headers=MEMBER)).status == 204
    assert (await join(api, invitation))[0] == 401


async def test_admin_cannot_create_a_join_token(api: TestClient, backend: Backend) -> None:
    response = await api.post("/v1/tokens", json={"name": "a", "role": "join"}, headers=await backend.auth("admin"))
    assert response.status == 422


async def test_old_secret_cannot_obtain_the_new_one(api: TestClient, backend: Backend) -> None:
    invitation = await invite(api)
    staged = stage(KEYRING, ["cluster_secret"])
    for keyring in (staged, promote(staged)):
        backend.use_keyring(keyring)
        assert (await join(api, invitation))[0] == 409
        assert (await api.post(INVITE_PATH, json={"nodes": 1, "lifetime_s": 60}, headers=MEMBER)).status == 409
    backend.use_keyring(remove(promote(staged), NOW_MS))
    assert (await join(api, invitation))[0] == 401


async def test_machines_that_join_at_once_get_different_ids_within_the_limit(api: TestClient) -> None:
    invitations = [await invite(api, nodes=2)] * 3 + [await invite(api)]
    results = await asyncio.gather(*(join(api, one, f"host{number}:1") for number, one in enumerate(invitations)))
    assert sorted(body["node"] for status, body in results if status == 200) == ["n2", "n3", "n4"]


async def test_id_passes_only_to_the_address_of_a_member_that_is_down(api: TestClient, backend: Backend) -> None:
    lost = backend.add_peer("n2")
    lost.open_session("b:8101", raft="b:1")
    invitation = await invite(api, nodes=2)
    assert (await join(api, invitation, "b:1"))[0] == 503
    lost.expire_session()
    assert (await join(api, invitation, "c:1", node="n2"))[0] == 409
    assert (await join(api, invitation, "b:1", node="n7"))[0] == 409
    (_, same), (_, other) = await join(api, invitation, "b:1"), await join(api, invitation, "c:1")
    assert (same["node"], same["down"], other["node"], other["down"]) == ("n2", [], "n3", ["n2"])


@pytest.mark.slow
@pytest.mark.parametrize("fields", [{"raft": "b"}, {"raft": ""}, {"node": "../N"}, {"node": "n2\n"}])
async def test_invalid_request_does_not_spend_the_token(api: TestClient, fields: dict[str, str]) -> None:
    invitation = await invite(api)
    assert (await join(api, invitation, **fields))[0] == 422
    assert (await join(api, invitation))[0] == 200


async def test_token_list_counts_the_joins_that_are_left(api: TestClient) -> None:
    async def joins_left() -> list[int | None]:
        return [one["joins_left"] for one in (await (await api.get("/v1/tokens", headers=MEMBER)).json())["items"]]

    invitation = await invite(api, nodes=2)
    assert await joins_left() == [2]
    for _ in range(2):  # A repeated request is not another machine.
        await join(api, invitation, machine="m" * 32)
        assert await joins_left() == [1]
    await join(api, invitation, "c:1")
    assert await joins_left() == [0]
