"""For every paged list, pages of any size concatenate to the whole list, with no repeat and no gap."""

from collections.abc import Awaitable, Callable
from itertools import product
from typing import Any, NamedTuple
from urllib.parse import parse_qsl

import pytest
from aiohttp.test_utils import TestClient

from node.base.clock import rfc3339
from node.interface.paging import LIST_LIMIT_MAX
from node.interface.tasks import PollRequest
from node.policy.resources import CalendarRequest, GroupRequest, TeamRequest
from node.service.secrets import SecretRequest
from statemachine.protocol.codec import encode_command
from tests.support.httpapi.backend import NOW_MS, TICK_MS, Backend
from tests.support.marks import long_cases
from tests.support.statemachine.workers import open_worker, worker_token

Json = dict[str, Any]
NAMES = "dbeac"
"""Creation order differs from name order."""
SMALL_SCANS = {
    "node.service.audit.SCAN_MAX": 2,
    "node.service.search.job_listing.JOBS_SCAN_MAX": 2,
    "node.service.search.job_listing.JOBS_SORTED_MAX": 1,
    "node.service.search.run_search.IDS_SORTED_MAX": 1,
    "node.service.search.run_search.JOB_IDS_MAX": 1,
    "node.service.dead_runs.RANGES_MAX": 0,
    "statemachine.queries.read_view.RUNS_SCAN_MAX": 2,
}
SMALL_PAGES = {
    f"node.service.{module}.PAGE_BYTES_MAX": 1
    for module in ("core.paging", "search.job_listing", "search.archive_search")
}
BOUNDS = {"default": {}, "small scans": SMALL_SCANS, "small pages": SMALL_PAGES}
"""Limits that end a page early, as they do in a large cluster."""


class Filled(NamedTuple):
    """The values for a case's placeholders, and the finished runs that can be archived."""

    values: dict[str, str] = {}  # noqa: RUF012
    finished: tuple[str, ...] = ()


async def jobs(backend: Backend) -> Filled:
    """Create seven jobs. Two share a name, several share their next tick, and three are paused."""
    await backend.service.calendars.put("off", CalendarRequest(days=["2030-01-01"]))
    for number, name in enumerate(f"{NAMES}df"):
        fields: Json = {"name": f"{name}-job", "team": "red" if number % 2 else "blue", "tz": "UTC"}
        fields["schedule"] = "0 * * * *" if number % 3 else f"{30 - number} * * * *"
        if number < 5:
            source = {"name": "crontab:host:/etc/crontab", "keys": [name]}
            fields |= {"labels": {"env": "prod" if number else "dev"}, "exclude_calendars": ["off"], "source": source}
        job_id = await backend.create_job(**fields)
        if number in (1, 4, 5):
            await backend.service.jobs.pause(job_id)
    return Filled()


async def runs(backend: Backend) -> Filled:
    """Give three jobs the same four ticks. The first three runs of each finish, and the last stays queued."""
    fields: Json = {"max_retries": 0, "misfire_grace_s": 3600}  # Archiving skips ahead, which looks like an outage.
    job_ids = [await backend.create_job(name=name, team="red", labels={"env": "prod"}, **fields) for name in "ab"]
    job_ids.append(await backend.create_job(team="blue", **fields))
    finished = []
    for details in (("HTTP 503", None, "exit code 1"), ("HTTP 503", "HTTP 404", None), ("HTTP 500", None, "HTTP 404")):
        for job_id, detail in zip(job_ids, details, strict=True):
            outcome = "succeeded" if detail is None else "failed"
            finished.append(backend.finish(backend.fire(job_id), outcome=outcome, detail=detail))
    for job_id in job_ids:
        backend.fire(job_id)
    times = {f"tick{number}": rfc3339(NOW_MS + number * TICK_MS) for number in (2, 4)}
    return Filled({"job_id": job_ids[0]} | times, tuple(finished))


async def node_runs(backend: Backend) -> Filled:
    """Create two runs on four nodes, and cancel them."""
    nodes = [backend, *map(backend.add_peer, ("n2", "n3", "n4"))]
    job_id, finished = await backend.create_job(all_nodes=True), []
    for _ in range(2):
        parent = await backend.service.jobs.run_now(job_id)
        await backend.service.runs.cancel(parent.run_id)
        finished += [run.run_id for run in (await backend.service.runs.list_nodes(parent)).items]
    for _ in range(7):  # The cluster clock moves only with a majority of the nodes.
        now_ms = backend.clock.now_ms + 10_000
        for node in nodes:
            node.set_time(now_ms)
    return Filled({"run_id": parent.run_id}, tuple(finished))


