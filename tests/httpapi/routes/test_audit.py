"""The audit log: GET /v1/audit."""

import pytest
from aiohttp.test_utils import TestClient

from httpapi.middleware.authorization import Access
from node.interface.access import AUDIT_VERBS
from statemachine.access import audit_retention
from statemachine.protocol import commands
from tests.support.httpapi.backend import NOW_MS, Backend
from tests.support.httpapi.fixtures import serve
from tests.support.httpapi.problems import assert_field_error


async def test_change_is_recorded_with_its_caller(api: TestClient) -> None:
    assert (await api.put("/v1/teams/red", json={"weight": 2})).status == 200
    [one] = (await (await api.get("/v1/audit?verb=put_team&about=red")).json())["items"]
    assert one == {
        "number": 1,
        "at": "2026-11-30T01:00:00.000Z",
        "caller": "anonymous",
        "caller_name": "anonymous",
        "actor": "anonymous",
        "action": "put_team",
        "address": "127.0.0.1",
        "verb": "put_team",
        "about": "red",
        "name": None,
        "team": "red",
        "version_before": None,
        "version_after": 1,
        "outcome": "ok",
        "removed_after": 0,
    }
    for nothing in ("caller=T9", "verb=delete_team", "about=blue", "team=blue", "to=2020-01-01T00:00:00Z"):
        assert (await (await api.get(f"/v1/audit?{nothing}")).json())["items"] == []


async def test_team_token_sees_only_its_teams_entries(backend: Backend) -> None:
    backend.audit_put_job("A", team="red")
    backend.audit_put_job("B", team="blue")
    backend.audit(commands.NoteAction(now_ms=NOW_MS, verb="backup"))
    async with serve(backend, access=Access(requires_tokens=True)) as api:
        seen = {}
        for team in ("blue", None):
            response = await api.get("/v1/audit", headers=await backend.auth("admin", team))
            seen[team] = [item["number"] for item in (await response.json())["items"]]
        assert seen == {"blue": [2], None: [3, 2, 1]}
        assert (await api.get("/v1/audit", headers=await backend.auth("editor"))).status == 403


async def test_unknown_verb_is_rejected_with_a_suggestion(api: TestClient) -> None:
    response = await api.get("/v1/audit?verb=delete_jobs")
    assert response.status == 400
    assert_field_error(await response.json(), "verb", '"delete_job"')


@pytest.mark.slow
async def test_every_audited_command_is_a_valid_verb_filter(api: TestClient) -> None:
    assert {"put_job", "pause_job", "backup"} < set(AUDIT_VERBS)
    for verb in AUDIT_VERBS:
        assert (await api.get(f"/v1/audit?verb={verb}")).status == 200, verb


async def test_about_matches_a_job_by_name(api: TestClient, backend: Backend) -> None:
    backend.audit_put_job("A", name="nightly")
    backend.audit_put_job("B", name="hourly")
    found = await (await api.get("/v1/audit?about=nightly")).json()
    assert [entry["about"] for entry in found["items"]] == ["A"]


async def test_removed_overflow_is_counted(api: TestClient, backend: Backend, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit_retention, "AUDIT_DAILY_MAX", 0)
    monkeypatch.setattr(audit_retention, "AUDIT_OVERFLOW_MAX", 1)
    for _ in range(15):
        backend.audit(commands.NoteAction(now_ms=NOW_MS, verb="backup"))
    items = (await (await api.get("/v1/audit?limit=3")).json())["items"]
    assert [(item["number"], item["removed_after"]) for item in items] == [(15, 0), (10, 4), (9, 0)]
