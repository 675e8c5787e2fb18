"""Commit a command for one of the node's loops. API requests go through node/service/core/proposer.py instead."""

from __future__ import annotations

from raftlog.base.interface import Lane, Proposer
from statemachine.protocol.codec import decode_reply, encode_command
from statemachine.protocol.commands import AnyReply, Command


async def commit(
    log: Proposer, command: Command, timeout_s: float, *, lane: Lane = Lane.WORK, flow: str = ""
) -> AnyReply:
    """Propose a command and return the state machine's reply, which may be a rejection. Raises LogError."""
    return decode_reply(await log.propose(encode_command(command), lane=lane, flow=flow, timeout_s=timeout_s))
