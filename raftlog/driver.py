"""The event loop of the Raft process: wait, read input, step, commit and deliver the results.

Any exception stops the process, so that an incomplete tick is never committed.
"""

import selectors
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from raftlog.consensus.outbox import Outgoing
from raftlog.ipc.server import LogServer
from raftlog.replica.disk_pressure import DiskMonitor
from raftlog.replica.node import RaftNode
from raftlog.replica.ready import Ready
from raftlog.standby import Standby
from raftlog.transport.peers import Peers


class Driver:
    """The loop that connects a `RaftNode` to its peers and its node process."""

    def __init__(
        self,
        *,
        node: RaftNode,
        peers: Peers,
        server: LogServer,
        disk_monitor: DiskMonitor,
        selector: selectors.BaseSelector,
        clock: Callable[[], float],
    ) -> None:
        self._node = node
        self._peers = peers
        self._server = server
        self._disk_monitor = disk_monitor
        self._selector = selector
        self._clock = clock
        self._standby = Standby(self._turn_during_commit, selector)

    def close(self) -> None:
        self._standby.close()

    def run(self) -> str:
        """Run until the server finishes, and return its reason. The last tick is committed."""
        while self._server.finished is None:
            self.turn()
        return self._server.finished

    def turn(self) -> None:
        """Wait for input or the next deadline, then run one tick in the order that `RaftNode` requires."""
        step_at_s = self._node.next_deadline()
        while self._read_input(step_at_s) and self._clock() < step_at_s and self._server.finished is None:
            if (messages := self._node.skip_step()) is None:
                break
            self._send(messages)
        ready = self._node.step(self._standby)
        self._send(ready.immediate)
        self._node.commit(self._standby)
        self._send(ready.held)
        self._deliver(self._node.refreshed(ready))
        self._send(self._disk_monitor.turn())
        self._peers.set_cluster_id(ready.status.cluster_id)
        self._peers.reach(self._node.peers_to_connect())
        self._peers.set_isolated(self._disk_monitor.should_isolate())

    def _turn_during_commit(self) -> bool:
        """Serve the peers and the node process without the disk. Return False once the node process has left."""
        self._read_input(self._node.next_deadline())
        ready = self._node.step_during_commit()
        self._send(ready.immediate)
        self._deliver(ready)
        return self._server.finished is None

    def _read_input(self, until_s: float) -> bool:
        """Wait for input and pass it on. Return False if there was none."""
        deadline_s = min(until_s, self._peers.next_turn_s(), self._server.next_turn_s())
        events = self._selector.select(max(0.0, deadline_s - self._clock()))
        for key, mask in events:
            key.data(mask)
        self._peers.turn()
        self._server.turn()
        return bool(events)

    def _deliver(self, ready: Ready) -> None:
        if ready.resets_connections:
            self._peers.reset("this node has given up its leadership")
        ready = self._disk_monitor.completed(ready)
        peers = self._peers
        status = replace(ready.status, peer_errors=peers.errors(), links=peers.qualities, dns_error=peers.dns_error)
        self._server.deliver(replace(ready, status=status))

    def _send(self, messages: Sequence[Outgoing]) -> None:
        """Send and flush, so that immediate messages travel while this node writes to disk."""
        for peer, message in messages:
            self._peers.send(peer, message)
        if messages:
            self._peers.flush()
