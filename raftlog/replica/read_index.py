"""The ReadIndex protocol for linearizable reads.

A node batches its waiting reads into one numbered round per step. The response to a round also completes all earlier
rounds, because its index was determined later. The leader records its commit index and the sequence number of its next
append_entries. Once a quorum echoes that number, no newer leader can have acknowledged a write before the request.
"""

from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from raftlog.base.config import RaftConfig
from raftlog.base.errors import LogOverloaded
from raftlog.replica.proposals import Route

REQUESTS_IN_FLIGHT_MAX: Final = 1024
"""Maximum read requests that wait for a quorum's confirmation. Beyond it, only each node's latest is queued."""

ROUNDS_PER_INCARNATION: Final = 2**40


class ReadState(NamedTuple):
    """A completed read index request. `read_index` covers all earlier acknowledged writes and is applied locally."""

    read_id: int
    read_index: int


class LocalReads:
    """This node's read index requests: unsent, sent, or confirmed but not yet applied locally.

    Round numbers increase across incarnations, so a late response from before a restart cannot complete a new request.
    """

    def __init__(self, config: RaftConfig, incarnation: int) -> None:
        self._retry_s = config.retry_s
        self._pending_max = config.reads_pending_max
        self._waiting: dict[int, None] = {}
        self._sent: dict[int, int] = {}
        self._confirmed: dict[int, int] = {}
        self.start(incarnation)
        self._sent_at = float("-inf")
        self._route: Route | None = None

    def start(self, incarnation: int) -> None:
        """Restart the round numbers in the range reserved for `incarnation`, so that none is reused."""
        self._round = incarnation * ROUNDS_PER_INCARNATION

    def add(self, read_id: int) -> None:
        """Add a request. Raises LogOverloaded."""
        if len(self._waiting) + len(self._sent) + len(self._confirmed) >= self._pending_max:
            raise LogOverloaded(f"too many pending read index requests ({self._pending_max})")
        self._waiting[read_id] = None

    def take_round(self, now: float, route: Route) -> int | None:
        """Return the round to send now, or None.

        Unsent requests start a new round. The last round is repeated if it is overdue or the route has changed.
        """
        overdue = bool(self._sent) and (route != self._route or now >= self._sent_at + self._retry_s)
        if not self._waiting and not overdue:
            return None
        if self._waiting:
            self._round += 1
            self._sent.update(dict.fromkeys(self._waiting, self._round))
            self._waiting.clear()
        self._sent_at, self._route = now, route
        return self._round

    def confirm(self, round_number: int, read_index: int) -> None:
        """Record the leader's read index for every request in this round or an earlier one."""
        confirmed = [read_id for read_id, sent_in in self._sent.items() if sent_in <= round_number]
        for read_id in confirmed:
            del self._sent[read_id]
            self._confirmed[read_id] = read_index

    def take_completed(self, applied_index: int) -> list[ReadState]:
        completed = [ReadState(*confirmed) for confirmed in self._confirmed.items() if confirmed[1] <= applied_index]
        for state in completed:
            del self._confirmed[state.read_id]
        return completed

    def next_deadline(self) -> float:
        """Return the time at which to send the next read index request, assuming that a leader is reachable."""
        if self._waiting:
            return float("-inf")
        return self._sent_at + self._retry_s if self._sent else float("inf")


class ReadRequest(NamedTuple):
    origin: str
    round_number: int
    read_index: int
    append_seq: int


class LeaderReads:
    """The read index requests pending on a leader. They are discarded when leadership is lost, and then resent."""

    def __init__(self) -> None:
        self._fresh: dict[str, int] = {}
        self._numbered: deque[ReadRequest] = deque()

    def add(self, origin: str, round_number: int) -> None:
        """Add a request. It replaces any earlier request from the same node that has no read index yet."""
        self._fresh[origin] = round_number

    def number(self, read_index: int, append_seq: int) -> None:
        """Assign `read_index` to the new requests. They are confirmed once a quorum responds to `append_seq`.

        The leader must already have applied the first entry of its term.
        """
        if len(self._numbered) >= REQUESTS_IN_FLIGHT_MAX:
            return
        for origin, round_number in self._fresh.items():
            self._numbered.append(ReadRequest(origin, round_number, read_index, append_seq))
        self._fresh.clear()

    def take_confirmed(self, is_echoed: Callable[[int], bool]) -> list[ReadRequest]:
        confirmed: list[ReadRequest] = []
        while self._numbered and is_echoed(self._numbered[0].append_seq):
            confirmed.append(self._numbered.popleft())
        return confirmed

    def wanted_seq(self) -> int:
        """Return the append_entries sequence number that the newest request is waiting for, or 0."""
        return self._numbered[-1].append_seq if self._numbered else 0

    def reset(self) -> None:
        self._fresh.clear()
        self._numbered.clear()
