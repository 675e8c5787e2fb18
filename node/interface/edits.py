"""Read a job's history: what made each version, and which of them changed its definition."""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Literal, NamedTuple

from node.interface.errors import Conflict, NotFound
from statemachine.model.job_spec import DEFINITION_FIELDS
from statemachine.model.records import Job

ChangeKind = Literal["create", "edit", "rollback", "pause", "resume", "reschedule"]

_STORED_AS = {
    "schedule": "expressions",
    "run_at": "run_at_ms",
    "starts_at": "starts_at_ms",
    "ends_at": "ends_at_ms",
    "misfire_grace_s": "own_grace_s",
}
VERSIONED_FIELDS = {name: _STORED_AS.get(name, name) for name in DEFINITION_FIELDS if name != "source"}
"""The fields that a diff shows and a rollback restores, with their attributes. `source` says who owns the job now."""


class Step(NamedTuple):
    """A version of a job, and the newest kept one before it."""

    before: Job | None
    job: Job

    @property
    def kind(self) -> ChangeKind:
        job = self.job
        if job.version == 1:
            return "create"
        if job.restored_version is not None:
            return "rollback"
        return "edit" if job.change is None or job.change == "describe" else job.change


def changed_fields(before: Job, job: Job) -> list[str]:
    """Return the API names of the top-level fields in which two definitions differ."""
    return [name for name, stored in VERSIONED_FIELDS.items() if before.whole(stored) != job.whole(stored)]


def edits_in(versions: Sequence[Job]) -> Iterator[tuple[Job, Job]]:
    """Yield the versions before and after each edit, oldest first."""
    return ((old, new) for old, new in pairwise(versions) if new.change != "reschedule" and changed_fields(old, new))


def find_pair(versions: Sequence[Job], first: int | None, second: int | None) -> tuple[Job, Job]:
    """Return two versions by number. `second` defaults to the current one, and `first` to that before its last edit.

    Raise NotFound for a version that is not kept, and Conflict if there is no such edit.
    """
    new = versions[-1] if second is None else _find(versions, second)
    if first is not None:
        return _find(versions, first), new
    if edits := [old for old, edited in edits_in(versions) if edited.version <= new.version]:
        return edits[-1], new
    raise Conflict(f"The job has no earlier definition. Its history begins at version {versions[0].version}.")


def _find(versions: Sequence[Job], number: int) -> Job:
    for job in versions:
        if job.version == number:
            return job
    problem = "is no longer kept" if 0 < number < versions[-1].version else "does not exist"
    raise NotFound(f"Version {number} of the job {problem}. Choose one from `horae job history`.")
