"""Commit a command for one of the node's loops. API requests go through node/service/core/proposer.py instead."""

from raftlog.base.interface import Lane, Proposer
from statemachine.protocol.codec import decode_reply, encode_command
from statemachine.protocol.commands import AnyReply, Command

BATCH_EVERY_MS = 250
"""Interval at which a busy node proposes the commands that can wait. An entry costs far more than a command in it."""
BATCH_OFFSET_MS = 125
"""Offset of the batches from whole seconds, at which most runs start."""
BATCH_GAP_MS = 20
"""Shortest wait for the next batch, so that a timer that fires early does not cause two batches."""


def until_next_batch_s(wall_ms: int) -> float:
    """Return the seconds until the next batch. All nodes use the same instants, so their entries share commits."""
    return (BATCH_GAP_MS + (BATCH_OFFSET_MS - BATCH_GAP_MS - wall_ms) % BATCH_EVERY_MS) / 1000


async def commit(
    log: Proposer, command: Command, timeout_s: float, *, lane: Lane = Lane.WORK, flow: str = ""
) -> AnyReply:
    """Propose a command and return the state machine's reply, which may be a rejection. Raises LogError."""
    return decode_reply(await log.propose(encode_command(command), lane=lane, flow=flow, timeout_s=timeout_s))
