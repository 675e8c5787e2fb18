"""The founding of a cluster, and the cluster ID that keeps different clusters apart.

A store that belongs to no cluster yet is either empty or restored from a backup. Nodes describe their stores to each
other in a `StoreReport`. A cluster is founded only when *every* initial member has been seen to belong to no
cluster and to have the same content. Two empty nodes therefore cannot outvote a survivor that has data. Members that
were added later may be missing from the configuration, so an empty store first gives them time to connect.

The founder is the member with the smallest ID among those that may bootstrap. Its random store ID becomes the cluster
ID. The stores that it saw cannot have voted before, so they may vote at once. Any other store takes the ID of the
first leader that it hears from, and catches up before it votes (see `Joining`).

No check here can tell a first start from the loss of every disk, or of a lone node's while later members are down. So
`bootstrap` must be an operator's act, and `horae serve` never takes it from a configuration file.
"""

import logging
from collections.abc import Callable
from math import inf
from typing import Final

from msgspec.structs import replace

from raftlog.base.config import Identity
from raftlog.base.errors import MessageRejected, other_cluster
from raftlog.base.messages import AppendEntries, Message, StoreReport
from raftlog.storage.meta import MetaStore

logger = logging.getLogger(__name__)

LOG_AFTER_S: Final = 5.0
"""Time that a reason for waiting must last to be logged. A node that joins a healthy cluster finds it sooner."""


def _is_empty(store: StoreReport) -> bool:
    return not (store.cluster_id or store.origin or store.is_rebuilding or store.upgrade)


