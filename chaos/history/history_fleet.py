"""What there is to know of nodes as such, as values of a history: when they were away, who led, owned and voted,
and what they held."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True, kw_only=True, slots=True)
class BucketsGiven:
    """Buckets became a node's own: how many at once."""

    index: int
    node: str
    count: int


@dataclass(frozen=True, kw_only=True, slots=True)
class VoteSent:
    """A node asked for votes, or answered such a request: seen on the network."""

    at_s: float
    node: str
    what: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Absence:
    """A node was really not there: from when it was killed, ended or stopped (SIGSTOP) until it was started or went on;
    `until_s` is infinite if that never came."""

    node: str
    from_s: float
    until_s: float
    how: Literal["down", "paused"]
    process: Literal["both", "node", "log"] = "both"
    """paused: one of its two processes, or both."""


@dataclass(frozen=True, kw_only=True, slots=True)
class LeaderSeen:
    """From `at_s` on this was the leader that a majority knew; None: there was none."""

    at_s: float
    node: str | None
    term: int


@dataclass(frozen=True, kw_only=True, slots=True)
class Sample:
    """What one process of a node held: read from outside, now and then."""

    at_s: float
    node: str
    process: Literal["node", "log"]
    descriptors: int
    threads: int
    rss_bytes: int
    disk_bytes: int
    """Of the node's data directory: the same for both of its processes."""
