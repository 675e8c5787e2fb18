"""The API token endpoints."""

from aiohttp.test_utils import TestClient

from tests.support.httpapi.problems import assert_field_error


async def create(api: TestClient, name: str = "ci", **fields: object) -> tuple[int, dict[str, object]]:
    response = await api.post("/v1/tokens", json={"name": name, "role": "viewer"} | fields)
    return response.status, await response.json()


async def test_token_text_is_returned_only_on_creation(api: TestClient) -> None:
    status, created = await create(api, role="editor", team="billing")
    assert status == 201
    text = str(created.pop("token"))
    assert text.startswith(f"hor_{created['token_id']}_")
    listing = await api.get("/v1/tokens")
    assert (await listing.json())["items"] == [created]
    assert text.removeprefix(f"hor_{created['token_id']}_") not in await listing.text()


async def test_token_names_are_unique(api: TestClient) -> None:
    assert (await create(api))[0] == 201
    status, problem = await create(api)
    assert status == 409
    assert_field_error(problem, "name")


async def test_revoked_token_is_no_longer_listed(api: TestClient) -> None:
    _, created = await create(api)
    path = f"/v1/tokens/{created['token_id']}"
    assert [(await api.delete(path)).status for _ in range(2)] == [204, 404]
    assert (await (await api.get("/v1/tokens")).json())["items"] == []


async def test_unknown_role_is_rejected(api: TestClient) -> None:
    status, problem = await create(api, role="root")
    assert status == 422
    assert_field_error(problem, "role")
