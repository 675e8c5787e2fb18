"""The decisions of upgrading members, one at a time and in random interleavings with crashes."""

from random import Random

import pytest

from raftlog.base.messages import StatePoint, StoreReport, UpgradeReport
from raftlog.upgrade.plan import Commit, Copy, StartEmpty, Wait, next_action

THREE = ("a", "b", "c")
EMPTY = StoreReport("", "store", "", False, THREE)


def point(index, digest=b"same"):
    return StatePoint(index, digest)


def old(index, *, digest=b"same", members=THREE, added=(), has_joined=True):
    upgrade = UpgradeReport(point(index, digest), has_joined, members, added, None)
    return StoreReport("id", "store", "", False, members, upgrade=upgrade)


def upgraded(index=None):
    return StoreReport("id", "store", "", False, THREE, upgraded_at=index and point(index))


@pytest.mark.parametrize(
    ("reports", "action"),
    [
        ({"a": old(9, members=("a",))}, Commit()),
        ({"a": old(9), "b": old(9), "c": old(9)}, Commit()),
        ({"a": old(7), "b": old(8), "c": old(9)}, Copy("c")),
        ({"a": old(9, digest=b"z"), "b": old(9), "c": old(9)}, Copy("b")),
        ({"a": old(9), "b": upgraded(9)}, Commit()),
        ({"a": old(7), "b": upgraded(9), "c": old(9)}, Copy("c")),
        ({"a": old(7), "b": upgraded(9), "c": upgraded(9)}, StartEmpty()),
        ({"a": old(7), "b": upgraded(), "c": upgraded()}, StartEmpty()),
        ({"a": old(9, has_joined=False), "b": upgraded(9), "c": upgraded(9)}, StartEmpty()),
        # The learner d was running, so it may be the furthest, or the first to upgrade. It is no part of a majority.
        ({"a": old(9, added=("d",)), "b": old(9), "c": old(9), "d": old(10)}, Copy("d")),
        ({"a": old(9, added=("d",)), "b": old(9), "c": old(9), "d": upgraded(9)}, Commit()),
        ({"a": old(7, added=("d",)), "b": old(9), "c": old(9), "d": upgraded(9)}, Copy("b")),
        # Any other node that is no member has no say, however far it is.
        ({"a": old(9), "b": old(9), "c": old(9), "x": old(10)}, Commit()),
        ({"a": old(9), "b": old(9), "c": old(9), "x": upgraded(5)}, Commit()),
        # This node has missed the replacement of c by d.
        ({"a": old(7), "b": old(8, members=("a", "b", "d")), "d": old(9, members=("a", "b", "d"))}, Copy("d")),
        ({"a": old(7), "b": old(7, added=("d",)), "c": old(7), "d": old(8, members=(*THREE, "d"))}, Copy("d")),
    ],
)
def test_action(reports, action):
    assert next_action("a", reports) == action


@pytest.mark.parametrize(
    ("reports", "missing", "reason"),
    [
        ({"a": old(9), "b": old(9)}, ("c",), "all members"),
        ({"a": old(7), "b": old(9)}, ("c",), "all members"),
        ({"a": old(9), "b": old(9, added=("d",)), "c": old(9)}, ("d",), "a learner"),
        ({"a": old(9), "b": old(9), "c": EMPTY}, (), "of c is empty"),
        ({"a": old(9), "b": old(9), "c": old(9, has_joined=False)}, (), "of c is empty or incomplete"),
        ({"a": old(9), "b": old(9), "c": old(8)}, (), "to c"),
        ({"a": old(7), "b": upgraded(9)}, ("c",), "majority"),
        ({"a": old(7, added=("d",)), "b": upgraded(9), "d": upgraded(9)}, ("c",), "majority"),
        ({"a": old(9, members=tuple("abcde")), "b": upgraded(9)}, tuple("cde"), "majority"),
        ({"a": old(12), "b": upgraded(9), "c": upgraded(9)}, (), "a kept running"),
        ({"a": old(9), "b": upgraded(9), "c": old(12)}, (), "c kept running"),
    ],
)
def test_wait(reports, missing, reason):
    action = next_action("a", reports)
    assert isinstance(action, Wait)
    assert action.missing == missing
    assert reason in action.reason


def test_only_the_furthest_state_is_committed_whoever_is_reachable():
    for seed in range(300):
        upgrade_in_a_random_order(seed)


def upgrade_in_a_random_order(seed):
    random = Random(seed)
    members = tuple("abcde"[: random.choice((1, 2, 3, 4, 5))])
    learners = tuple("xy"[: random.randint(0, 2)])
    nodes = members + learners
    indexes = {name: random.randint(7, 9) for name in nodes}
    furthest = max(indexes.values())
    reports = {name: old(index, members=members, added=learners) for name, index in indexes.items()}

    def act(name, reachable):
        action = next_action(name, {other: reports[other] for other in {name, *reachable}})
        if isinstance(action, Commit | Copy):
            source = action.source if isinstance(action, Copy) else name
            assert reports[source].upgrade.point.applied_index == furthest
            reports[name] = upgraded(furthest)
        elif isinstance(action, StartEmpty):
            assert 2 * sum(reports[member].upgraded_at is not None for member in members) > len(members)
            reports[name] = upgraded()

    for name in random.choices(nodes, k=30):
        if reports[name].upgrade:
            act(name, [other for other in nodes if random.random() < 0.8])
    for name in nodes * len(nodes):
        if reports[name].upgrade:
            act(name, nodes)
    assert not any(report.upgrade for report in reports.values())