class Founding:
    """One node's part in founding or finding its cluster. Writes are part of the tick's transaction.

    `on_founded` is called when this store turns out to be a founding store. An empty store founds no cluster
    before the monotonic time `wait_until_s`.
    """

    def __init__(
        self, identity: Identity, meta: MetaStore, on_founded: Callable[[], None], wait_until_s: float
    ) -> None:
        self._node = identity.node
        self._meta = meta
        self._on_founded = on_founded
        self._peers: dict[str, StoreReport] = {}
        self._survivors: dict[str, StoreReport] = {}
        """The peers that had a cluster's data when they disconnected from this empty store."""
        self._wait_until_s = None if meta.origin() else wait_until_s
        self._changed = False
        self._reason = ""
        self._log_at_s = inf
        self._own = StoreReport(
            cluster_id=meta.cluster_id(),
            store_id=meta.store_id(),
            origin=meta.origin(),
            may_found=not identity.learner and (identity.bootstrap or bool(meta.origin())),
            members=tuple(sorted(meta.initial_members())),
            founding_stores=meta.founding_stores(),
            is_rebuilding=identity.damage is not None,
            upgraded_at=meta.upgraded_at(),
        )
        self._founding_term = meta.founding_term()
        self._is_fixed = bool(identity.cluster_id)
        self._maybe_found()

    @property
    def cluster_id(self) -> str:
        return self._own.cluster_id

    @property
    def is_empty(self) -> bool:
        return _is_empty(self._own)

    def finds_no_data(self) -> bool:
        """Return whether all initial members and all other known nodes are empty, with no founding to come."""
        if not self.is_empty or len(self._initial_stores()) < len(self._own.members):
            return False
        stores = (self._own, *self._peers.values(), *self._survivors.values())
        return all(_is_empty(store) and not store.may_found for store in stores)

    def message(self, term: int) -> StoreReport | None:
        """Return the first message for a new connection, or None if the cluster ID is fixed by the configuration."""
        own = self._own if term == self._founding_term else replace(self._own, founding_stores=())
        return None if self._is_fixed else own

    def take_changed(self) -> bool:
        """Return True, once, if the peers need a new message. Send it only after the commit."""
        changed, self._changed = self._changed, False
        return changed

    def step(self, now_s: float) -> None:
        """Found the cluster if only the wait prevented it, and otherwise log the reason."""
        if self.cluster_id:
            return
        if self._wait_until_s is not None and now_s >= self._wait_until_s:
            self._wait_until_s = None
            self._maybe_found()
        self._log_waiting(now_s)

    def _log_waiting(self, now_s: float) -> None:
        """Log each lasting reason for waiting once. A rebuild has its own messages, with other remedies."""
        if (reason := self.waiting_reason()) != self._reason:
            self._reason, self._log_at_s = reason, now_s + LOG_AFTER_S
        if reason and now_s >= self._log_at_s and not self._own.is_rebuilding:
            self._log_at_s = inf
            logger.info("%s", reason)

    def forget(self, peer: str) -> None:
        store = self._peers.pop(peer, None)
        if store is not None and store.cluster_id and not (self.cluster_id or self._own.origin):
            self._survivors[peer] = store

    def receive(self, peer: str, store: StoreReport) -> None:
        """Handle a peer's report. Raises MessageRejected if it comes from another cluster."""
        self._peers[peer] = store
        self._survivors.pop(peer, None)
        if self.cluster_id:
            self._check(peer, store)
        elif store.cluster_id and self._own.store_id in store.founding_stores:
            self._found(store.cluster_id, store.founding_stores)
        else:
            self._maybe_found()

    def admits(self, peer: str, message: Message) -> bool:
        """Return whether to handle a message of any other type. Raises MessageRejected for another cluster's."""
        store = self._peers.get(peer)
        if self.cluster_id:
            if store is not None:
                self._check(peer, store)
            return True
        if not isinstance(message, AppendEntries):
            return True
        # An empty store can follow any leader, but a restored one only a leader whose history starts with its state.
        if store is None or not store.cluster_id or self._own.origin not in ("", store.origin):
            return False
        self._enter(store.cluster_id, store.origin, ())
        logger.info("%s found cluster %s, led by %s", self._node, store.cluster_id, peer)
        return True

    def waiting_reason(self) -> str:
        """Return why this node belongs to no cluster yet, and what to do about it. Empty once it does."""
        if self.cluster_id:
            return ""
        for peer, store in sorted((self._survivors | self._peers).items()):
            if obstacle := self._obstacle(peer, store):
                return obstacle
        stores = self._initial_stores()
        if not any(store.may_found for store in stores.values()):
            return (
                "this node has an empty data directory and is waiting for a leader; unless it is new, check that its "
                "disk is mounted, start the other members or restore a backup; only a cluster that was never founded "
                "needs --bootstrap"
            )
        missing = ", ".join(member for member in self._own.members if member not in stores)
        if not missing:
            return "a new cluster starts in a few seconds, unless a member of an existing cluster connects"
        return f"waiting for a leader, or for all initial members to start a new cluster (missing: {missing})"

    def _obstacle(self, peer: str, store: StoreReport) -> str:
        own = self._own
        if own.origin and peer not in own.members:
            return ""  # a leftover learner of the old cluster must not block a restore
        if store.cluster_id and own.origin not in ("", store.origin):
            return (
                f"this node was restored from a backup, but {peer} belongs to cluster {store.cluster_id}; restore "
                "every member, or move this node's data directory away to join that cluster"
            )
        if store.cluster_id:
            return (
                f"{peer} has the data of cluster {store.cluster_id} and this node does not, so it is waiting for that "
                "cluster's leader; if most members are lost for good, run `horae cluster recover` on a survivor"
            )
        if peer in own.members and store.is_rebuilding:
            return f"{peer} is rebuilding a damaged database, so this node is waiting for the cluster's leader"
        if peer in own.members and store.origin != own.origin:
            return f"{peer} and this node were not restored from the same backup; restore the same file on every member"
        if peer in own.members and store.members != own.members and (own.may_found or store.may_found):
            return (
                f"{peer} has the initial members {', '.join(store.members)}, but this node has "
                f"{', '.join(own.members)}; use the same --peers on every member"
            )
        return ""

    def _initial_stores(self) -> dict[str, StoreReport]:
        known = self._peers | {self._node: self._own}
        return {member: known[member] for member in self._own.members if member in known}

    def _maybe_found(self) -> None:
        stores = self._initial_stores()
        if self.cluster_id or self._wait_until_s is not None or len(stores) < len(self._own.members):
            return
        if self._survivors or any(self._obstacle(peer, store) for peer, store in self._peers.items()):
            return
        if min((member for member, store in stores.items() if store.may_found), default=None) == self._node:
            self._found(self._own.store_id, tuple(store.store_id for store in stores.values()))

    def _found(self, cluster_id: str, stores: tuple[str, ...]) -> None:
        self._enter(cluster_id, self._own.origin, stores)
        self._on_founded()
        logger.info("%s is a founding member of the new cluster %s", self._node, cluster_id)

    def _enter(self, cluster_id: str, origin: str, stores: tuple[str, ...]) -> None:
        self._own = replace(self._own, cluster_id=cluster_id, origin=origin, founding_stores=stores)
        self._meta.put_cluster(cluster_id, stores)
        self._founding_term = self._meta.founding_term()
        self._meta.put_origin(origin)
        self._changed = True

    def _check(self, peer: str, store: StoreReport) -> None:
        if store.cluster_id not in ("", self.cluster_id):
            raise MessageRejected(other_cluster(peer, store.cluster_id, self.cluster_id))
