"""The record of a secret: a text that targets of a team's jobs are given, and that nobody is shown."""

from __future__ import annotations

from statemachine.model.records import Record


class Secret(Record, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A team's secret, as its proposer sealed it: nothing here can open it, so neither log nor state nor copies of them
    hold its value."""

    team: str
    name: str
    sealed: bytes
    """For this team, name and version alone."""
    version: int = 1
    created_ms: int = 0
    updated_ms: int = 0