async def upcoming(backend: Backend) -> Filled:
    """Create ticks that coincide, ticks with jitter, and a retry between them."""
    for name, team, jitter_s in (("a", "red", 0), ("b", "red", 0), ("c", "blue", 0), ("d", "blue", 60)):
        await backend.create_job(name=name, team=team, schedule="10,20 * * * *", tz="UTC", jitter_s=jitter_s)
    job_id = await backend.create_job(team="red", schedule="@yearly", tz="UTC", max_retries=1)
    run = await backend.service.jobs.run_now(job_id)
    backend.finish(run.run_id, outcome="failed", retry_at_ms=NOW_MS + 600_000)
    return Filled({"later": rfc3339(NOW_MS + 900_000)})


async def versions(backend: Backend) -> Filled:
    job_id = await backend.create_job()
    for _ in range(5):
        await backend.service.jobs.pause(job_id)
        await backend.service.jobs.resume(job_id)
    return Filled({"job_id": job_id})


async def deleted_jobs(backend: Backend) -> Filled:
    for team in ("red", "blue", "red", "red", "blue"):
        await backend.service.jobs.delete(await backend.create_job(name="gone", team=team))
    return Filled({})


async def backfills(backend: Backend) -> Filled:
    job_id, other = await backend.create_job(), await backend.create_job(name="other")
    for each in (job_id, other, job_id, job_id, job_id):
        await backend.service.backfills.start(each, from_ms=NOW_MS - 60_000, to_ms=NOW_MS)
    return Filled({"job_id": job_id})


async def calendars(backend: Backend) -> Filled:
    for name in NAMES:
        await backend.service.calendars.put(name, CalendarRequest(days=[]))
    return Filled()


async def teams(backend: Backend) -> Filled:
    """Create teams that have settings, jobs or both."""
    for name in NAMES[:3]:
        await backend.service.teams.put(name, TeamRequest())
    for name in NAMES[2:]:
        await backend.create_job(team=name)
    return Filled()


async def groups(backend: Backend) -> Filled:
    for team, name in product(("red", "red-2", "blue"), "bca"):
        await backend.service.groups.put(name, GroupRequest(team=team))
    return Filled()


async def applications(backend: Backend) -> Filled:
    for team, name in product(("red", "red-2", "blue"), ("a-b", "c", "a")):
        await backend.service.polls.poll(team, name, PollRequest(worker="w"))
    return Filled()


async def secrets(backend: Backend) -> Filled:
    for team, name in product(("red", "red-2", "blue"), "bca"):
        await backend.service.secrets.put(name, SecretRequest(value="hunter2", team=team))
    return Filled()


async def tokens(backend: Backend) -> Filled:
    for name, team in zip(NAMES, ("red", None, "red", "red", "blue"), strict=True):
        await backend.create_token(team=team, name=name)
    return Filled()


async def audit(backend: Backend) -> Filled:
    for number, team in enumerate(("red", "blue", "blue", "blue", "red", "red", "blue")):
        backend.set_time(NOW_MS + number * 1000)
        backend.audit_put_job(f"J{number}", f"T{number % 2}", team=team, name=f"job{number}")
    return Filled({"second": rfc3339(NOW_MS + 1000), "last": rfc3339(NOW_MS + 6000)})


async def workers(backend: Backend) -> Filled:
    nodes = ("w2", "a1", "w10", "x1", "w1")
    for command in (worker_token(now_ms=NOW_MS), *(open_worker(node, now_ms=NOW_MS) for node in nodes)):
        await backend.log.propose(encode_command(command))
    return Filled()


class Case(NamedTuple):
    """A list, and the number of items for each query string."""

    fill: Callable[[Backend], Awaitable[Filled]]
    counts: dict[str, int]
    order: tuple[str, ...] = ()
    """The fields that the list is sorted by."""
    descending: bool = False


