"""Reads of jobs, their versions and their schedules."""

from collections.abc import Callable, Iterator, Sequence
from typing import Unpack

from node.interface.edits import Step, find_pair
from node.interface.errors import (
    NotFound,
)
from node.interface.jobs import (
    ANY_JOB,
    JobFilter,
    JobName,
    JobPage,
    JobRef,
    JobSort,
    JobView,
    Preview,
    Upcoming,
)
from node.interface.paging import Consistency, Page, PageOptions, Read
from node.interface.responses import LabelListResponse
from node.policy import previews
from node.policy.plans import excluded_days_of
from node.policy.timeline import spec_of
from node.policy.validation import (
    with_interval_mode,
)
from node.service.core.base import BaseService
from node.service.core.paging import encode_cursor, in_turns, take_page
from node.service.core.reads import find_job, live_job
from node.service.jobs.views import job_view
from node.service.search.job_listing import find_jobs, labels_in_use, listing_of
from node.service.search.upcoming import UPCOMING, key_of, place_of, upcoming
from statemachine.model.job_spec import IntervalMode
from statemachine.model.records import (
    Job,
)
from statemachine.queries.read_view import ReadView
from statemachine.store.deleted_names import position_of


class JobReads(BaseService):
    """The part of the job service that changes nothing."""

    async def get(self, ref: JobRef, *, consistency: Consistency = "linearizable") -> tuple[JobView, Read]:
        """Return a job. Raise NotFound if it does not exist or was deleted."""
        with await self._reads.open(consistency) as (view, read):
            return job_view(view, live_job(view, ref)), read

    async def get_many(self, names: Sequence[JobName]) -> dict[JobName, JobView | None]:
        """Return the jobs as of one moment, with None for a missing one. Names that do not fit a page are left out."""
        async with self._reads.scan_at(await self._reads.read_index()) as (view, _):
            jobs, _ = take_page((find_job(view, name) for name in names), len(names))
            views = [None if job is None else job_view(view, job) async for job in in_turns(jobs)]
        return dict(zip(names, views, strict=False))

    async def live_jobs(self, refs: Sequence[JobRef]) -> Sequence[Job | NotFound]:
        """Return the records of jobs as of one moment, without their status."""
        async with self._reads.scan_at(await self._reads.read_index()) as (view, _):
            return [find_job(view, ref) or NotFound.of("job", str(ref)) async for ref in in_turns(refs)]

    async def id_of(self, name: JobName, *, consistency: Consistency = "linearizable") -> str:
        """Return the ID of the job that has this name. Raise NotFound."""
        with await self._reads.open(consistency) as (view, _):
            return live_job(view, name).job_id

    async def list(
        self, *, where: JobFilter = ANY_JOB, sort: JobSort | None = None, **page: Unpack[PageOptions]
    ) -> JobPage:
        """List jobs, by default in creation order. A short or empty page can still have a next cursor.

        `next_run_at` sorts by the next unfired tick, which can follow a run that was created ahead of its start.
        """
        return await self._page_of(job_view, where, sort, page)

    async def records(self, *, where: JobFilter, **page: Unpack[PageOptions]) -> JobPage[Job]:
        """Like `list`, without the status of the jobs, which is most of its cost."""
        return await self._page_of(lambda _, job: job, where, None, page)

    async def _page_of[Item](
        self, item_of: Callable[[ReadView, Job], Item], where: JobFilter, sort: JobSort | None, page: PageOptions
    ) -> JobPage[Item]:
        index, after, limit = await self._reads.start_page(listing_of(sort), page)
        async with self._reads.scan_at(index) as (view, read):
            found = await find_jobs(view, where, sort, after, limit)
            items = [item_of(view, job) async for job in in_turns(found.jobs)]
        cursor = self._reads.scan_cursor(listing_of(sort), found.place)
        return JobPage(items=items, next_cursor=cursor, read=read, scanned=found.scanned)

    async def deleted(self, name: str, *, team: str | None = None, **page: Unpack[PageOptions]) -> Page[Job]:
        """List the deleted jobs of this name that still have a history, by team and then newest first."""
        return await self._reads.page(
            "deleted jobs", lambda view, after: view.deleted_jobs(team, name, after), position_of, page
        )

    async def versions(self, job_id: str, **page: Unpack[PageOptions]) -> Page[Step]:
        """List the kept versions of a live or deleted job, newest first. Raise NotFound."""

        def key_of_step(step: Step) -> str:
            return f"{step.job.version:020}"

        def steps_after(view: ReadView, after: str | None) -> Iterator[Step]:
            versions = _versions(view, job_id)[::-1]
            steps = map(Step, [*versions[1:], None], versions, strict=True)
            return (step for step in steps if after is None or key_of_step(step) < after)

        return await self._reads.page(f"versions {job_id}", steps_after, key_of_step, page)

    async def version_pair(
        self, job_id: str, first: int | None, second: int | None, *, consistency: Consistency = "linearizable"
    ) -> tuple[Job, Job, Read]:
        """Return two versions of a job, as `find_pair` selects them."""
        with await self._reads.open(consistency) as (view, read):
            return *find_pair(_versions(view, job_id), first, second), read

    def with_credentials(self, job: Job) -> Job:
        """Return a version of a job with its credentials, to save it again. It must not be shown."""
        return self._sealer.opened(job)

    async def labels(
        self, *, team: str | None = None, consistency: Consistency = "linearizable"
    ) -> tuple[LabelListResponse, Read]:
        """Return label names and values of the live jobs of a team, or of all. The result is bounded."""
        async with self._reads.scan_at(await self._reads.read_index(consistency)) as (view, read):
            return await labels_in_use(view, team), read

    async def upcoming(
        self, *, within_s: float, from_ms: int | None = None, team: str | None = None, **page: Unpack[PageOptions]
    ) -> Page[Upcoming]:
        """List the starts within `within_s` of `from_ms` or now, in order. Raise Invalid if too many jobs are due."""
        index, place, limit = await self._reads.start_page(UPCOMING, page)
        after, now_ms = key_of(place), self._clock.wall_ms()
        start_ms = now_ms if from_ms is None else from_ms - 1
        now_ms, until_ms = max(now_ms, start_ms), start_ms + round(within_s * 1000)
        async with self._reads.scan_at(index) as (view, read):
            found = await upcoming(view, now_ms=now_ms, until_ms=until_ms, team=team, after=after, limit=limit + 1)
        cursor = encode_cursor(UPCOMING, place_of(found[limit - 1])) if len(found) > limit else None
        return Page(items=found[:limit], next_cursor=cursor, read=read)

    async def preview(
        self,
        *,
        schedule: Sequence[str],
        tz: str,
        starts_at: str | None = None,
        interval_mode: IntervalMode | None = None,
        from_ms: int | None = None,
        count: int = 10,
        job_id: str | None = None,
    ) -> Preview:
        """Describe a schedule and its next ticks. With `job_id`, apply that job's H values, calendars and limits."""
        from_ms = self._clock.wall_ms() if from_ms is None else from_ms
        with self._reads.open_at(0) if job_id is None else await self._reads.open() as (view, _):
            job = None if job_id is None else live_job(view, job_id)
            excluded = None if job is None else excluded_days_of(view, job)
            if job is not None and job.max_runs is not None:
                fired_ahead = len(view.recorded_ticks(job.job_id, from_ms + 1))
                count = min(count, max(job.max_runs - view.runs_used(job) + fired_ahead, 0))
        if job is not None and not schedule:
            spec = spec_of(job)
        else:
            spec = with_interval_mode(previews.spec_to_preview(schedule, tz, starts_at, job), interval_mode, job)
        return previews.preview(spec, from_ms=from_ms, count=count, job=job, excluded=excluded)


def _versions(view: ReadView, job_id: str) -> Sequence[Job]:
    if (history := view.job_history(job_id)) is None:
        raise NotFound.of("job", job_id)
    return history.versions
