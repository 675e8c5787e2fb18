"""A change on its way through the log: proposed once, and honest about whether it may have happened."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from dataclasses import dataclass, field
from typing import TypeVar

from node.base.clock import Clock
from node.interface import (
    AuditAction,
    Conflict,
    DiskFull,
    FieldError,
    HoraeError,
    Invalid,
    OutcomeUnknown,
    Overloaded,
    Quarantined,
    TooLarge,
    Unauthorized,
    Unavailable,
)
from node.interface.access import CALLER
from node.interface.errors import TargetNotGranted
from node.interface.shared_limit import SharedLimit
from node.service.core.audit import with_caller
from node.service.core.reads import Reads
from raftlog.base import errors as log_errors
from raftlog.base.interface import Lane, Log
from statemachine.protocol.codec import decode_reply, encode_command
from statemachine.protocol.commands import AnyReply, Command, NoteAction

WRITE_TIMEOUT_S = 10.0
CLIENT_BYTES_MAX = 512 * 1024
"""Client commands in the log's queue at once. That queue is FIFO, so a tenant's backlog waits outside of it."""


@dataclass(frozen=True, kw_only=True, slots=True)
class WriteDependencies:
    """What writes take from outside."""

    clock: Clock
    make_id: Callable[[], str]
    random: Callable[[], float]
    allow_link_local: bool = False
    client_lane: SharedLimit = field(default_factory=lambda: SharedLimit("pending changes", CLIENT_BYTES_MAX))


class Proposing:
    """What every writing part of the scheduler stands on."""

    def __init__(self, *, log: Log, reads: Reads, sources: WriteDependencies) -> None:
        self._log = log
        self._reads = reads
        self._sources = sources

    def make_id(self) -> str:
        """An identifier that no other node makes."""
        return self._sources.make_id()

    def _lane_of_what_makes_room(self) -> Lane:
        """While clients are refused for want of room on the disks, what frees some is the node's own work."""
        return Lane.WORK if self._log.status.rejects_clients else Lane.CLIENT

    async def note(self, verb: AuditAction, about: str = "") -> None:
        """Record what a caller asks for that is done beside the log: before it is, so that nothing is done unseen."""
        if CALLER.get() is not None:
            expect_ok(await self.propose(NoteAction(now_ms=self._sources.clock.wall_ms(), verb=verb, about=about)))

    async def propose(self, command: Command, *, lane: Lane = Lane.CLIENT) -> AnyReply:
        try:
            data = encode_command(with_caller(command))
            deadline_s = self._sources.clock.monotonic() + WRITE_TIMEOUT_S
            async with self._sources.client_lane.wait_and_hold(len(data)) if lane is Lane.CLIENT else nullcontext():
                timeout_s = deadline_s - self._sources.clock.monotonic()
                reply = decode_reply(await self._log.propose(data, lane=lane, timeout_s=timeout_s))
        except log_errors.LogError as error:
            raise _translated(error) from error
        if reply.code == "internal_error":
            raise HoraeError("The request caused an internal error and was rolled back. See the node's log.")
        if reply.code == "token_required":
            raise Unauthorized
        return reply


def other_body() -> Conflict:
    return Conflict("The idempotency key was used before with another body; use a new key for a new request.")


def unknown_calendar(reply: AnyReply) -> Invalid:
    message = f"there is no calendar {reply.detail}; PUT /v1/calendars/{reply.detail} makes it"
    return Invalid(errors=[FieldError(path="exclude_calendars", message=message)])


def expect_ok(reply: AnyReply) -> None:
    """Admission lets nothing through that the state machine calls malformed; if it does, say what it said."""
    if reply.code == "malformed":
        raise Invalid(reply.detail)
    if reply.code == "target_not_granted":
        raise TargetNotGranted.of_field("target.type", str(reply.detail))
    if reply.code == "clock_off":
        raise Unavailable("Nothing was done: the clock of this node is far from the others', which may be starting.")
    if reply.code == "quarantined":
        raise Quarantined
    if reply.code != "ok":
        raise HoraeError(f"The cluster refused the change: {reply.code}.")


def _translated(error: log_errors.LogError) -> HoraeError:
    match error:
        case log_errors.OutcomeUnknown():
            return OutcomeUnknown()
        case log_errors.CommandTooLarge():
            return TooLarge()
        case log_errors.LogOverloaded():
            return Overloaded()
        case log_errors.DiskFull():
            return DiskFull(f"Nothing was done: {error}. Deleting still works, and so does a node that has room.")
        case _:
            return Unavailable()


Seen = TypeVar("Seen")


async def seen_afterwards(done: str, look: Awaitable[Seen]) -> Seen:
    """Look at what a change has come to. It stands in the log, so a look that fails must not say that nothing was
    done."""
    try:
        return await look
    except HoraeError as error:
        if not error.definite:
            raise
        raise OutcomeUnknown(f"{done}, but this node cannot see now what came of it: {error}") from error
