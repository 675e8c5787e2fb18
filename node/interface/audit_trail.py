"""The refusals that the audit log already has for the current request, so that none is recorded twice."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from node.interface.jobs import JobName, JobRef
from statemachine.access.audit_actions import is_provisional
from statemachine.protocol.commands import (
    ChangeJobs,
    ChangeJobsReply,
    Command,
    CreateJobs,
    CreateJobsReply,
    PutJob,
    Reply,
)

REFUSED: ContextVar[set[JobRef] | None] = ContextVar("refused", default=None)
"""For each refusal, the ID of its job and any new name, or "" if it is about something else."""


@contextmanager
def trail() -> Iterator[set[JobRef]]:
    """Collect the recorded refusals of the commands that are proposed meanwhile."""
    refused: set[JobRef] = set()
    previous = REFUSED.set(refused)
    try:
        yield refused
    finally:
        REFUSED.reset(previous)


def add_to_trail(command: Command, reply: Reply) -> None:
    """Remember a command's reply, if that is a refusal which the state machine records."""
    if (refused := REFUSED.get()) is None:
        return
    if isinstance(command, CreateJobs) and isinstance(reply, CreateJobsReply):
        for create, one in zip(command.creates, reply.replies, strict=False):
            add_to_trail(create, one)
    elif isinstance(command, ChangeJobs) and isinstance(reply, ChangeJobsReply):
        for change, result in zip(command.changes, reply.replies, strict=True):
            add_to_trail(change, result)
    elif reply.code in ("ok", "existing") or is_provisional(command, reply.code):
        return
    elif isinstance(command, PutJob):
        refused |= {command.job.job_id, JobName(command.job.team, command.job.name)}
    else:
        refused.add(getattr(command, "job_id", None) or "")
