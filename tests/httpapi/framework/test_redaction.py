"""The parts of the cluster status that each kind of caller sees."""

from collections.abc import AsyncIterator

import pytest
from aiohttp.test_utils import TestClient

from httpapi.middleware.authorization import Access
from statemachine.protocol.commands import ClaimBackup, RaiseAlarm, ReportBackup
from tests.support.httpapi.backend import NOW_MS, Backend
from tests.support.httpapi.fixtures import serve

PRIVATE = ("damaged-key", "backup-location", "backup-error")
PATHS = ("/v1/cluster", "/v1/cluster/findings", "/v1/cluster/resume-preview", "/healthz", "/readyz", "/metrics")


@pytest.fixture
async def api(backend: Backend) -> AsyncIterator[TestClient]:
    """A client of a node that requires tokens and has an alarm and a failed backup."""
    reason, location, error = PRIVATE
    backend.apply(RaiseAlarm(now_ms=NOW_MS, node="n2", raised_ms=NOW_MS, reason=reason, rebuilt=True))
    backend.apply(ClaimBackup(now_ms=NOW_MS, node="n1", due_ms=NOW_MS))
    backend.apply(ReportBackup(now_ms=NOW_MS, node="n1", due_ms=NOW_MS, location=location, error=error))
    access = Access(requires_tokens=True, open_probes=("healthz", "readyz", "metrics"))
    async with serve(backend, access=access) as client:
        yield client


@pytest.mark.parametrize(
    ("role", "team", "visible"),
    [(None, None, ()), ("admin", "a", ()), ("editor", None, PRIVATE[1:]), ("admin", None, PRIVATE)],
)
async def test_private_details_depend_on_the_token(
    api: TestClient, backend: Backend, role: str | None, team: str | None, visible: tuple[str, ...]
) -> None:
    headers = {} if role is None else await backend.auth(role, team)
    text = "".join([await (await api.get(path, headers=headers)).text() for path in PATHS])
    assert tuple(word for word in PRIVATE if word in text) == visible


async def test_team_token_sees_the_alarm_but_no_keys_or_storage(api: TestClient, backend: Backend) -> None:
    body = await (await api.get("/v1/cluster", headers=await backend.auth("viewer", "a"))).json()
    assert [(alarm["node"], alarm["reason"]) for alarm in body["alarms"]] == [("n2", None)]
    assert body["keys"] is body["backups"] is body["database"] is body["nodes"][0]["keys"] is None