JOB_FILTERS = {
    "": 7,
    "team=red": 3,
    "q=JOB": 7,
    "name=d-job": 2,
    "prefix=d": 2,
    "label=env": 5,
    "label=env=prod&team=blue": 2,
    "state=active": 4,
    "state=paused": 3,
    "health=new": 4,
    "target=noop": 7,
    "source=crontab:host:/etc/crontab": 5,
    "calendar=off": 5,
}
JOB_ORDERS = ("", "&sort=name", "&sort=-name", "&sort=next_run_at")
RUN_FILTERS = {
    "": 12,
    "state=dead": 6,
    "state=succeeded": 3,
    "state=queued,dead": 9,
    "team=red": 8,
    "team=red&state=dead": 4,
    "label=env=prod": 8,
    "node=n1&state=dead,succeeded": 9,
    "job_id={job_id}": 4,
    "from={tick2}&to={tick4}": 6,
}
JOB_QUERIES = {query + order: count for query, count in JOB_FILTERS.items() for order in JOB_ORDERS}
del JOB_QUERIES["q=JOB"]  # Without `sort`, the order of a search depends on the table's size; see test_job_listing.py.
BY_RUN_ID = (("run_id",), True)
CASES = {
    "/v1/jobs": Case(jobs, JOB_QUERIES),
    "/v1/job-summaries": Case(jobs, {query: count for query, count in JOB_FILTERS.items() if query != "q=JOB"}),
    "/v1/upcoming": Case(upcoming, {"": 9, "team=red": 5, "within=15m": 5, "from={later}&within=30m": 4}, ("at",)),
    "/v1/jobs/{job_id}/runs": Case(runs, {"": 4, "state=dead": 3, "from={tick2}": 3, "to={tick4}": 3}, *BY_RUN_ID),
    "/v1/runs": Case(runs, RUN_FILTERS, *BY_RUN_ID),
    "/v1/runs/{run_id}/nodes": Case(node_runs, {"": 4}, *BY_RUN_ID),
    "/v1/dead-runs": Case(
        runs, {"": 6, "team=red": 4, "job_id={job_id}": 3, "job_id={job_id}&cause=HTTP 503": 2}, *BY_RUN_ID
    ),
    "/v1/dead-run-groups": Case(runs, {"": 5, "team=red": 3, "job_id={job_id}": 2}, ("last_at",), descending=True),
    "/v1/jobs/{job_id}/versions": Case(versions, {"": 11}, ("version",), descending=True),
    "/v1/jobs/{job_id}/backfills": Case(backfills, {"": 4}, ("backfill_id",)),
    "/v1/deleted-jobs": Case(deleted_jobs, {"name=gone": 5, "name=gone&team=red": 3}, ("team",)),
    "/v1/calendars": Case(calendars, {"": 5}, ("name",)),
    "/v1/teams": Case(teams, {"": 5}, ("team",)),
    "/v1/applications": Case(applications, {"": 9, "team=red": 3}, ("team", "name")),
    "/v1/groups": Case(groups, {"": 9, "team=red": 3}, ("team", "name")),
    "/v1/secrets": Case(secrets, {"": 9, "team=red": 3}, ("team", "name")),
    "/v1/tokens": Case(tokens, {"": 5, "team=red": 3}, ("token_id",)),
    "/v1/audit": Case(
        audit,
        {"": 7, "team=red": 3, "caller=T1": 3, "verb=put_job": 7, "from={second}&to={last}": 5},
        ("at",),
        descending=True,
    ),
    "/v1/cluster/workers": Case(workers, {"": 5, "prefix=w": 3}, ("node",)),
}
UNRUNNABLE_PATH = "/v1/cluster/unrunnable-jobs"


async def get(api: TestClient, url: str) -> Json:
    response = await api.get(url)
    assert response.status == 200, f"{url}: {await response.text()}"
    return await response.json()


async def pages_of(api: TestClient, url: str) -> list[Json]:
    """Follow the cursors from the first page to the last. `url` must have a query string."""
    pages = [await get(api, url)]
    while (cursor := pages[-1]["next_cursor"]) is not None:
        assert cursor not in [page["next_cursor"] for page in pages[:-1]], f"{url}: a cursor repeats"
        pages.append(await get(api, f"{url}&cursor={cursor}"))
    return pages


def page_sizes(count: int) -> list[int]:
    return sorted({1, 2, 3, count - 1, count, count + 1})


