"""The audit log service. Entries are written by core/proposer.py."""

from __future__ import annotations

from itertools import islice
from typing import Unpack

from node.interface import (
    ANY_CHANGE,
    AuditFilter,
    Page,
    PageOptions,
)
from node.service.core.base import BaseService
from node.service.core.cursors import encode_cursor, invalid_cursor
from statemachine.model.limits import INT_MAX
from statemachine.model.records import (
    AuditEntry,
)

SCAN_MAX = 10_000
"""Entries scanned per page, so a selective filter yields short pages."""


class Audit(BaseService):
    """Implements AuditService."""

    async def list(self, *, where: AuditFilter = ANY_CHANGE, **page: Unpack[PageOptions]) -> Page[AuditEntry]:
        index, before, limit = await self._reads.start_page("audit", page)
        if before is not None and not before.isdigit():
            raise invalid_cursor()
        items: list[AuditEntry] = []
        last = None
        with self._reads.open_at(index) as (view, read):
            for entry in islice(view.audit_entries(INT_MAX if before is None else int(before)), SCAN_MAX):
                if len(items) == limit:
                    break
                last = entry.number
                if where.fits(entry):
                    items.append(entry)
            more = last is not None and next(view.audit_entries(last), None) is not None
        return Page(items=items, next_cursor=encode_cursor("audit", str(last)) if more else None, read=read)
