"""Fetch the end of an attempt's log for an alert, from this node, the other members or the log store.

Secrets are masked before a log is stored, so the tail needs no further masking.
"""

import asyncio
from contextlib import suppress

import msgspec

from node.archive.peers import ArchivePeers, ReadLogTail
from node.interface.errors import HoraeError
from node.runlogs.store import RunLogs
from node.runlogs.truncated import TruncatedLog

TAIL_BYTES_MAX = 30_000
"""About the size of the largest message, an e-mail."""
TIMEOUT_S = 3.0
"""Time limit for the other members, and again for the log store. An alert is worth more than its log."""


class Tail(msgspec.Struct, frozen=True):
    """The end of a log. `retained_bytes` is the size of the stored log; a member may have only a worker's start."""

    output: bytes = b""
    retained_bytes: int = 0

    @classmethod
    def of(cls, log: TruncatedLog | None) -> Tail:
        return cls() if log is None else cls(log.text()[-TAIL_BYTES_MAX:], log.retained_bytes)


async def local_tail(logs: RunLogs, run_id: str, attempt: int) -> Tail:
    """Return the tail that this node has, which may be empty."""
    with suppress(HoraeError):
        return Tail.of(await logs.read(run_id, attempt))
    return Tail()


class LogTails:
    """Reader of log tails. It asks all members, because the state does not record which one has a worker's log."""

    def __init__(self, node: str, logs: RunLogs, peers: ArchivePeers) -> None:
        self._node = node
        self._logs = logs
        self._peers = peers

    async def read(self, run_id: str, attempt: int, log_bytes: int | None) -> Tail:
        """Return the tail of the longest copy that can be reached. `log_bytes` is the log's size, if it is known."""
        best = await local_tail(self._logs, run_id, attempt)
        wanted_bytes = 1 if log_bytes is None else log_bytes
        if best.retained_bytes >= wanted_bytes:
            return best
        request = ReadLogTail(run_id, attempt)
        reads = [
            asyncio.create_task(self._ask(node, request)) for node in self._peers.addresses() if node != self._node
        ]
        try:
            for read in asyncio.as_completed(reads):
                best = max(best, await read, key=lambda tail: tail.retained_bytes)
                if best.retained_bytes >= wanted_bytes:
                    return best
        finally:
            for task in reads:
                task.cancel()
        with suppress(HoraeError, TimeoutError):
            async with asyncio.timeout(TIMEOUT_S):
                archived = Tail.of(await self._logs.read_archived(run_id, attempt))
            return max(best, archived, key=lambda tail: tail.retained_bytes)
        return best

    async def _ask(self, node: str, request: ReadLogTail) -> Tail:
        with suppress(OSError, msgspec.DecodeError):
            async with asyncio.timeout(TIMEOUT_S):
                return msgspec.msgpack.decode(await self._peers.call(node, request), type=Tail)
        return Tail()
