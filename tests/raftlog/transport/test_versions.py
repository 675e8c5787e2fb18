"""The cluster version check at the end of the peer handshake."""

from typing import Any

import pytest

from raftlog.base.wire import WireError
from raftlog.transport.connection import Versions, check_versions


@pytest.mark.parametrize(
    ("old", "new"), [((1, 1, 1), (1, 2, 1)), ((1, 2, 1), (2, 3, 2)), ((1, 2, 0), (2, 3, 0)), ((1, 2, 1), (1, 2, 2))]
)
def test_compatible_nodes_accept_each_other(old: Versions, new: Versions) -> None:
    check_versions(old, "new", list(new))
    check_versions(new, "old", list(old))


@pytest.mark.parametrize(("old", "new"), [((1, 1, 1), (1, 2, 2)), ((1, 1, 0), (1, 2, 2)), ((1, 1, 0), (2, 3, 0))])
def test_both_sides_name_the_node_to_upgrade(old: Versions, new: Versions) -> None:
    with pytest.raises(WireError, match="upgrade this node"):
        check_versions(old, "new", list(new))
    with pytest.raises(WireError, match="upgrade node old"):
        check_versions(new, "old", list(old))


@pytest.mark.parametrize("message", [None, {"type": "append_entries"}, [1, 1], [1, 1, "1"], [True, 1, 1]])
def test_other_messages_are_rejected(message: Any) -> None:
    with pytest.raises(WireError):
        check_versions((1, 1, 1), "n2", message)


@pytest.mark.parametrize(("own_state", "peer_state", "shown"), [(2, 0, "2"), (2, 3, "3"), (0, 0, "not set")])
def test_the_error_gives_both_ranges_and_the_cluster_version(own_state: int, peer_state: int, shown: str) -> None:
    with pytest.raises(WireError, match=f"1 to 2.* n2 .*3 to 4.* {shown};"):
        check_versions((1, 2, own_state), "n2", [3, 4, peer_state])
