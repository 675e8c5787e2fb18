"""The ready queue: runs that wait for a session with capacity, and the inputs that decide their lanes and nodes.

Most runs are queued and dispatched in the same apply, so new keys stay in memory and only the remainder is written to
`waiting`.

A prototype that bypassed the queue saved only 8% of apply time, and needed a second set of fairness rules.
"""

from bisect import bisect_left, insort
from collections.abc import Iterator, Mapping
from functools import cached_property
from hashlib import blake2b
from typing import Any, NamedTuple

import msgspec

from statemachine.model.limits import (
    PROBE_AFTER_MS_MAX,
    PROBE_AFTER_MS_MIN,
    SLOW_FROM,
    SLOW_UNTIL,
    TARGET_POINTS_MAX,
    UNREACHABLE_KEPT_MS,
    UNREACHABLE_MAX,
    UNREACHABLE_TEXT_MAX,
    URL_LENGTH_MAX,
)
from statemachine.model.records import Attempt, Job, TargetScore, Unreachable
from statemachine.model.workers import WorkerPool
from statemachine.protocol.codec import decode_depth, decode_target_score, decode_unreachable, encode
from statemachine.store.checksums import Transaction
from statemachine.store.keys import (
    LANE_END,
    LANE_TAGGED,
    LANE_UNMATCHED,
    TAGS_BYTES,
    UNMATCHED_START,
    pair_key,
    queue_of,
)
from statemachine.store.tables import DEPTH_KEY, Tables

PRIORITIES = 10
Tag = tuple[str, str]


class WaitingQueue:
    """One apply's view of the `waiting` table and its depth per priority."""

    def __init__(self, transaction: Transaction, tables: Tables) -> None:
        self._transaction = transaction
        self._tables = tables
        self._depth = read_depth(transaction, tables)
        self._depth_before = list(self._depth)
        self._stored = sum(self._depth)
        self._fresh: list[bytes] = []
        self._cursor: Any = None

    def __len__(self) -> int:
        return self._stored + len(self._fresh)

    def new_queues(self) -> Iterator[bytes]:
        """Yield one key for each need and team that gained a run in this apply, unless it waits for a missing tag."""
        index, end = 0, bisect_left(self._fresh, UNMATCHED_START)
        while index < end:
            yield self._fresh[index]
            index = bisect_left(self._fresh, queue_of(self._fresh[index]) + LANE_END)

    def add(self, key: bytes, priority: int) -> None:
        insort(self._fresh, key)
        self._depth[priority] += 1

    def holds(self, key: bytes) -> bool:
        """Return whether the queue has this key."""
        index = bisect_left(self._fresh, key)
        if index < len(self._fresh) and self._fresh[index] == key:
            return True
        return self._transaction.get(key, db=self._tables.waiting) is not None

    def restore(self, key: bytes, priority: int) -> None:
        """Put a missing key back into `waiting`, and increment the queue depth unless it still counts that key."""
        if self._transaction.count(self._tables.waiting) >= self._stored:
            self._stored += 1
            self._depth[priority] += 1
        self._transaction.put(key, b"", db=self._tables.waiting)

    def remove(self, key: bytes, priority: int) -> None:
        """Remove a key, which must be present."""
        self._depth[priority] -= 1
        index = bisect_left(self._fresh, key)
        if index < len(self._fresh) and self._fresh[index] == key:
            del self._fresh[index]
            return
        found = self._transaction.delete(key, db=self._tables.waiting)
        assert found, "a queued run must be in the ready queue"
        self._stored -= 1

    def discard(self, key: bytes) -> None:
        """Remove a row if it is present, without reading its run."""
        if self.holds(key):
            self.remove(key, PRIORITIES - 1 - key[len(queue_of(key))])

    def first_from(self, key: bytes) -> bytes | None:
        """Return the first key at or after `key`, in memory or stored."""
        index = bisect_left(self._fresh, key)
        fresh = self._fresh[index] if index < len(self._fresh) else None
        stored = self._first_stored(key) if self._stored else None
        if fresh is None or stored is None:
            return fresh or stored
        return min(fresh, stored)

    def flush(self) -> None:
        """Write the undispatched keys and the depth."""
        for key in self._fresh:
            self._transaction.put(key, b"", db=self._tables.waiting)
        if self._depth != self._depth_before:
            self._transaction.put(DEPTH_KEY, encode(self._depth), db=self._tables.meta)

    def _first_stored(self, key: bytes) -> bytes | None:
        if self._cursor is None:
            self._cursor = self._transaction.cursor(db=self._tables.waiting)
        return self._cursor.key() if self._cursor.set_range(key) else None