async def check_pages(api: TestClient, path: str, values: dict[str, str], bounds: dict[str, int]) -> None:
    """Compare the pages of each size with the whole list, which is read as one page without the `bounds`."""
    case = CASES[path]
    for query, count in case.counts.items():
        url = f"{path}?{query}".format(**values)
        [page] = await pages_of(api, f"{url}&limit={LIST_LIMIT_MAX}")
        whole, keys = page["items"], [[item[name] for name in case.order] for item in page["items"]]
        assert len(whole) == len(set(map(repr, whole))) == count > 1, url
        assert keys == sorted(keys, reverse=case.descending), url
        for name, value in parse_qsl(query.format(**values)):
            if name in ("team", "job_id", "caller"):
                assert {item[name] for item in whole} == {value}, url
        with pytest.MonkeyPatch.context() as patch:
            for name, value in bounds.items():
                patch.setattr(name, value)
            # The limit on bytes ends each page after one item, whatever its size.
            for size in [count] if bounds is SMALL_PAGES else page_sizes(count):
                pages = await pages_of(api, f"{url}&limit={size}")
                assert [item for page in pages for item in page["items"]] == whole, f"{url}&limit={size}"
                assert max(len(page["items"]) for page in pages) <= size, f"{url}&limit={size}"


def is_run_list(path: str) -> bool:
    return CASES[path].fill in (runs, node_runs)


async def test_every_paged_list_has_a_case(api: TestClient) -> None:
    paths = (await get(api, "/openapi.json"))["paths"]
    paged = {
        path
        for path, operations in paths.items()
        for operation in operations.values()
        if any(parameter["name"] == "cursor" for parameter in operation.get("parameters", ()))
    }
    assert paged == {*CASES, UNRUNNABLE_PATH, "/v1/verification"}  # tests/node/verify adds up its pages.


@pytest.mark.slow
@pytest.mark.parametrize("bounds", ["small scans", "small pages", *long_cases("default")])
@pytest.mark.parametrize("path", CASES)
async def test_pages_concatenate_to_the_whole_list(backend: Backend, api: TestClient, path: str, bounds: str) -> None:
    filled = await CASES[path].fill(backend)
    await check_pages(api, path, filled.values, BOUNDS[bounds])


@pytest.mark.slow
@pytest.mark.parametrize("bounds", ["small scans", "small pages", *long_cases("default")])
@pytest.mark.parametrize("archived", ["some", *long_cases("all")])
@pytest.mark.parametrize("path", [path for path in CASES if is_run_list(path)])
async def test_pages_of_archived_runs_concatenate_to_the_whole_list(
    backend: Backend, api: TestClient, path: str, archived: str, bounds: str
) -> None:
    values, finished = await CASES[path].fill(backend)
    # Two files have overlapping ranges. With "some", other runs are only in the database, or in both tiers.
    backend.archive(finished[::2])
    backend.archive(finished[1::2] if archived == "all" else finished[1::4], delete=archived == "all")
    await check_pages(api, path, values, BOUNDS[bounds])


@pytest.mark.slow
@pytest.mark.parametrize("path", [*CASES, UNRUNNABLE_PATH])
async def test_an_invalid_cursor_is_rejected(backend: Backend, api: TestClient, path: str) -> None:
    values = (await CASES[path].fill(backend)).values if "{" in path else {}
    required = {"name": "gone"} if path == "/v1/deleted-jobs" else {}
    response = await api.get(path.format(**values), params={"cursor": "x"} | required)
    assert (response.status, (await response.json())["errors"][0]["path"]) == (400, "cursor")


@pytest.mark.slow
@pytest.mark.parametrize("size", page_sizes(len(NAMES)))
async def test_pages_of_unrunnable_jobs_concatenate_to_the_whole_list(
    backend: Backend, api: TestClient, size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This list has no `limit`: a page is the result of checking a fixed number of jobs."""
    job_ids = [await backend.create_job(name=name, run_on={"zone": "nowhere"}) for name in NAMES]
    monkeypatch.setattr("node.service.cluster.unrunnable.JOBS_CHECKED_MAX", size)
    pages = await pages_of(api, f"{UNRUNNABLE_PATH}?")
    assert [job["job_id"] for page in pages for job in page["examples"]] == sorted(job_ids)
    assert max(page["checked"] for page in pages) <= size
