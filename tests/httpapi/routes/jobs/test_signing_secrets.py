"""Signing secrets are write-only: responses show a mask instead."""

from typing import Any

import pytest
from aiohttp import ClientSession
from aiohttp.test_utils import TestClient

from statemachine.model.targets import HttpTarget
from tests.support.httpapi.backend import Backend

SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
TARGET = {"type": "http", "url": "https://a.example/hook", "signing_secret": SECRET}


def spec(**target: Any) -> dict[str, Any]:
    return {"name": "a", "schedule": "@every 5s", "target": TARGET | target}


@pytest.mark.slow
async def test_no_response_contains_the_signing_secret(api: TestClient) -> None:
    created = await api.post("/v1/jobs", json=spec())
    assert created.status == 201, await created.text()
    job_id = (await created.json())["job_id"]
    run = await (await api.post(f"/v1/jobs/{job_id}:run")).json()
    paths = [
        "/v1/jobs",
        f"/v1/jobs/{job_id}",
        f"/v1/jobs/{job_id}/runs",
        f"/v1/runs/{run['run_id']}",
        "/v1/cluster",
    ]
    texts = [await (await api.get(path)).text() for path in (*paths, "/metrics")] + [await created.text()]
    assert not [text for text in texts if SECRET.removeprefix("whsec_") in text]
    job = await (await api.get(f"/v1/jobs/{job_id}")).json()
    assert job["target"]["signing_secret"] == "whsec_********"
    again = await api.post("/v1/jobs", json=spec(url="https://b.example"))
    assert again.status == 409
    assert SECRET not in await again.text()


async def test_missing_signing_secret_is_null(api: TestClient) -> None:
    job_id = (await (await api.post("/v1/jobs", json=spec(signing_secret=None))).json())["job_id"]
    assert (await (await api.get(f"/v1/jobs/{job_id}")).json())["target"]["signing_secret"] is None


async def test_patching_other_fields_keeps_the_signing_secret(backend: Backend, api: TestClient) -> None:
    job_id = (await (await api.post("/v1/jobs", json=spec())).json())["job_id"]
    for patch in ({"priority": 9}, {"target": {"url": "https://b.example"}}):
        changed = await api.patch(f"/v1/jobs/{job_id}", json=patch)
        assert changed.status == 200, await changed.text()
        assert (await changed.json())["target"]["signing_secret"] == "whsec_********"
        target = backend.jobs()[0].target
        assert isinstance(target, HttpTarget) and target.signing_secret == SECRET
    removed = await api.patch(f"/v1/jobs/{job_id}", json={"target": {"signing_secret": None}})
    assert (await removed.json())["target"]["signing_secret"] is None


@pytest.mark.slow
@pytest.mark.parametrize("secret", ["whsec_!s3cret", "s3cret", 7, ["s3cret"], "whsec_********"])
async def test_validation_errors_do_not_echo_the_signing_secret(empty_api: ClientSession, secret: Any) -> None:
    response = await empty_api.post("/v1/jobs", json=spec(signing_secret=secret))
    assert response.status == 422
    assert (await response.json())["errors"][0]["path"] == "target.signing_secret"
    assert "s3cret" not in await response.text()


NOTIFY = {"url": "https://a.example/alerts", "signing_secret": SECRET}


async def test_notify_signing_secret_is_masked_and_kept(backend: Backend, api: TestClient) -> None:
    created = await api.post("/v1/jobs", json=spec() | {"notify": NOTIFY})
    assert created.status == 201, await created.text()
    job_id = (await created.json())["job_id"]
    fetched = await (await api.get(f"/v1/jobs/{job_id}")).json()
    assert fetched["notify"]["signing_secret"] == "whsec_********"
    changed = await api.patch(f"/v1/jobs/{job_id}", json={"notify": {"threshold": 2}})
    assert (await changed.json())["notify"]["signing_secret"] == "whsec_********"
    notify = backend.jobs()[0].notify
    assert notify is not None and (notify.signing_secret, notify.threshold) == (SECRET, 2)


async def test_team_settings_can_be_put_back_with_the_masked_secret(api: TestClient) -> None:
    """A PUT replaces all settings, so a client that changes one sends the others as it read them."""
    masked = {"notify": NOTIFY | {"signing_secret": "whsec_********"}}
    rejected = await api.put("/v1/teams/red", json=masked)
    assert (rejected.status, (await rejected.json())["errors"][0]["path"]) == (422, "notify.signing_secret")
    created = await api.put("/v1/teams/red", json={"notify": NOTIFY})
    assert (await created.json())["notify"]["signing_secret"] == "whsec_********"
    changed = await api.put("/v1/teams/red", json=masked | {"weight": 2})
    assert (changed.status, (await changed.json())["weight"]) == (200, 2)
