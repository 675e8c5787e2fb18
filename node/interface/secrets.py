"""Secret requests and metadata."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

import msgspec

from statemachine.model.fields import doc
from statemachine.model.limits import TEAM_LENGTH_MAX

SECRET_VALUE_CHARS_MIN = 4
"""Shorter values cannot be masked reliably in attempt output."""
SECRET_VALUE_BYTES_MAX = 16 * 1024


class SecretRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to create or replace a secret."""

    value: Annotated[
        str,
        doc(
            "Secret value. The API never returns it.",
            "Value",
            min_length=SECRET_VALUE_CHARS_MIN,
            max_length=SECRET_VALUE_BYTES_MAX,
        ),
    ]
    team: Annotated[
        str | None,
        doc(
            "Owning team. Defaults to the token's team, or `default`.", "Team", min_length=1, max_length=TEAM_LENGTH_MAX
        ),
    ] = None

    def __repr__(self) -> str:
        """Omit the value, so that it cannot leak into logs."""
        return f"SecretRequest(team={self.team!r})"


@dataclass(frozen=True, kw_only=True, slots=True)
class SecretView:
    """A secret's metadata."""

    name: str
    team: str
    version: int
    created_ms: int
    updated_ms: int
