"""The commands about who changed what (audit.py)."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.model.limits import NAME_LENGTH_MAX
from statemachine.protocol.command_types import Command, Word


class Audited(Command, frozen=True, kw_only=True, tag="audited"):
    """A command that somebody asked for: it is applied, and its outcome recorded, or neither. The reply is its own.

    `command` is encoded as it would be alone. One that is itself Audited is refused as malformed."""

    caller_id: Word
    caller: Annotated[str, Meta(max_length=NAME_LENGTH_MAX)]
    address: Word
    command: bytes
    caller_team: Word | None = None


class NoteAction(Command, frozen=True, kw_only=True, tag="note_action"):
    """Changes nothing: in an Audited it records what is done beside the log."""

    verb: Word
    about: Word = ""
