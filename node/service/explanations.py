"""The explanation service. It reads runs from both tiers of the history, and node/explain builds the findings."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from node.archive.selection import Selection, bound_at
from node.explain.edits import began_with_edit, edits_since
from node.explain.evidence import Evidence
from node.explain.job import current_error, explain_job, notable_runs, recent_skip
from node.explain.make_ups import may_be_made_up, own_span, span_with_neighbours
from node.explain.runs import explain_run, related_run_ids
from node.explain.ticks import explain_time, record_of, tick_before
from node.interface.access import CALLER
from node.interface.errors import NotFound
from node.interface.explanations import Explanation
from node.interface.paging import Consistency, Read
from node.policy.make_up import due_range, make_up
from node.service.core.base import BaseService, Dependencies
from node.service.core.paging import SEARCH_S, in_turns
from node.service.core.reads import stored_job
from node.service.search.history import RunHistory
from statemachine.model.health import WAITING
from statemachine.model.limits import TIME_MS_MAX
from statemachine.model.records import Job, Run, RunState, TickSpan, WaitsFor
from statemachine.store.keys import parse_run_id, run_id_of

RECENT_RUNS_MAX = 200
"""Runs read to find a job's unfinished runs, or the record of a tick."""
MAKE_UP_RUNS_MAX = 1_000
"""Runs read to find those that have made up for a range of skipped ticks."""
HOLDERS_MAX = 100
"""Runs collected from those that fill a concurrency group."""


