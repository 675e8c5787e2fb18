"""One member's part in an upgrade. It takes the peers' messages and returns its own, without I/O besides LMDB."""

import logging
from collections.abc import Mapping
from typing import NamedTuple

from raftlog.base.config import Identity
from raftlog.base.errors import LogStartError, MessageRejected, other_cluster
from raftlog.base.members import Members
from raftlog.base.messages import Message, StatePoint, StateRequest, StateResponse, StoreReport
from raftlog.consensus.outbox import Outgoing
from raftlog.storage.disk import Disk
from raftlog.upgrade.interface import Converter, Exchange
from raftlog.upgrade.plan import Commit, Copy, StartEmpty, Wait, next_action
from raftlog.upgrade.store import OldStore, clear

logger = logging.getLogger(__name__)


class _Copying(NamedTuple):
    source: str
    exchange: Exchange


class UpgradingMember:
    """Converts the state at once, and commits it when the members have agreed.

    All writes are in one transaction, so the previous release can open the directory until `is_done`.
    """

    def __init__(self, *, identity: Identity, disk: Disk, converter: Converter) -> None:
        """Raises LogStartError for the store of another node or cluster, and LogCorrupted for a damaged one."""
        self._identity = identity
        self._disk = disk
        self._store = OldStore(disk, identity)
        self._state = converter.convert(disk.environment, disk.transaction)
        self._point = StatePoint(self._state.index, self._state.digest())
        self._reports = {identity.node: self._store.report(self._point, self._state.live_replicas())}
        self._outgoing: list[Outgoing] = []
        self._copying: _Copying | None = None
        self._wait = Wait("comparing its data with that of the other members")
        self.cluster_id = self._store.cluster_id
        self.is_done = False
        if not self.cluster_id:
            self._finish_alone()

    def peers_to_connect(self) -> Members:
        """Return every node that a connected node takes for a member, with the best known address."""
        peers = {**self._identity.addresses, **self._store.members}
        for report in self._reports.values():
            if report.upgrade is not None and report.upgrade.changed_members is not None:
                peers = {**report.upgrade.changed_members, **peers}
        return peers

    def waiting_reason(self, peer_errors: Mapping[str, str | None]) -> str:
        """Return what this node is doing. `peer_errors` says why each peer is not connected."""
        if self._copying is not None:
            return f"copying the last writes from {self._copying.source}"
        missing = [f"{peer} ({peer_errors.get(peer) or 'not connected'})" for peer in self._wait.missing]
        return f"waiting for {', '.join(missing)}: {self._wait.reason}" if missing else self._wait.reason

    # The methods of `PeerInput`. The transport delivers messages only from a peer's newest connection.

    def peer_connected(self, peer: str) -> int:
        self._outgoing.append(Outgoing(peer, self._reports[self._identity.node]))
        return 0

    def peer_disconnected(self, peer: str, *, connection: int) -> None:
        """Forget the peer's report. It may go back to the previous release, and apply more entries."""
        self._reports.pop(peer, None)
        self._outgoing = [outgoing for outgoing in self._outgoing if outgoing.peer != peer]
        if self._copying is not None and self._copying.source == peer:
            self._copying = None

    def receive(self, peer: str, message: Message, *, connection: int) -> None:
        """Handle a message. Those of Raft, which come from the members that have finished, are ignored."""
        if self.is_done:
            return
        match message:
            case StoreReport() if message.cluster_id not in ("", self.cluster_id):
                raise MessageRejected(other_cluster(peer, message.cluster_id, self.cluster_id))
            case StoreReport():
                self._reports[peer] = message
            case StateRequest():
                self._outgoing.append(Outgoing(peer, StateResponse(self._state.answer(message.data))))
            case StateResponse() if self._copying is not None and self._copying.source == peer:
                self._continue_copy(self._copying, message.data)

    def step(self) -> list[Outgoing]:
        """Take the next action, and return the messages to send."""
        if not self.is_done and self._copying is None:
            match next_action(self._identity.node, self._reports):
                case Wait() as wait:
                    self._wait = wait
                case Copy(source):
                    self._copying = _Copying(source, self._state.copy_differences())
                    self._outgoing.append(Outgoing(source, StateRequest(next(self._copying.exchange))))
                case Commit():
                    self._commit_state_of(self._identity.node)
                case StartEmpty():
                    logger.warning("the other members have upgraded without this node, which will copy their data")
                    self._start_empty()
        outgoing, self._outgoing = self._outgoing, []
        return outgoing

    def _continue_copy(self, copying: _Copying, answer: bytes) -> None:
        try:
            request = copying.exchange.send(answer)
        except StopIteration:
            self._commit_state_of(copying.source)
        else:
            self._outgoing.append(Outgoing(copying.source, StateRequest(request)))

    def _commit_state_of(self, node: str) -> None:
        upgrade = self._reports[node].upgrade
        assert upgrade is not None, "a node keeps its report while it is connected"
        if self._state.digest() != upgrade.point.digest:
            raise LogStartError(
                f"the converted data differs from that of {node}, so one of the two may be damaged; nothing was "
                "changed; start this node again or, if that repeats, check both with the previous release"
            )
        self._store.start_log_at(upgrade.point, upgrade.changed_members)
        self._commit()
        logger.info("upgraded the data directory from index %d to %d", self._state.index, upgrade.point.applied_index)

    def _finish_alone(self) -> None:
        """Upgrade a store that belongs to no cluster yet. Stores from the same backup have nothing to compare."""
        if self._store.is_restored:
            self._store.separate_origin()
            self._commit_state_of(self._identity.node)
        else:
            self._start_empty()

    def _start_empty(self) -> None:
        clear(self._disk)
        self._commit()

    def _commit(self) -> None:
        self._disk.commit()
        self.is_done = True
