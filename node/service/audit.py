"""The audit log service. A command's entry is written with it (core/proposer.py)."""

from collections.abc import Container, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import Unpack

from msgspec.structs import asdict

from node.interface.errors import Conflict, HoraeError, PreconditionFailed
from node.interface.jobs import JobName, JobRef
from node.interface.paging import Page, PageOptions
from node.service.core.base import BaseService, Dependencies
from node.service.core.paging import encode_cursor, in_turns, invalid_cursor
from node.service.core.proposer import in_slices, refusal_code
from node.service.core.reads import find_job
from node.service.denials import Denials
from statemachine.access.audit_actions import action_in, verb_in
from statemachine.access.audit_actor import TOKEN_PREFIX, actor_of
from statemachine.model.limits import AUDIT_OVERFLOW_MAX, INT_MAX
from statemachine.model.records import ANONYMOUS, CLUSTER_KEY, AuditEntry
from statemachine.model.tasks import is_call

SCAN_MAX = 4 * AUDIT_OVERFLOW_MAX
"""Entries scanned per page, in about a second. A filter finds an entry behind a flood on its first page."""
CONFLICTS = (Conflict, PreconditionFailed)
"""The refusals that a node records itself. The others are about the request or the node, not about a resource."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Subject:
    """The subject of a refused request: a job, a run, or anything else by its name."""

    job: JobRef | None = None
    run_id: str | None = None
    about: str = ""
    team: str | None = None


class AuditView(AuditEntry, frozen=True, kw_only=True):
    """An audit entry, and the number of later ones by the same caller and of the same kind that were removed."""

    removed_after: int = 0


@dataclass(frozen=True, kw_only=True, slots=True)
class AuditFilter:
    """Criteria for listing audit entries. An entry must match all that are set. `to_ms` is exclusive."""

    team: str | None = None
    caller_id: str | None = None
    """The ID, the actor or the name of the caller."""
    verb: str | None = None
    about: str | None = None
    from_ms: int | None = None
    to_ms: int | None = None

    def fits(self, entry: AuditEntry) -> bool:
        return (
            self.team in (None, entry.team)
            and (self.caller_id is None or _is_by(entry, self.caller_id))
            and self.verb in (None, action_in(entry), verb_in(entry))
            and self.about in (None, entry.about, entry.name)
            and (self.from_ms is None or entry.at_ms >= self.from_ms)
            and (self.to_ms is None or entry.at_ms < self.to_ms)
        )


def _is_by(entry: AuditEntry, caller: str) -> bool:
    if caller in (ANONYMOUS, CLUSTER_KEY) or (caller.startswith(TOKEN_PREFIX) and "/" in caller):
        # These select one actor, and not a token that was named like it.
        return caller == actor_of(entry.caller_id, entry.caller, entry.caller_team)
    return caller in (entry.caller_id, entry.caller)


ANY_CHANGE = AuditFilter()


class Audit(BaseService):
    """The audit log."""

    def __init__(self, deps: Dependencies) -> None:
        super().__init__(deps)
        self.denials = Denials(deps.proposer)

    async def list(self, *, where: AuditFilter = ANY_CHANGE, **page: Unpack[PageOptions]) -> Page[AuditView]:
        """List entries, newest first. A short or empty page can still have a next cursor."""
        index, before, limit = await self._reads.start_page("audit", page)
        if before is not None and not before.isdigit():
            raise invalid_cursor()
        items: list[AuditView] = []
        last = None
        async with self._reads.scan_at(index) as (view, read):
            entries = view.audit_entries(INT_MAX if before is None else int(before))
            async for entry in in_turns(islice(entries, SCAN_MAX)):
                if len(items) == limit:
                    break
                last = entry.number
                if where.fits(entry):
                    items.append(AuditView(**asdict(entry), removed_after=view.audit_removed_after(entry.number)))
            more = last is not None and next(view.audit_entries(last), None) is not None
        return Page(items=items, next_cursor=encode_cursor("audit", str(last)) if more else None, read=read)

    async def record_refusals(
        self, action: str, refusals: Sequence[tuple[Subject, HoraeError]], *, recorded: Container[JobRef] = ()
    ) -> None:
        """Record refusals that no command has, except those about the `recorded` jobs or a task's calls.

        Raise no error, because the caller must get the refusal itself.
        """
        new = [(subject, error) for subject, error in refusals if subject.job is None or subject.job not in recorded]
        await in_slices(lambda refusal: self._record(action, *refusal, recorded), new)

    async def _record(self, action: str, subject: Subject, error: HoraeError, recorded: Container[JobRef]) -> None:
        about, name, team = subject.run_id or subject.about, None, subject.team
        with suppress(HoraeError):
            with self._reads.open_at(0) as (view, _):
                job = None if subject.job is None else find_job(view, subject.job)
                run = None if subject.run_id is None else view.run(subject.run_id)
            if job is not None:
                if is_call(job) or job.job_id in recorded:
                    return
                about, name, team = job.job_id, job.name, job.team
            elif isinstance(subject.job, JobName):
                about, team = subject.job.name, subject.job.team
            elif subject.job is not None:
                about = subject.job
            elif run is not None:
                team = run.team
            await self._proposer.note(action, about, name=name, team=team, code=refusal_code(error))
