"""Job lists: their order, their pages and the bounds on their work."""

import asyncio
from collections.abc import Iterator
from itertools import chain, product
from pathlib import Path
from typing import get_args

import pytest

from node.interface.errors import Malformed
from node.interface.jobs import JobFilter, JobSort
from node.interface.paging import CURSOR_LENGTH_MAX
from node.service.core.paging import TURN, encode_cursor, in_turns
from node.service.search import job_listing
from node.service.search.job_listing import find_jobs, listing_of
from statemachine.model.health import HEALTHS
from statemachine.model.limits import TIME_MS_MAX
from statemachine.protocol.commands import DeleteJob, PauseJob
from statemachine.queries.read_view import ReadView
from statemachine.store.keys import run_id_of
from tests.support.marks import slow_cases
from tests.support.node.fixtures import LiveNode
from tests.support.statemachine.driver import NOW_MS, Driver, fire, scratch_driver, tick
from tests.support.statemachine.runs import finish


async def all_pages(view: ReadView, where: JobFilter, sort: JobSort | None, limit: int = 2) -> list[list[str]]:
    """Return the job IDs on each page."""
    pages, place = [], None
    while not pages or place is not None:
        found = await find_jobs(view, where, sort, place, limit)
        pages.append([job.job_id for job in found.jobs])
        place = found.place
        assert len(encode_cursor("jobs", place or "")) <= CURSOR_LENGTH_MAX
    return pages


def expected_ids(view: ReadView, where: JobFilter, sort: JobSort | None) -> list[str]:
    jobs = [
        job for job in view.jobs(limit=None) if where.fits(job) and view.job_health(job) in (where.health or HEALTHS)
    ]
    if sort == "next_run_at":
        jobs.sort(key=lambda job: view.next_run_ms(job.job_id) or TIME_MS_MAX)
    elif sort is not None or where.prefix is not None:
        jobs.sort(
            key=lambda job: (job.name.encode().lower(), not job.name.islower(), job.team), reverse=sort == "-name"
        )
    return [job.job_id for job in jobs]


@pytest.fixture
def table(tmp_path: Path) -> Iterator[ReadView]:
    """A view of two teams with the same names. Every third job is paused."""
    driver = Driver(tmp_path)
    driver.open()
    names = ("b", "ab", "a-b", "Ab", "a", "ba", "c", "é" * 200, "cab")
    for number, (name, team) in enumerate(product(names, ("red", "blue"))):
        driver.put(
            f"J{number:02}",
            name=name,
            team=team,
            labels={"size": str(len(name))},
            first_due_ms=NOW_MS + 1000 * (number * 7 % 19),
        )
        if number % 3 == 0:
            driver.apply(PauseJob(now_ms=NOW_MS, job_id=f"J{number:02}"))
    with driver.read_view() as view:
        yield view
    driver.environment.close()


@pytest.mark.slow
@pytest.mark.parametrize("bound", [1, 3, 100])
async def test_pages_add_up_to_the_filtered_and_sorted_list(
    table: ReadView, monkeypatch: pytest.MonkeyPatch, bound: int
) -> None:
    monkeypatch.setattr(job_listing, "JOBS_SCAN_MAX", bound)
    monkeypatch.setattr(job_listing, "JOBS_SORTED_MAX", bound)
    names = ({}, {"name": "ab"}, {"prefix": "A"}, {"prefix": "é" * 150}, {"prefix": "x"}, {"text": "AB"})
    names += ({"text": "É"}, {"text": "b"})
    names += ({"labels": (("size", "2"),)}, {"health": ("paused", "late"), "text": "A"}, {"health": ("new",)})
    sorts = (None, *get_args(JobSort))
    for team, name, state, sort in product((None, "red"), names, (None, "active", "paused"), sorts):
        where = JobFilter(team=team, state=state, **name)
        listed, expected = list(chain(*await all_pages(table, where, sort))), expected_ids(table, where, sort)
        if where.text and bound < 100:
            listed, expected = sorted(listed), sorted(expected)
        assert listed == expected, (where, sort)


