"""Responses for logs that the disk or the log store fails to return."""

import pytest

from httpapi.framework import event_stream
from node.runlogs.local import LogFolder
from tests.support.httpapi.fixtures import Pair

pytestmark = pytest.mark.parametrize("query", ["", "follow=1"])


@pytest.fixture(autouse=True)
def late_headers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hold back the response headers until the first event, so that an early error sets the status."""
    monkeypatch.setattr(event_stream, "FIRST_EVENT_S", 10.0)


@pytest.mark.parametrize(("node", "holder_is_down"), [("n1", False), ("n2", False), ("n1", True)])
async def test_log_store_outage_is_retryable_and_its_cause_is_only_logged(
    pair: Pair, caplog: pytest.LogCaptureFixture, query: str, node: str, holder_is_down: bool
) -> None:
    run_id = pair.n2.finish(await pair.queued_run(), b"stored")
    await pair.n2.archive_logs()
    await pair.n2.logs.remove(run_id, 1, in_store=False)
    if holder_is_down:
        pair.n2.expire_session()
    pair.n2.log_store.failures = 100
    response = await pair.clients[node].get(f"/v1/runs/{run_id}/log?{query}")
    assert (response.status, response.headers["Retry-After"]) == (503, "1")
    assert (await response.json())["type"] == "urn:horae:error:log-store-unavailable"
    assert "store unavailable" in caplog.text and "store unavailable" not in await response.text()

    pair.n2.log_store.failures = 0
    response = await pair.clients[node].get(f"/v1/runs/{run_id}/log?{query}")
    assert response.status == 200 and "stored" in await response.text()


@pytest.mark.slow
async def test_empty_log_is_readable_during_a_log_store_outage(pair: Pair, query: str) -> None:
    run_id = pair.n2.finish(await pair.queued_run(), b"")
    pair.n2.log_store.failures = 100
    response = await pair.clients["n2"].get(f"/v1/runs/{run_id}/log?{query}")
    assert response.status == 200 and "incomplete_attempts" not in await response.text()


@pytest.mark.slow
@pytest.mark.parametrize("node", ["n1", "n2"])
async def test_path_of_an_unreadable_log_is_only_logged(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, query: str, node: str
) -> None:
    def fail(*arguments: object) -> None:
        raise IsADirectoryError(21, "Is a directory", "/private/logs")

    run_id = pair.n2.finish(await pair.queued_run(), b"stored")
    await pair.n2.logs.flush()
    monkeypatch.setattr(LogFolder, "read", fail)
    response = await pair.clients[node].get(f"/v1/runs/{run_id}/log?{query}")
    assert response.status == 404
    assert "/private" in caplog.text and "/private" not in await response.text()