class Explanations(BaseService):
    """Explanations of late, skipped and failed runs, with remedies."""

    def __init__(self, deps: Dependencies, *, history: RunHistory) -> None:
        super().__init__(deps)
        self._history = history

    async def explain(
        self,
        job_id: str,
        *,
        at_ms: int | None = None,
        run_id: str | None = None,
        consistency: Consistency = "linearizable",
    ) -> tuple[Explanation, Read]:
        """Explain one of a job's runs, its last tick up to a time, or else its present state. Raise NotFound."""
        with await self._reads.open(consistency) as (view, read):  # Later views are at least as recent.
            stored_job(view, job_id)  # The remaining runs of a deleted job can still be explained.
        if run_id is not None:
            return await self._of_run(job_id, run_id), read
        return await (self._of_job(job_id) if at_ms is None else self._of_time(job_id, at_ms)), read

    async def _of_job(self, job_id: str) -> Explanation:
        with self._reads.open_at(0) as (view, _):
            error, now_ms = current_error(view, stored_job(view, job_id)), self._clock.wall_ms()
            runs = notable_runs(view.runs_of_job(job_id, to_ms=now_ms + 1, limit=RECENT_RUNS_MAX).items, now_ms)
        # The run of the error may be older than those, or archived.
        if error is not None and all(run.run_id != error.run_id for run in runs):
            found = await self._runs([error.run_id])
            runs = runs + found if error.reason == WAITING else found + runs  # An older run may have waited longer.
        edits, earlier = await self._edits_since_success(job_id)
        with self._reads.open_at(0) as (view, _):
            skipped = recent_skip(view, job_id, now_ms)
            undone = filter(may_be_made_up, runs if skipped is None else [*runs, skipped])
            spans = {run.run_id: span_with_neighbours(view, run) for run in undone}

        def build(evidence: Evidence) -> Explanation:
            return explain_job(evidence, runs, error, skipped, began_with_edit(evidence, edits, earlier))

        return await self._with_evidence(job_id, runs, spans, build)

    async def _edits_since_success(self, job_id: str) -> tuple[Sequence[tuple[Job, Job]], Sequence[Run]]:
        """Return a failing job's edits since its last success, and the last runs that were due before the first."""
        with self._reads.open_at(0) as (view, _):
            stats, is_changed = view.job_stats(job_id), stored_job(view, job_id).version > 1
        success_id = stats.last_success_run_id if stats.failed_attempts and is_changed else None
        for success in await self._runs([success_id] if success_id else []):
            with self._reads.open_at(0) as (view, _):
                edits = edits_since(view, success)
            if edits:
                selection = Selection(job_id=job_id, before_id=bound_at(edits[0][1].updated_ms + 1))
                return edits, (await self._history.newest(selection, RECENT_RUNS_MAX, 0))[0].runs
        return (), ()

    async def _of_time(self, job_id: str, at_ms: int) -> Explanation:
        at_ms = min(max(at_ms, 0), TIME_MS_MAX)
        with self._reads.open_at(0) as (view, _):
            job = stored_job(view, job_id)
            tick_ms, keep = tick_before(view, job, at_ms), self._history.retention(view, job)
        selection = Selection(job_id=job_id, before_id=bound_at(at_ms + 1))
        runs = (await self._history.newest(selection, RECENT_RUNS_MAX, 0))[0].runs
        if tick_ms is not None and all(run.run_id != run_id_of(job_id, tick_ms) for run in runs):
            runs += await self._runs([run_id_of(job_id, tick_ms)])  # Node runs or manual runs may fill the page.
        record = record_of(runs, tick_ms)
        records = [] if record is None else [record]
        asked_ms = {run.run_id: max(run.due_ms, tick_ms or 0) for run in filter(may_be_made_up, records)}
        spans = {run_id: TickSpan(due_ms, due_ms) for run_id, due_ms in asked_ms.items()}
        return await self._with_evidence(
            job_id, records, spans, lambda evidence: explain_time(evidence, at_ms, tick_ms, record, keep)
        )

    async def _of_run(self, job_id: str, run_id: str) -> Explanation:
        if (key := parse_run_id(run_id)) is None or key.job_id != job_id:
            raise NotFound.of("run", run_id)
        run, _ = await self._history.get(run_id, "local")
        spans = {run_id: own_span(run)} if may_be_made_up(run) else {}
        return await self._with_evidence(job_id, [run], spans, lambda evidence: explain_run(evidence, run))

    async def _with_evidence(
        self, job_id: str, runs: Sequence[Run], spans: Mapping[str, TickSpan], build: Callable[[Evidence], Explanation]
    ) -> Explanation:
        """Build an explanation of `runs`. `spans` has the ticks to advise on, for each skipped or cancelled run."""
        later = {span: await self._runs_for(job_id, span) for span in sorted(set(spans.values()))}
        related = await self._runs({run_id for run in runs for run_id in related_run_ids(run)})
        holders, caller = await self._group_holders(runs), CALLER.get()
        with self._reads.open_at(0) as (view, _):
            job = stored_job(view, job_id)
            found = build(
                Evidence(
                    view=view,
                    job=job,
                    now_ms=self._clock.wall_ms(),
                    sees_all_teams=caller is None or caller.team is None,
                    archived={run.run_id: run for run in related},
                    holders=holders,
                    make_ups={run_id: make_up(view, job, span, later[span]) for run_id, span in spans.items()},
                )
            )
        return replace(found, description=job.description, runbook_url=job.runbook_url)

    async def _runs_for(self, job_id: str, span: TickSpan) -> list[Run]:
        """Return the runs that may have made up for a span of ticks, newest first."""
        with self._reads.open_at(0) as (view, _):
            first_ms, last_ms = due_range(view, stored_job(view, job_id), span)
        selection = Selection(job_id=job_id, from_id=bound_at(first_ms), before_id=bound_at(last_ms + 1))
        return (await self._history.fill_page(selection, MAKE_UP_RUNS_MAX, 0))[0].runs

    async def _group_holders(self, runs: Sequence[Run]) -> list[Run]:
        """Return runs that fill the group for which one of `runs` waits. They have no index, so the search is timed."""
        waiting = next((run for run in runs if run.waits_for is WaitsFor.GROUP), None)
        if waiting is None or waiting.turn is None:
            return []
        found: list[Run] = []
        async with self._reads.scan_at(0) as (view, _):
            group, until_s = view.group(waiting.team, waiting.turn.group), self._clock.monotonic() + SEARCH_S
            if group is None or group.is_open or group.paused:
                return []
            async for run_id in in_turns(view.run_index().unfinished([RunState.RUNNING])):  # It includes all claims.
                run = view.run(run_id) if run_id else None
                if run and run.turn and (run.team, run.turn.group) == (group.team, group.name):
                    found.append(run)
                if len(found) == min(group.running, HOLDERS_MAX) or self._clock.monotonic() > until_s:
                    break
        return found

    async def _runs(self, run_ids: Iterable[str]) -> list[Run]:
        """Return those of the runs that have not expired."""
        runs = []
        for run_id in run_ids:
            with suppress(NotFound):
                runs.append((await self._history.get(run_id, "local"))[0])
        return runs
