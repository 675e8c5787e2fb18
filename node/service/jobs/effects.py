"""The wait for a change to become effective, and what the change did to runs.

A change to a job is *effective* once no node holds an unstarted claim that an earlier version created. Update, pause,
resume and delete wait for that before they return.
"""

import asyncio
import dataclasses
from collections.abc import Container, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from node.interface.errors import (
    HoraeError,
)
from node.interface.jobs import (
    JobChanged,
)
from node.policy.change_effects import dropped_runs, had_started
from node.service.core.paging import in_turns
from node.service.jobs.writes import (
    JobWriter,
)
from statemachine.model.limits import INT_MAX
from statemachine.model.records import (
    DISCONNECTED,
    JobChange,
    Run,
    RunState,
)
from statemachine.store.keys import job_id_of

EFFECTIVE_TIMEOUT_S = 12.0
"""Time to wait for a change to become effective. An unresponsive node's session expires sooner."""
EFFECTIVE_POLL_S = 0.02
EFFECTIVE_POLL_GROWTH = 1.5
EFFECTIVE_POLL_MAX_S = 0.25
"""Polling backs off, so that many concurrent changes do not add to the load."""
SLICE_MAX = 2_000
"""Claims scanned before yielding to the event loop."""
EVERY_VERSION = INT_MAX


class Effects(NamedTuple):
    """The effects of a change on the job's runs. See JobChanged."""

    effective: bool = True
    dropped_runs: int = 0
    already_started: bool = False


class EffectWaiter(JobWriter):
    """The base of the parts of the job service that change an existing job."""

    async def _changed(self, job_id: str, version: int, kinds: Container[JobChange] = ("edit",)) -> JobChanged:
        effects, index = await self._effects({job_id: version}, kinds)
        return dataclasses.replace(await self._read_back(job_id, index), **effects[job_id]._asdict())

    async def _batch_effects(
        self, versions: Mapping[str, int], kinds: Container[JobChange] = ("edit",)
    ) -> dict[str, Effects]:
        """Like `_effects`, but count a failed read as unconfirmed, so that a batch still reports its writes."""
        try:
            return (await self._effects(versions, kinds))[0] if versions else {}
        except HoraeError:
            return dict.fromkeys(versions, Effects(effective=False))

    async def _effects(
        self, versions: Mapping[str, int], kinds: Container[JobChange] = ("edit",)
    ) -> tuple[dict[str, Effects], int]:
        """Wait until the jobs' versions are effective. Return their effects by job ID, and the read index used.

        A request that changed nothing may be a repeat. It reports the last change again, if that is one of `kinds`.
        """
        pending, index = await self._wait_effective(versions)
        effects = {job_id: Effects(job_id not in pending) for job_id in versions}
        async with self._reads.scan_at(index) as (view, _):
            async for job_id, version in in_turns(versions.items()):
                is_delete = version == EVERY_VERSION
                job = view.job(job_id) if is_delete else view.job_version(job_id, version)
                if job is not None and (is_delete or (job.change and job.change in kinds)):
                    counts = dropped_runs(view, job if is_delete else replace(job, deleted_ms=None))
                    dropped = sum([count async for count in in_turns(counts)])
                    effects[job_id] = Effects(job_id not in pending, dropped, had_started(view, job))
        return effects, index

    async def _wait_effective(self, versions: Mapping[str, int]) -> tuple[set[str], int]:
        """Wait until no run from before its job's version in `versions` is claimed but unstarted.

        Return the IDs of the jobs for which that timed out, and the read index used. Such runs are no longer
        dispatched, so only the current claims matter. A claimed run that has just started reports that within a second.
        """
        deadline_s = self._clock.monotonic() + EFFECTIVE_TIMEOUT_S
        pause_s = EFFECTIVE_POLL_S
        index = await self._reads.read_index()
        claims = await self._old_claims(versions, index)
        while (claims := self._still_unstarted(claims, index)) and self._clock.monotonic() <= deadline_s:
            await asyncio.sleep(pause_s)
            pause_s = min(pause_s * EFFECTIVE_POLL_GROWTH, EFFECTIVE_POLL_MAX_S)
        return set(map(job_id_of, claims)), index

    async def _old_claims(self, versions: Mapping[str, int], index: int) -> dict[str, int]:
        """Return the fencing token of each unstarted claim from before its job's version, by run ID."""
        claims = {}
        async with self._reads.scan_at(index) as (view, _):
            for number, run_id in enumerate(view.claims_of_jobs(versions), start=1):
                run = None if run_id is None else view.run(run_id)
                if run is not None and _is_unstarted(run) and _is_affected(run, versions[run.job_id]):
                    claims[run.run_id] = run.token
                if number % SLICE_MAX == 0:
                    await asyncio.sleep(0)
        return claims

    def _still_unstarted(self, claims: dict[str, int], index: int) -> dict[str, int]:
        """Return the claims that still have not started. A run claimed again has a new token and is left out."""
        with self._reads.open_at(index) as (view, _):
            runs = [view.run(run_id) for run_id in claims]
        return {run.run_id: run.token for run in runs if run and _is_unstarted(run) and run.token == claims[run.run_id]}


def _is_unstarted(run: Run) -> bool:
    return run.state is RunState.CLAIMED and run.session != DISCONNECTED


def _is_affected(run: Run, version: int) -> bool:
    return version == EVERY_VERSION or run.job_version < version
