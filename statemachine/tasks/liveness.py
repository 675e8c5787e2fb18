"""Tell whether task workers are alive. They have no sessions, so only their polls show it."""

from statemachine.model.limits import TASK_WORKER_SILENT_MS
from statemachine.store.apply_context import ApplyContext


def silent_until_ms(ctx: ApplyContext) -> int:
    """Return the time after which a task's worker must have been seen to count as alive."""
    return ctx.age_cutoff_ms(TASK_WORKER_SILENT_MS)


def has_worker(ctx: ApplyContext, key: bytes) -> bool:
    """Return whether a live worker knows the task with this key."""
    task = ctx.tasks[key]
    return task.running > 0 or task.seen_ms > silent_until_ms(ctx)
