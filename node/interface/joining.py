"""The protocol of `horae cluster invite` and `horae cluster join`. It is internal, because its responses hold keys."""

from collections.abc import Mapping
from typing import Annotated

import msgspec

from node.base.config import NODE_ID
from statemachine.model.limits import ADDRESS_LENGTH_MAX, DAY_S

INVITE_PATH = "/internal/invite"
JOIN_PATH = "/internal/join"
JOINS_MAX = 8
"""The most uses of one token: all but one member of the largest cluster."""
LIFETIME_S_DEFAULT = 3600
LIFETIME_S_MAX = 7 * DAY_S

Setting = str | int | float | bool


class _Message(msgspec.Struct, frozen=True, kw_only=True):
    def __repr__(self) -> str:
        return f"<{type(self).__name__}>"


class InviteRequest(_Message, frozen=True, kw_only=True):
    """A request for a token that admits `nodes` machines."""

    nodes: Annotated[int, msgspec.Meta(ge=1, le=JOINS_MAX)]
    lifetime_s: Annotated[int, msgspec.Meta(ge=1, le=LIFETIME_S_MAX)]


class Invitation(_Message, frozen=True, kw_only=True):
    """A new join token. `servers` are the API addresses of the live members, starting with the one that responds."""

    token_id: str
    token: str
    nodes: int
    expires_at: str
    servers: list[str]


class JoinRequest(_Message, frozen=True, kw_only=True):
    """A machine's request to join. Without `node`, the cluster chooses its ID.

    `machine` is a random secret. A request that repeats it does not count as another machine.
    """

    machine: Annotated[str, msgspec.Meta(min_length=32, max_length=64)]
    raft: Annotated[str, msgspec.Meta(min_length=1, max_length=ADDRESS_LENGTH_MAX)]
    node: Annotated[str, msgspec.Meta(pattern=f"^{NODE_ID.pattern}")] | None = None


class NodeFiles(_Message, frozen=True, kw_only=True):
    """The CA and the settings that a member passes on. `other_settings` names those that belong to its machine."""

    ca: str
    ca_key: str
    settings: Mapping[str, Setting]
    other_settings: list[str]


class Admission(_Message, frozen=True, kw_only=True):
    """Everything that a new node needs. `peers` includes it, and `down` lists the other members that are not live."""

    cluster_id: str
    node: str
    peers: Mapping[str, str]
    down: list[str]
    keyring: str
    files: NodeFiles
