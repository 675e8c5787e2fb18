"""Deduplicate proposals by (node, incarnation, seq), so that each is applied once.

Replies are stored until the proposer acknowledges them, and a repeat gets the stored replies. An acknowledged proposal,
or one from an older incarnation, is rejected.
"""

import re
from collections.abc import Sequence
from typing import Protocol

from statemachine.model.limits import INT_MAX, NODE_LENGTH_MAX, PROPOSAL_COMMANDS_MAX, RESULTS_KEPT_MAX
from statemachine.model.records import Proposer
from statemachine.protocol.codec import decode_proposer, decode_replies, encode
from statemachine.store.checksums import Transaction
from statemachine.store.keys import SEPARATOR, U64, session_prefix
from statemachine.store.tables import Tables

_NODE = re.compile(rf"[0-9A-Za-z._-]{{1,{NODE_LENGTH_MAX}}}", re.ASCII)


class Proposal(Protocol):
    """The fields of raftlog's `Proposal` that the state machine uses."""

    @property
    def node(self) -> str: ...
    @property
    def incarnation(self) -> int: ...
    @property
    def seq(self) -> int: ...
    @property
    def acknowledged(self) -> int: ...
    @property
    def commands(self) -> Sequence[bytes]: ...


def rejection_code(transaction: Transaction, tables: Tables, proposal: Proposal) -> str | None:
    """Return the error code that rejects the whole proposal, or None if it is acceptable."""
    if not _is_wellformed(proposal):
        return "malformed"
    last = _proposer(transaction, tables, proposal.node)
    if last is None or last.incarnation < proposal.incarnation:
        return None
    if last.incarnation > proposal.incarnation:
        return "stale_incarnation"
    return "stale_proposal" if proposal.seq <= last.acknowledged else None


def last_incarnation(transaction: Transaction, tables: Tables, node: str) -> int:
    """Return the node's latest incarnation that has proposed anything, or 0."""
    last = _proposer(transaction, tables, node)
    return 0 if last is None else last.incarnation


def newest_incarnation(transaction: Transaction, tables: Tables) -> int:
    """Return the highest incarnation of any proposer, or 0."""
    proposers = (decode_proposer(value) for _, value in transaction.cursor(db=tables.proposers))
    return max((proposer.incarnation for proposer in proposers), default=0)


def stored_result(transaction: Transaction, tables: Tables, proposal: Proposal) -> Sequence[bytes] | None:
    """Return the stored replies, or None if the proposal has not been applied."""
    return transaction.read(_result_key(proposal, proposal.seq), tables.results, decode_replies)


def store_result(transaction: Transaction, tables: Tables, proposal: Proposal, replies: Sequence[bytes]) -> None:
    """Store the replies, and delete those that the proposer has acknowledged."""
    last = _proposer(transaction, tables, proposal.node)
    now = Proposer(incarnation=proposal.incarnation, acknowledged=_floor(proposal, last))
    if now != last:
        transaction.put(proposal.node.encode(), encode(now), db=tables.proposers)
        _delete_results(transaction, tables, proposal.node, _result_key(proposal, now.acknowledged))
    transaction.put(_result_key(proposal, proposal.seq), encode(tuple(replies)), db=tables.results)


def _floor(proposal: Proposal, last: Proposer | None) -> int:
    """Return the sequence number up to which results are deleted."""
    floor = max(0, min(proposal.acknowledged, proposal.seq - 1), proposal.seq - RESULTS_KEPT_MAX)
    return max(floor, last.acknowledged) if last is not None and last.incarnation == proposal.incarnation else floor


def _delete_results(transaction: Transaction, tables: Tables, node: str, until: bytes) -> None:
    """Delete the node's results up to this key, including those of older incarnations."""
    cursor = transaction.cursor(db=tables.results)
    found = cursor.set_range(node.encode() + SEPARATOR)
    while found and cursor.key() <= until:
        found = cursor.delete()


def _proposer(transaction: Transaction, tables: Tables, node: str) -> Proposer | None:
    return transaction.read(node.encode(), tables.proposers, decode_proposer)


def _result_key(proposal: Proposal, seq: int) -> bytes:
    return session_prefix(proposal.node, proposal.incarnation) + U64.pack(seq)


def _is_wellformed(proposal: Proposal) -> bool:
    return (
        _NODE.fullmatch(proposal.node) is not None
        and 0 <= proposal.incarnation <= INT_MAX
        and 0 < proposal.seq <= INT_MAX
        and len(proposal.commands) <= PROPOSAL_COMMANDS_MAX
    )