def read_depth(transaction: Transaction, tables: Tables) -> list[int]:
    """Return the number of waiting runs, indexed by priority."""
    value = transaction.get(DEPTH_KEY, db=tables.meta)
    return [0] * PRIORITIES if value is None else decode_depth(value)


class Placement(NamedTuple):
    """The sorted nodes that match a `run_on` selector, and the flag and digest that identify them in a queue key."""

    nodes: tuple[str, ...]
    flag: int
    digest: bytes


class Topology:
    """The tags of every node that ever had a session. Stopped nodes count, so that a restart moves no runs.

    Runs are queued by the set of nodes that their `run_on` selector matches, not by the selector itself. Users can
    write any number of selectors but cannot add nodes, so they cannot inflate the number of queues that the dispatcher
    reads. A pool of stateless workers counts as one node.
    """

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


class Targets:
    """The scores that detect slow targets, so that one that keeps timing out cannot take all of its team's slots.

    A target (the host of a URL, an image, a program) has a score that rises with each attempt that timed out, or nearly
    did, and falls with each that succeeded in time. While the score is high, its runs wait in separate lanes and hold a
    limited share of the slots. Scores are per team: a team can make any target time out by choosing a tiny timeout.
    """

    def __init__(self, transaction: Transaction, tables: Tables) -> None:
        self._transaction = transaction
        self._tables = tables
        self._scores: dict[tuple[str, str], TargetScore] = {}
        self._changed: set[tuple[str, str]] = set()
        self._has_any: bool | None = None

    def has_any(self) -> bool:
        """Return whether any target has a score."""
        if self._has_any is None:
            self._has_any = self._transaction.count(self._tables.targets) > 0
        return self._has_any

    def is_slow(self, job: Job) -> bool:
        """Return whether the job's target is slow for the job's team."""
        name = job.target.destination() if self.has_any() else None
        return name is not None and self._score(job.team, name).slow

    def add(self, team: str, name: str, points: int) -> None:
        """Add `points`, which may be negative, to a target's score."""
        before = self._score(team, name)
        score = min(max(before.score + points, 0), TARGET_POINTS_MAX)
        slow = score >= SLOW_FROM or (before.slow and score > SLOW_UNTIL)
        if (score, slow) != (before.score, before.slow):
            self._scores[team, name] = msgspec.structs.replace(before, score=score, slow=slow)
            self._changed.add((team, name))
            self._has_any = True

    def flush(self) -> None:
        for team, name in sorted(self._changed):
            score = self._scores[team, name]
            if score.score:
                self._transaction.put(pair_key(team, name), encode(score), db=self._tables.targets)
            else:
                self._transaction.delete(pair_key(team, name), db=self._tables.targets)

    def _score(self, team: str, name: str) -> TargetScore:
        score = self._scores.get((team, name))
        if score is None:
            value = self._transaction.get(pair_key(team, name), db=self._tables.targets)
            score = TargetScore(target=name[:URL_LENGTH_MAX]) if value is None else decode_target_score(value)
            self._scores[team, name] = score
        return score


