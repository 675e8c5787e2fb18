"""The output of a step, and the reference for messages between nodes.

Messages are dicts of msgpack values. Fields are integers in [0, 2**63) unless noted. Anything else is rejected.

    append_entries   term, commit_index, prevLogIdx, prevLogTerm, entries: [[payload: bytes, index, term], ...],
                     seq, last_index, confirmed_seq, founders (only until the follower has joined)
    next_node_idx    term, next_node_idx, seq, reset: bool, success: bool, joined: bool
                     The response to append_entries. `reset` means rejection, and `seq` echoes the request's.
    request_vote     term, last_log_index, last_log_term, transfer: bool (true in a leadership transfer)
    response_vote    term
    pre_vote         term, round, last_log_index, last_log_term, founders
    pre_vote_answer  term, round, granted: bool
    timeout_now      term
    snapshot_offer   term, snapshot, index, index_term, members or None
    snapshot_chunk   term, snapshot, chunk, data: bytes, digest: bytes (empty except in the last chunk)
    snapshot_answer  term, snapshot, ready: bool, chunk (the next one needed), next_index (0 while a snapshot is needed)
    propose          envelope: bytes                           A proposal forwarded to the leader; see envelope.py.
    result           incarnation, seq, replies: [bytes, ...]   The leader's response to it.
    barrier          id                                        A read index request; `id` is the round.
    barrier_result   id, index                                 The leader's response to it.
    members          members                                   The sender's view of the membership.
    cluster          the fields of `Store`                     The sender's cluster and store; see founding.py.
    hello            seen: position or None, damage: [at_ms, reason] or None    Opens a connection; see rollback.py.
    position         position: [incarnation, start_id, writes]                  The sender's durable progress.
    disk             low: bool                                 The sender's disk pressure; see disk_pressure.py.

`members` and `founders` (the initial members) map node IDs to addresses.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from msgspec import Struct

from raftlog.base.interface import Event, LogStatus
from raftlog.consensus.outbox import Outgoing
from raftlog.replica.proposals import Result
from raftlog.replica.read_index import ReadState


class AppliedEvents(NamedTuple):
    """The events of one topic produced by applying the entry at `applied_index`."""

    applied_index: int
    topic: str
    bodies: Sequence[bytes]


class Ready(Struct, frozen=True, kw_only=True):
    """The output of one step. See node.py for the order in which to handle it."""

    immediate: Sequence[Outgoing]
    held: Sequence[Outgoing]
    results: Sequence[Result]
    read_states: Sequence[ReadState]
    events: Sequence[AppliedEvents]
    status: LogStatus
    status_changed: bool
    """True if the role, leader, term, quorum, members or snapshots_received changed in this step."""


def grouped(applied_index: int, events: Sequence[Event]) -> list[AppliedEvents]:
    """Group events by topic, in order of each topic's first event."""
    by_topic: dict[str, list[bytes]] = {}
    for event in events:
        by_topic.setdefault(event.topic, []).append(event.body)
    return [AppliedEvents(applied_index, topic, bodies) for topic, bodies in by_topic.items()]
