"""Resolve `run_on` selectors to sets of nodes.

Runs are queued by the set of nodes that their selector matches, not by the selector itself. Users can write any number
of selectors but cannot add nodes, so they cannot inflate the number of queues that the dispatcher reads. A pool of
stateless workers counts as one node.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from hashlib import blake2b
from typing import NamedTuple

from statemachine.model.workers import WorkerPool
from statemachine.protocol.codec import encode
from statemachine.store.keys import LANE_TAGGED, LANE_UNMATCHED, TAGS_BYTES

Tag = tuple[str, str]


class Placement(NamedTuple):
    """The sorted nodes that match a `run_on` selector, and the flag and digest that identify them in a queue key."""

    nodes: tuple[str, ...]
    flag: int
    digest: bytes


class Topology:
    """The tags of every node that ever had a session. Stopped nodes count, so that a restart moves no runs."""

    def __init__(self, tags_by_node: Mapping[str, Mapping[str, str]], pools: Mapping[str, WorkerPool]) -> None:
        tags_by_node = {**tags_by_node, **{pool_id: pool.tags for pool_id, pool in pools.items()}}
        self._pools = pools
        self._nodes_by_tag: dict[Tag, set[str]] = {}
        for node, tags in tags_by_node.items():
            for tag in tags.items():
                self._nodes_by_tag.setdefault(tag, set()).add(node)
        self._version = _digest(sorted((node, sorted(tags.items())) for node, tags in tags_by_node.items() if tags))
        self._placements: dict[tuple[Tag, ...], Placement] = {}

    @cached_property
    def tag_digests(self) -> list[bytes]:
        """The digests of all tags that some node has, sorted."""
        return sorted(map(_digest, self._nodes_by_tag))

    def place(self, selector: Mapping[str, str]) -> Placement:
        """Return the nodes that match a non-empty selector.

        If the selector has a tag that no node has, the result's digest identifies that tag. Otherwise it covers the
        matching nodes and all nodes' tags, so that the dispatcher notices any change of tags.
        """
        tags = tuple(sorted(selector.items()))
        if tags not in self._placements:
            self._placements[tags] = self._resolve(tags)
        return self._placements[tags]

    def _resolve(self, tags: tuple[Tag, ...]) -> Placement:
        for tag in tags:
            if tag not in self._nodes_by_tag:
                return Placement((), LANE_UNMATCHED, _digest(tag))
        found, selector = set.intersection(*(self._nodes_by_tag[tag] for tag in tags)), dict(tags)
        nodes = tuple(sorted(node for node in found if node not in self._pools or self._pools[node].matches(selector)))
        return Placement(nodes, LANE_TAGGED, _digest((self._version, nodes)))


def _digest(value: object) -> bytes:
    return blake2b(encode(value), digest_size=TAGS_BYTES).digest()
