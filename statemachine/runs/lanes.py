"""Assign waiting runs to lanes.

A lane is a priority class (0 is priority 9) and a *need*: the kind of the target, whether the target is slow, and the
nodes that can run it (store/ready_queue.py). `keys.waiting_key` turns a lane into a position in the `waiting` table.

    Encoding: priority class (1 byte), target kind and flags (1 byte), digest of the nodes (8 bytes, only with `run_on`)

The need of a node run has the digest of its one node instead. The run of a task has the names of its application and
task there, and waits in `task_queue`.
"""

from collections.abc import Mapping
from typing import Any

from statemachine.model.records import Job, Run, RunKind, WaitsFor
from statemachine.model.targets import TARGET_TYPES, TaskTarget
from statemachine.store.apply_context import ApplyContext
from statemachine.store.keys import KIND_MASK, LANE_PINNED, LANE_SLOW, node_digest
from statemachine.store.tasks import TASK_KIND, is_task_run, task_lane

_CODES = {kind: code for code, kind in enumerate(TARGET_TYPES)}


def lane_of(ctx: ApplyContext, job: Job, priority: int) -> bytes:
    """Return the lane for a run of this job that has this priority."""
    flags = _CODES[job.target.__struct_config__.tag]  # type: ignore[index]
    if type(job.target) is TaskTarget:
        return task_lane(priority, job.target)
    if flags and ctx.targets.is_slow(job):
        flags |= LANE_SLOW
    return _lane(ctx, priority, flags, job.run_on)


def taker_of(lane: bytes) -> WaitsFor:
    """Return what a run in this lane waits for once nothing else holds it back."""
    return WaitsFor.TASK_WORKER if lane[1:2] == TASK_KIND else WaitsFor.NODE


def waiting_fields(ctx: ApplyContext, run: Run) -> dict[str, Any]:
    """Return the current `lane` and `run_on` of a run. A run of an older job version keeps its own requirements."""
    job = ctx.job(run.job_id)
    if job is not None and job.version == run.job_version:
        lane, run_on = lane_of(ctx, job, run.priority), job.run_on
    else:
        # The dispatcher updates a task's outdated run, because the old task may have no worker.
        flags = run.lane[1] & (KIND_MASK | LANE_SLOW) if run.lane and not is_task_run(run) else 0
        lane, run_on = _lane(ctx, run.priority, flags, run.run_on), run.run_on
    if run.kind is RunKind.NODE:
        ctx.node(str(run.node))  # The dispatcher reads the queues of the workers that this apply has read.
        lane = bytes((lane[0], lane[1] | LANE_PINNED)) + node_digest(str(run.node))
    return {"lane": lane, "run_on": run_on}


def _lane(ctx: ApplyContext, priority: int, flags: int, selector: Mapping[str, str]) -> bytes:
    if not selector:
        return bytes((9 - priority, flags))
    placement = ctx.topology.place(selector)
    return bytes((9 - priority, flags | placement.flag)) + placement.digest
