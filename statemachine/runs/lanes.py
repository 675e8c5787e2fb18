"""Assign waiting runs to lanes.

A lane is a priority class (0 is priority 9) and a *need*: the kind of the target, whether the target is slow, and the
nodes that can run it (placement.py). `keys.waiting_key` turns a lane into a position in the `waiting` table.

    class byte, kind and flags byte, [8 bytes: placement digest]
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from statemachine.model.records import Job, Run
from statemachine.store.apply_context import Work
from statemachine.store.keys import KIND_MASK, KINDS, LANE_SLOW

_CODES = {kind: code for code, kind in enumerate(KINDS)}


def lane_of(work: Work, job: Job) -> bytes:
    """Return the lane for a run of this job."""
    flags = _CODES[job.target.__struct_config__.tag]  # type: ignore[index]
    if flags and work.targets.is_slow(job):
        flags |= LANE_SLOW
    return _lane(work, job.priority, flags, job.run_on)


def waiting_fields(work: Work, run: Run) -> dict[str, Any]:
    """Return the current `lane` and `run_on` of a run. A run of an older job version keeps its own requirements."""
    job = work.job(run.job_id)
    if job is not None and job.version == run.job_version:
        return {"lane": lane_of(work, job), "run_on": job.run_on}
    flags = run.lane[1] & (KIND_MASK | LANE_SLOW) if run.lane else 0
    return {"lane": _lane(work, run.priority, flags, run.run_on)}


def _lane(work: Work, priority: int, flags: int, selector: Mapping[str, str]) -> bytes:
    if not selector:
        return bytes((9 - priority, flags))
    placement = work.topology.place(selector)
    return bytes((9 - priority, flags | placement.flag)) + placement.digest
