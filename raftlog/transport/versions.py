"""The cluster version check, which is the last step of a peer handshake."""

from __future__ import annotations

from typing import Any

from raftlog.base.wire import WireError

Versions = tuple[int, int, int]
"""The oldest and newest cluster version that a node supports, and the version of its state (0 if it has none)."""


def check_versions(own: Versions, peer: str, message: Any) -> None:
    """Raise WireError unless the nodes share a version and each supports the newer of their states' versions.

    `message` holds the peer's versions. Both sides reach the same verdict, so both log the reason.
    """
    if type(message) is not list or len(message) != len(own) or any(type(number) is not int for number in message):
        raise WireError("expected the peer's cluster versions")
    (own_min, own_max, own_state), (peer_min, peer_max, peer_state) = own, message
    if max(own_min, peer_min, own_state, peer_state) > min(own_max, peer_max):
        current = max(own_state, peer_state) or "not set"
        raise WireError(
            f"incompatible cluster versions: this node supports {own_min} to {own_max}, node {peer} supports "
            f"{peer_min} to {peer_max}, and the cluster version is {current}; "
            f"upgrade {'this node' if own_max < peer_max else f'node {peer}'} (docs/runbooks/upgrade.md)"
        )
