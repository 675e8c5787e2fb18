"""The record of a change that somebody asked for."""

from __future__ import annotations

from statemachine.model.records import Record


class AuditEntry(Record, frozen=True, kw_only=True):
    """Who changed what, when, and what came of it. What the change consisted of is not here: it may hold secrets."""

    number: int
    """Rises by one with each."""
    at_ms: int
    caller_id: str
    caller: str
    """The name of the token then; the token may be gone."""
    address: str
    verb: str
    """The command."""
    about: str = ""
    """The id or the name of what was to change."""
    name: str | None = None
    """What people call it, if that is not the same."""
    team: str | None = None
    version_before: int | None = None
    version_after: int | None = None
    """None: it has no versions, or is not there."""
    code: str = "ok"
    """'ok', or why it was refused."""
    caller_team: str | None = None
    """The team whose share of the audit log this entry uses; None for cluster-wide callers."""
