"""Decide what a member with an old data directory does next, from the reports of the nodes that are connected now.

The old log is dropped, so the cluster continues from one member's state. That must be the *furthest* state of all
members. A node answers a request only after it has committed the state that contains the write, so that state has every
acknowledged write. A majority is not enough: the one node that applied a write may be the one that is missing. It may
even be a learner, which can commit an entry's state sooner than any member does, so running learners count too.

The decision remembers nothing, so a member can crash at any time. Two rules make that safe:

- A member commits only the furthest state. Once one has, its report tells the others which state that is.
- A member that has the furthest state stays available to those that are behind, and commits last.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

from raftlog.base.members import majority_of
from raftlog.base.messages import StatePoint, StoreReport, UpgradeReport


@dataclass(frozen=True, slots=True)
class Wait:
    reason: str
    missing: tuple[str, ...] = ()
    """The members that have to connect."""


@dataclass(frozen=True, slots=True)
class Copy:
    """Make the own state equal to that of `source`, and commit it."""

    source: str


@dataclass(frozen=True, slots=True)
class Commit:
    """Commit the own state."""


@dataclass(frozen=True, slots=True)
class StartEmpty:
    """Discard the own state, and get a snapshot from the upgraded majority, like a node with a new disk."""


Action = Wait | Copy | Commit | StartEmpty


def next_action(node: str, reports: Mapping[str, StoreReport]) -> Action:
    """Return the next action of `node`. `reports` has its own report and those of the connected nodes."""
    own = reports[node].upgrade
    assert own is not None, "this node has an old data directory"
    same_cluster = {name: report for name, report in reports.items() if report.cluster_id == reports[node].cluster_id}
    old = {name: report.upgrade for name, report in same_cluster.items() if report.upgrade is not None}
    members = _latest_members(own, old)
    deciders = _deciders(members, old)
    upgraded = sorted(name for name in deciders if name in same_cluster and name not in old)
    points = {name: old[name].point for name in deciders if name in old and old[name].has_joined}
    if upgraded:
        furthest = next(filter(None, (same_cluster[name].upgraded_at for name in upgraded)), None)
    elif wait := _wait_for(deciders - points.keys(), members, reports):
        return wait
    else:
        furthest = _furthest(points.values())
    if furthest is not None and (wait := _wait_if_split(furthest, {**points, node: own.point}, upgraded)):
        return wait
    holders = sorted(name for name, point in points.items() if point == furthest)
    if own.has_joined and own.point == furthest:
        return _commit_last(members, behind=points.keys() - holders, ready=[*holders, *upgraded])
    if own.has_joined and holders:
        return Copy(holders[0])
    if len(set(upgraded) & set(members)) >= majority_of(members):
        return StartEmpty()
    return _wait_for_majority(members, [*points, *upgraded])


def _latest_members(own: UpgradeReport, old: Mapping[str, UpgradeReport]) -> tuple[str, ...]:
    """Follow the membership from state to state, because a node that is behind may have missed a change."""
    latest = own
    for name, report in sorted(old.items(), key=lambda item: item[1].point.applied_index):
        is_member = name in latest.members or name in latest.added
        if is_member and report.point.applied_index > latest.point.applied_index:
            latest = report
    return latest.members


def _deciders(members: Collection[str], old: Mapping[str, UpgradeReport]) -> set[str]:
    """Return the nodes that may have the furthest state: the members, and the learners that were running or joining."""
    return {*members, *(added for name in members if name in old for added in old[name].added)}


def _furthest(points: Iterable[StatePoint]) -> StatePoint:
    """Return the point with the highest index. If replicas have diverged there, the more common state wins."""
    counts = Counter(points)
    return max(counts, key=lambda point: (point.applied_index, counts[point], point.digest))


def _wait_for(unknown: Collection[str], members: Collection[str], reports: Mapping[str, StoreReport]) -> Wait | None:
    if empty := sorted(name for name in unknown if name in reports):
        return Wait(
            f"the data directory of {', '.join(empty)} is empty or incomplete, so the last writes may be lost; run "
            "the previous release on all members until each is ready, and then upgrade again"
        )
    if missing_members := sorted(name for name in unknown if name in members):
        return Wait(
            "all members must run this release before the data is converted; stop each one and start it with this "
            "release, or remove a member that is gone for good with the previous release",
            missing=tuple(missing_members),
        )
    if unknown:
        return Wait(
            "a learner that was running may have the last writes; start it with this release or, if it is gone for "
            "good, run the previous release on all members until it is no longer live, and then upgrade again",
            missing=tuple(sorted(unknown)),
        )
    return None


def _wait_if_split(furthest: StatePoint, points: Mapping[str, StatePoint], upgraded: Collection[str]) -> Wait | None:
    """Refuse to choose if some members went back to the previous release and continued without the upgraded ones."""
    ahead = sorted(name for name, point in points.items() if point.applied_index > furthest.applied_index)
    if not ahead or not upgraded:
        return None
    return Wait(
        f"{', '.join(ahead)} kept running the previous release after the upgrade of {', '.join(upgraded)}, so their "
        "data differs; move away the data directories of the side that you do not want to keep"
    )


def _commit_last(members: Collection[str], behind: Collection[str], ready: Collection[str]) -> Action:
    if behind:
        return Wait(f"sending the last writes to {', '.join(sorted(behind))}")
    # Without a majority that has this state, the members that are behind could neither copy it nor elect a leader.
    if len(set(ready) & set(members)) < majority_of(members):
        return _wait_for_majority(members, ready)
    return Commit()


def _wait_for_majority(members: Collection[str], present: Collection[str]) -> Wait:
    missing = tuple(sorted(set(members) - set(present)))
    return Wait("the upgrade has begun, and needs a majority of the members to finish", missing=missing)
