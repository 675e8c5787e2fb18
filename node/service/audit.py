"""The audit log service. Entries are written by core/proposer.py."""

from dataclasses import dataclass
from itertools import islice
from typing import Unpack

from msgspec.structs import asdict

from node.interface.paging import Page, PageOptions
from node.service.core.base import BaseService
from node.service.core.paging import encode_cursor, in_turns, invalid_cursor
from statemachine.model.limits import AUDIT_OVERFLOW_MAX, INT_MAX
from statemachine.model.records import AuditEntry

SCAN_MAX = 4 * AUDIT_OVERFLOW_MAX
"""Entries scanned per page, in about a second. A filter finds an entry behind a flood on its first page."""


class AuditView(AuditEntry, frozen=True, kw_only=True):
    """An audit entry, and the number of later ones by the same caller and of the same kind that were removed."""

    removed_after: int = 0


@dataclass(frozen=True, kw_only=True, slots=True)
class AuditFilter:
    """Criteria for listing audit entries. An entry must match all that are set. `to_ms` is exclusive."""

    team: str | None = None
    caller_id: str | None = None
    """The ID or the name of the caller."""
    verb: str | None = None
    about: str | None = None
    from_ms: int | None = None
    to_ms: int | None = None

    def fits(self, entry: AuditEntry) -> bool:
        return (
            self.team in (None, entry.team)
            and self.caller_id in (None, entry.caller_id, entry.caller)
            and self.verb in (None, entry.verb)
            and self.about in (None, entry.about, entry.name)
            and (self.from_ms is None or entry.at_ms >= self.from_ms)
            and (self.to_ms is None or entry.at_ms < self.to_ms)
        )


ANY_CHANGE = AuditFilter()


class Audit(BaseService):
    """The audit log."""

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
