"""The output of a step."""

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
    resets_connections: bool = False
    """True if the driver must close every peer connection and discard what it has yet to send."""


def grouped(applied_index: int, events: Sequence[Event]) -> list[AppliedEvents]:
    """Group events by topic, in order of each topic's first event."""
    by_topic: dict[str, list[bytes]] = {}
    for event in events:
        by_topic.setdefault(event.topic, []).append(event.body)
    return [AppliedEvents(applied_index, topic, bodies) for topic, bodies in by_topic.items()]
