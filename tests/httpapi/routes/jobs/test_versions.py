"""A job's versions, their differences, rollback, and pauses that end by themselves."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp.test_utils import TestClient

from httpapi.middleware.authorization import Access
from node.base.clock import rfc3339
from node.base.proposals import commit
from node.leader import pause_ends
from statemachine.protocol.commands import ReportStall
from tests.support.httpapi.backend import NOW_MS, TICK_MS, Backend
from tests.support.httpapi.fixtures import serve


@pytest.fixture
async def api(backend: Backend) -> AsyncIterator[TestClient]:
    """A client that sends an admin's token by default."""
    async with serve(backend, access=Access(requires_tokens=True, open_probes=())) as client:
        client.session.headers.update(await backend.auth())
        yield client


async def call(api: TestClient, verb: str, path: str, body: Any = None, *, status: int = 200, **options: Any) -> Any:
    response = await api.request(verb, f"/v1/jobs/{path}", json=body, **options)
    assert response.status == status, await response.text()
    return await response.json()


async def test_history_has_authors_and_changes_and_rollback_skips_pauses(api: TestClient, backend: Backend) -> None:
    job, editor = await backend.create_job(team="red"), await backend.auth("editor", "red")
    await call(api, "POST", f"{job}:rollback", status=409)
    await call(api, "PATCH", job, {"priority": 9, "labels": {"a": "b"}}, headers=editor)
    await call(api, "POST", f"{job}:pause")
    for _ in range(2):  # A repeated request must not undo the rollback.
        shown = await call(api, "POST", f"{job}:rollback", headers=editor | {"Idempotency-Key": "k", "If-Match": '"3"'})
        assert (shown["version"], shown["priority"], shown["labels"], shown["state"]) == (4, 5, {}, "paused")
    page = await call(api, "GET", f"{job}/versions?limit=3", headers=await backend.auth("viewer", "red"))
    items = page["items"] + (await call(api, "GET", f"{job}/versions?cursor={page['next_cursor']}"))["items"]
    assert [item["change"] for item in items] == ["rollback", "pause", "edit", "create"]
    assert (items[0]["restored_version"], items[2]["updated_by"]) == (1, "token:red/editor-red")
    assert items[2]["changes"] == [{"path": "priority", "old": 5, "new": 9}, {"path": "labels.a", "new": "b"}]
    assert (await call(api, "GET", f"{job}/diff?to_version=3"))["changes"] == items[2]["changes"]
    await call(api, "POST", f"{job}:rollback", {"to_version": 9}, status=404)
    await call(api, "POST", f"{job}:rollback", headers={"Idempotency-Key": "other", "If-Match": '"3"'}, status=412)


async def test_secrets_are_restored_but_never_shown(api: TestClient, backend: Backend) -> None:
    def fields(n: int) -> dict[str, Any]:
        signed = {"url": "https://a.example/", "signing_secret": f"hidden-{n}-0123456789"}
        return {
            "target": {"type": "http", **signed},
            "notify": {"to": [f"ntfys://u:hidden{n}@a.example/topic"], **signed},
        }

    job = await backend.create_job(**fields(1))
    [first] = backend.jobs()
    await call(api, "PATCH", job, fields(2) | {"source": {"name": "files:x", "keys": ["a.yaml"]}})
    diff = await call(api, "GET", f"{job}/diff")
    assert {one["path"] for one in diff["changes"]} == {
        "target.signing_secret",
        "notify.signing_secret",
        "notify.to[0]",
    }
    shown = [diff, await call(api, "POST", f"{job}:rollback"), await call(api, "GET", f"{job}/versions")]
    [last] = backend.jobs()
    assert (last.target, last.notify, last.source.name) == (first.target, first.notify, "files:x")
    assert "hidden" not in str(shown)


async def test_rollback_is_validated(api: TestClient, backend: Backend) -> None:
    job = await backend.create_job(name="old")
    await call(api, "PATCH", job, {"name": "new"})
    await backend.create_job(name="old")
    assert (await call(api, "POST", f"{job}:rollback", status=409))["errors"][0]["path"] == "name"


async def test_if_match_detects_a_new_description(api: TestClient, backend: Backend) -> None:
    job = await backend.create_job()
    for text, status in (("mine", 200), ("theirs", 412)):
        await call(api, "PATCH", job, {"description": text}, headers={"If-Match": '"1"'}, status=status)


