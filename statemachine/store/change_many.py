"""Pause, resume or delete many jobs in one command."""

from collections.abc import Callable
from typing import Any

from statemachine.protocol.commands import ChangeJobs, ChangeJobsReply, Command
from statemachine.store.apply_context import ApplyContext


def change_jobs(
    ctx: ApplyContext, command: ChangeJobs, handle: Callable[[ApplyContext, Command], Any]
) -> ChangeJobsReply:
    """Pass each change to `handle`. Their work on runs shares the budgets of the apply."""
    changes = ctx.each(command.changes, lambda change: change.job_id)
    return ChangeJobsReply(replies=tuple([handle(ctx, change) for change in changes]))