@pytest.mark.parametrize("sort", [None, *get_args(JobSort)])
async def test_search_finds_an_existing_name_on_the_first_page(
    table: ReadView, monkeypatch: pytest.MonkeyPatch, sort: JobSort | None
) -> None:
    monkeypatch.setattr(job_listing, "JOBS_SCAN_MAX", 4)
    for job in table.jobs():
        for team, where in product((None, job.team), ({"text": job.name}, {"name": job.name})):
            found = await find_jobs(table, JobFilter(team=team, **where), sort, None, 50)
            assert job in found.jobs


@pytest.mark.parametrize("sort", [None, "name"])
async def test_scan_limit_ends_a_page_with_a_cursor(
    table: ReadView, monkeypatch: pytest.MonkeyPatch, sort: JobSort | None
) -> None:
    monkeypatch.setattr(job_listing, "JOBS_SCAN_MAX", 6)
    assert await all_pages(table, JobFilter(target="http"), sort) == [[], [], []]


async def test_cursor_has_no_name_of_another_team(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(job_listing, "JOBS_SCAN_MAX", 2)
    driver = Driver(tmp_path)
    for job_id, team in (("a", "red"), ("b", "red"), ("c", "red"), ("secret", "blue")):
        driver.put(job_id, name=f"job {job_id}", team=team)
    driver.apply(PauseJob(now_ms=NOW_MS, job_id="a"), PauseJob(now_ms=NOW_MS, job_id="secret"))
    with driver.read_view() as view:
        found = await find_jobs(view, JobFilter(team="red", text="job", state="paused"), None, None, 50)
    assert [job.job_id for job in found.jobs] == ["a"]
    assert "secret" not in str(found.place)
    driver.environment.close()


async def test_cursor_with_an_invalid_position_is_rejected(idle: LiveNode) -> None:
    for place in ("7", "x:1:A", "-1:1:A", "1:70000:A"):
        with pytest.raises(Malformed):
            await idle.service.jobs.list(sort="next_run_at", cursor=encode_cursor(listing_of("next_run_at"), place))


async def test_scan_yields_to_the_event_loop() -> None:
    turns = 0

    async def others() -> None:
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    task = asyncio.create_task(others())
    assert [item async for item in in_turns(range(TURN * 3))] == list(range(TURN * 3))
    task.cancel()
    assert turns >= 3


@pytest.mark.parametrize(("unfinished_max", "sorted_max"), [(100, 100), *slow_cases((0, 100), (2, 100), (100, 1))])
async def test_finished_jobs_are_listed_apart_without_being_scanned(
    monkeypatch: pytest.MonkeyPatch, unfinished_max: int, sorted_max: int
) -> None:
    monkeypatch.setattr(job_listing, "UNFINISHED_MAX", unfinished_max)
    monkeypatch.setattr(job_listing, "JOBS_SORTED_MAX", sorted_max)
    done, ahead, soon_ms = [f"A{number:02}" for number in range(20)], ["D", "E", "F"], NOW_MS + 2000
    with scratch_driver() as driver:
        driver.open()
        driver.own_all()
        for job_id in (*done, "B", "C", *ahead):
            due_ms = NOW_MS if job_id in (*done, "D") else soon_ms  # The run of D is in progress.
            driver.put(job_id, name=f"x{job_id}", team="blue" if job_id == "E" else "red", first_due_ms=due_ms)
            if job_id not in ("B", "C"):
                driver.apply(fire(tick(due_ms, job_id=job_id)))
            if job_id in done:
                driver.apply(finish(run_id_of(job_id, due_ms)))
        driver.apply(PauseJob(now_ms=NOW_MS, job_id="C"))
        driver.apply(DeleteJob(now_ms=NOW_MS, job_id="F"))
        with driver.read_view() as view:
            for team, text, sort in product((None, "red"), (None, "x"), (None, *get_args(JobSort))):
                for finished, expected in ((True, done), (False, list("BCD" if team else "BCDE"))):
                    pages = await all_pages(view, JobFilter(team=team, text=text, finished=finished), sort)
                    assert sorted(chain(*pages)) == expected
            for sort in (None, "name"):
                found = await find_jobs(view, JobFilter(finished=False), sort, None, 50)
                assert found.scanned == (4 if unfinished_max == 100 else 24)