class Reachability:
    """The targets that some nodes cannot reach, so that dispatch can avoid those nodes (dispatch/reroute.py).

    A failure counts only once another node has reached the target for the same run, so a target that is down leaves no
    trace. Entries are per team and target, because a target can choose which nodes it refuses.
    """

    def __init__(self, transaction: Transaction, tables: Tables) -> None:
        self._transaction = transaction
        self._tables = tables
        self._teams: dict[str, dict[str, dict[str, Unreachable]]] = {}
        """The entries that this apply has read, by team, target and node."""
        self._changed: set[str] = set()
        self.has_any = transaction.count(tables.unreachable) > 0

    def of(self, job: Job, now_ms: int) -> Mapping[str, Unreachable]:
        """Return the nodes that cannot reach the job's target."""
        targets = self._targets(job.team, now_ms)
        return targets.get(target_name(job), {}) if targets else {}

    def note_reached(self, job: Job, node: str, failures: list[Attempt], started_ms: int, now_ms: int) -> None:
        """Note that a node has reached the target, unlike the nodes of the same run's `failures`."""
        if not failures and node not in self.of(job, now_ms):
            return
        name = target_name(job)
        entries = self._targets(job.team, now_ms).setdefault(name, {})
        if node in entries and entries[node].last_ms <= started_ms:  # A long call may have connected before the fault.
            del entries[node]
        for attempt in failures:
            if attempt.node != node:
                last_ms, known = attempt.finished_ms or now_ms, entries.get(attempt.node)
                since_ms = last_ms if known is None else min(known.since_ms, last_ms)
                entries[attempt.node] = Unreachable(
                    node=attempt.node,
                    target=name,
                    reached_by=node,
                    error=(attempt.detail or "")[:UNREACHABLE_TEXT_MAX],
                    since_ms=since_ms,
                    last_ms=last_ms if known is None else max(known.last_ms, last_ms),
                    probe_ms=_next_probe_ms(since_ms, now_ms),
                )
        self._changed.add(job.team)
        self.has_any = True

    def note_claim(self, job: Job, node: str, now_ms: int) -> None:
        """Put off the next probe if the node cannot reach the job's target, so that only this run is at risk."""
        if (entry := self.of(job, now_ms).get(node)) is not None and entry.probe_ms <= now_ms:
            probed = msgspec.structs.replace(entry, probe_ms=_next_probe_ms(entry.since_ms, now_ms))
            self._teams[job.team][entry.target][node] = probed
            self._changed.add(job.team)

    def flush(self) -> None:
        for team in sorted(self._changed):
            entries = [entry for by_node in self._teams[team].values() for entry in by_node.values()]
            entries.sort(key=lambda entry: (-entry.last_ms, entry.target, entry.node))
            if entries:
                self._transaction.put(team.encode(), encode(entries[:UNREACHABLE_MAX]), db=self._tables.unreachable)
            else:
                self._transaction.delete(team.encode(), db=self._tables.unreachable)

    def _targets(self, team: str, now_ms: int) -> dict[str, dict[str, Unreachable]]:
        if team not in self._teams:
            targets = self._teams[team] = {}
            for entry in self._transaction.load(team.encode(), self._tables.unreachable, decode_unreachable) or ():
                if is_recent(entry, now_ms):
                    targets.setdefault(entry.target, {})[entry.node] = entry
                else:
                    self._changed.add(team)
        return self._teams[team]


def target_name(job: Job) -> str:
    """Return the name of a job's target in `Unreachable`, such as "host example.com:8443"."""
    return (job.target.destination() or job.target_type)[:UNREACHABLE_TEXT_MAX]


def is_recent(entry: Unreachable, now_ms: int) -> bool:
    """Return whether an entry still applies. One from the far future was made under a wrong clock."""
    return abs(now_ms - entry.last_ms) < UNREACHABLE_KEPT_MS


def _next_probe_ms(since_ms: int, now_ms: int) -> int:
    """Return the time of the next probe. The interval is the age of the fault, so it doubles with each failure."""
    return now_ms + min(max(now_ms - since_ms, PROBE_AFTER_MS_MIN), PROBE_AFTER_MS_MAX)
