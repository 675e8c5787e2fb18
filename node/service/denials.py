"""Record the requests that a node refuses with 401 or 403, in its log and in the audit log.

Anybody can send such requests, so each *source* gets a few entries in a period, and then one that counts the rest. A
source is an authenticated caller, or else an address. The entries have an action of their own, so that they can never
replace another kind (statemachine/access/audit_retention.py).
"""

import asyncio
import logging
from contextlib import suppress
from dataclasses import dataclass

from node.base.tasks import Tasks
from node.interface.access import CALLER, AuditAction, Caller
from node.interface.audit_trail import REFUSED
from node.interface.errors import HoraeError
from node.service.core.proposer import Proposer
from statemachine.model.records import ANONYMOUS

PERIOD_S = 600.0
ENTRIES_MAX = 20
"""Requests of one source in a period that get an entry each."""
ADDRESSES_MAX = 10
"""Addresses that are sources of their own in a period. All further ones are one source."""
ACTION: AuditAction = "deny_request"
UNAUTHENTICATED_NAME = "unauthenticated"
UNAUTHENTICATED_ID = "client:unauthenticated"
"""The caller of a request without valid credentials. The colon tells `actor_of` that this is not a token."""
OTHER_ADDRESSES = "other addresses"

logger = logging.getLogger(__name__)


@dataclass(slots=True)
class _Source:
    caller: Caller
    requests: int = 0
    code: str = ""
    """The outcome of the last request."""


class Denials:
    """The refused requests of the current period."""

    def __init__(self, proposer: Proposer) -> None:
        self._proposer = proposer
        self._callers: dict[str, _Source] = {}
        self._addresses: dict[str, _Source] = {}
        self._tasks = Tasks()

    def record(self, caller: Caller | None, address: str, operation: str, error: HoraeError) -> None:
        """Record a refusal, without making its response wait for the Raft log.

        `operation` must contain nothing from the request, where a client may have put a token by mistake.
        """
        if not (self._callers or self._addresses):
            asyncio.get_running_loop().call_later(PERIOD_S, self._end_period)
        reason = str(error)
        if caller is None or caller.caller_id == ANONYMOUS:
            source, caller = self._source_at(address), _unauthenticated(address)
        else:
            source = self._callers.setdefault(caller.caller_id, _Source(caller))
            if error.status == 403:  # Its text may quote the request.
                reason = f"The caller has the role {caller.describe_roles()}."
        source.requests += 1
        source.code = "unauthorized" if error.status == 401 else "forbidden"
        if source.requests <= ENTRIES_MAX:
            self._write(caller, operation, source.code, reason)

    async def flush(self) -> None:
        """Record the counts of the current period, which a node that stops would lose."""
        self._end_period()
        await self._tasks.wait_idle()

    def _source_at(self, address: str) -> _Source:
        if address not in self._addresses and len(self._addresses) >= ADDRESSES_MAX:
            address = OTHER_ADDRESSES
        return self._addresses.setdefault(address, _Source(_unauthenticated(address)))

    def _end_period(self) -> None:
        sources = [*self._callers.values(), *self._addresses.values()]
        self._callers = {}
        self._addresses = {}
        for source in sources:
            if source.requests > ENTRIES_MAX:
                rest = f"{source.requests - ENTRIES_MAX} more requests"
                self._write(source.caller, rest, source.code, f"They came in the last {PERIOD_S / 60:g} minutes.")

    def _write(self, caller: Caller, about: str, code: str, reason: str) -> None:
        fields = {"caller": caller.name, "remote": caller.address, "outcome": code}
        logger.warning("denied %s of %r from %s (%s): %r", about, *fields.values(), reason, extra=fields)
        self._tasks.spawn(self._note(caller, about, code))

    async def _note(self, caller: Caller, about: str, code: str) -> None:
        CALLER.set(caller)
        REFUSED.set(None)  # The trail of the request is about conflicts.
        with suppress(HoraeError):  # Without a quorum, only the node's log has it.
            await self._proposer.note(ACTION, about, name=None, team=caller.team, code=code)


def _unauthenticated(address: str) -> Caller:
    return Caller(caller_id=UNAUTHENTICATED_ID, name=UNAUTHENTICATED_NAME, role="viewer", address=address)
