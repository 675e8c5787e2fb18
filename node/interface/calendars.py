"""Calendar requests."""

from __future__ import annotations

from typing import Annotated

import msgspec

from statemachine.model.fields import doc


class CalendarRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to create or replace a calendar."""

    days: Annotated[
        list[str], doc("Dates such as 2026-12-25, or inclusive ranges such as 2026-12-24/2027-01-01.", "Days")
    ]
    tz: Annotated[str | None, doc("Time zone of the days. Defaults to each job's own time zone.", "Time zone")] = None