@pytest.mark.slow
@pytest.mark.parametrize("args", [dict.fromkeys(map(str, range(999)), 1), {"k" * 9999: {"a": 1, "b": 2}}])
async def test_a_diff_is_not_much_larger_than_its_versions(api: TestClient, backend: Backend, args: Any) -> None:
    job = await backend.create_job(args={})
    await call(api, "PATCH", job, {"args": args})
    assert (await call(api, "GET", f"{job}/diff"))["changes"] == [{"path": "args", "old": {}, "new": args}]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("story", "good_version"),
    [
        ("ok edit fail", 1),
        ("ok label edit fail fail archive", 2),
        ("ok edit fail edit fail", 1),
        ("ok edit ok edit fail", 2),
        ("ok fail edit fail", None),
        ("ok fail archive edit fail", None),
        ("ok edit ok fail", None),
        ("ok label fail", None),
        ("ok edit fail rollback", None),
        ("ok edit", None),
        ("edit fail", None),
    ],
)
async def test_explain_names_only_the_edit_that_failures_began_with(
    api: TestClient, backend: Backend, story: str, good_version: int | None
) -> None:
    job, runs = await backend.create_job(max_retries=0), []
    for number, event in enumerate(story.split()):
        if event in ("ok", "fail"):
            runs.append((backend.finish if event == "ok" else backend.exhaust)(backend.fire(job)))
        elif event == "archive":
            backend.archive(runs[:-1])
        elif event == "rollback":
            await call(api, "POST", f"{job}:rollback")
        else:
            await call(api, "PATCH", job, {"args": number} if event == "edit" else {"labels": {"a": "b"}})
        backend.set_time(backend.clock.now_ms + 1)
    findings = (await call(api, "GET", f"{job}/explain"))["findings"]
    advised = [int(one["commands"][1].split()[-1]) for one in findings if one["code"] == "failing_since_edit"]
    assert advised == ([] if good_version is None else [good_version])


@pytest.mark.slow
@pytest.mark.parametrize(
    "until", ["soon", "", "0s", "-1h", "9" * 400 + "d", "2001-01-01T00:00:00Z", "9999-01-01T00:00:00"]
)
async def test_a_pause_must_end_in_the_future(api: TestClient, backend: Backend, until: str) -> None:
    problem = await call(api, "POST", f"{await backend.create_job()}:pause", {"until": until}, status=422)
    assert problem["errors"][0]["path"] == "until"


async def test_a_pause_can_be_retried_after_its_end(api: TestClient, backend: Backend) -> None:
    job, body, key = await backend.create_job(), {"until": rfc3339(NOW_MS + 1000)}, {"Idempotency-Key": "a"}
    first = await call(api, "POST", f"{job}:pause", body, headers=key)
    backend.set_time(NOW_MS + 2000)
    assert await call(api, "POST", f"{job}:pause", body, headers=key) == first
    resumed = await call(api, "POST", f"{job}:resume")
    assert await call(api, "POST", f"{job}:pause", body, headers=key) == resumed
    await call(api, "POST", f"{job}:pause", body, headers={"Idempotency-Key": "b"}, status=422)
    await call(api, "POST", f"{job}:pause", body | {"reason": "another"}, headers=key, status=422)
    await call(api, "POST", f"{await backend.create_job(name='b')}:pause", body, headers=key, status=422)


@pytest.mark.slow
async def test_a_late_leader_resumes_each_job_at_the_end_of_its_pause(
    api: TestClient, backend: Backend, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pause_ends, "RESUMES_MAX", 1)
    monkeypatch.setattr(pause_ends, "RETRY_EVERY_S", 0)
    end_ms, jobs = NOW_MS + 2 * TICK_MS, []
    for until in ("1s", "10s", rfc3339(end_ms), "1h"):
        jobs.append(await backend.create_job(name=f"job{len(jobs)}"))
        await call(api, "POST", f"{jobs[-1]}:pause", {"until": until})
    assert rfc3339(end_ms)[:19] in (await call(api, "GET", f"{jobs[1]}/explain"))["summary"]
    backend.apply(ReportStall(now_ms=NOW_MS, run_id=jobs[0], reason="stuck"))
    backend.set_time(end_ms + 4000)
    await pause_ends.PauseEnds(backend.reader, backend.clock, lambda one, _: commit(backend.log, one, 5)).resume_all()
    with backend.reader.read_view() as view:
        assert list(map(view.next_run_ms, jobs)) == [None, end_ms, end_ms, None]
        assert [(run.reason, run.count) for run in view.runs_of_job(jobs[1]).items] == [("paused", 1)]


@pytest.mark.slow
async def test_teams_take_turns_to_be_resumed(
    api: TestClient, backend: Backend, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pause_ends, "READ_AHEAD", 4)
    teams, order = {}, []
    for number, team in enumerate(["big"] * 6 + ["small"] * 2, 1):
        teams[job := await backend.create_job(name=f"job{number}", team=team)] = team
        await call(api, "POST", f"{job}:pause", {"until": f"{number}s"})
    backend.set_time(NOW_MS + 9000)

    async def propose(command: Any, purpose: str) -> Any:
        order.append(teams[command.job_id])
        return await commit(backend.log, command, 5)

    await pause_ends.PauseEnds(backend.reader, backend.clock, propose).resume_all()
    assert order == ["big", "big", "small", "big", "small", "big", "big", "big"]
