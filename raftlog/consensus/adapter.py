"""The adapter between PySyncObj and the Raft paper's terms. No other module imports PySyncObj or uses its names.

`SyncObjAdapter` exposes the library's state and the four parts of the algorithm that it implements, and turns the
library's internal calls into named hooks. Defect names in quotes refer to the table in DESIGN.md.

PySyncObj takes its clock, random numbers, poller, journal and serializer from module globals. Importing this module
replaces them. The clock, random numbers and journal come from the active `LibraryContext`, so that one process can run
several nodes with separate clocks. Any use of pickle or sleep raises.
"""

# ruff: noqa: N802, N803  (PySyncObj's names)

import logging
import random as random_module
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from operator import attrgetter
from types import CodeType, TracebackType
from typing import Any, Final, NoReturn

import pysyncobj.version
from pysyncobj import syncobj
from pysyncobj.journal import Journal
from pysyncobj.node import Node
from pysyncobj.transport import Transport

from raftlog.base.config import RaftConfig
from raftlog.base.errors import LogFatalError, LogStartError
from raftlog.base.interface import Role
from raftlog.base.messages import AppendEntries, AppendResponse, Vote, VoteRequest
from raftlog.consensus import guards
from raftlog.storage.entry_codec import Entry
from raftlog.storage.journal import LmdbJournal

PINNED_VERSION: Final = "0.3.17"
_LEADER: Final[int] = syncobj._RAFT_STATE.LEADER
_ROLES: Final = {
    syncobj._RAFT_STATE.FOLLOWER: Role.FOLLOWER,
    syncobj._RAFT_STATE.CANDIDATE: Role.CANDIDATE,
    _LEADER: Role.LEADER,
}
ATTRIBUTES: Final = ["_SyncObj__raftState", "_SyncObj__otherNodes"]
"""The private attributes in use, which `verify_library` checks. `_alias` adds the others."""


def _alias(name: str) -> Any:
    """Return a property that reads and writes a private attribute of SyncObj."""
    ATTRIBUTES.append(name)
    return property(attrgetter(name), lambda self, value: setattr(self, name, value))


class SyncObjAdapter(syncobj.SyncObj, ABC):  # type: ignore[misc]  # the library is untyped
    """The state of one Raft node (figure 2 of the paper). Peers are node IDs, and times are on the context's clock.

    The log, `current_term`, the vote and `commit_index` are persisted through the `LmdbJournal`.
    """

    current_term: int = _alias("_SyncObj__raftCurrentTerm")
    commit_index: int = _alias("_SyncObj__raftCommitIndex")
    last_applied: int = _alias("_SyncObj__raftLastApplied")
    leader: str | None = _alias("_SyncObj__raftLeader")
    election_deadline: float = _alias("_SyncObj__raftElectionDeadline")
    vote_count: int = _alias("_SyncObj__votesCount")
    """The votes of a candidate, including its own."""
    connected: set[str] = _alias("_SyncObj__connectedNodes")
    learners: set[str] = _alias("_SyncObj__readonlyNodes")
    """The connected peers that receive entries but count toward no quorum."""

    # State on a leader, reinitialized after each election.

    next_index: dict[str, int] = _alias("_SyncObj__raftNextIndex")
    match_index: dict[str, int] = _alias("_SyncObj__raftMatchIndex")
    last_response_at: dict[str, float] = _alias("_SyncObj__lastResponseTime")
    heartbeat_deadline: float = _alias("_SyncObj__newAppendEntriesTime")
    no_op_index: int = _alias("_SyncObj__noopIDx")
    """The index of the first entry of this leader's term."""

    def __init__(self, node: str, config: RaftConfig) -> None:
        """Raises LogStartError unless the installed PySyncObj is the expected one."""
        verify_library()
        self._node = node
        self._in_tick = False
        self._elected_in_tick = False
        super().__init__(Node(node), (), library_settings(config), transport=_Transport(self))

    def __dir__(self) -> list[str]:
        """List nothing, because PySyncObj's constructor reads every listed name ("constructor introspection")."""
        return []

    def role(self) -> Role:
        return _ROLES[self._SyncObj__raftState]

    def is_leader(self) -> bool:
        return bool(self._SyncObj__raftState == _LEADER)

    def _set_other_voters(self, peers: Iterable[str]) -> None:
        """Set the peers that count toward a quorum. This node always counts."""
        # PySyncObj expects a set. This one is ordered, so that simulations are reproducible.
        self._SyncObj__otherNodes = dict.fromkeys(sorted(peers)).keys()

    def _reset_election_timer(self) -> None:
        self.election_deadline = _current().clock() + self._SyncObj__generateRaftTimeout()

    def _become_follower(self, term: int) -> None:
        """Enter a higher term, without a vote or a leader."""
        self._SyncObj__setCurrentTerm(term, None)
        self._step_down()

    def _step_down(self) -> None:
        """Become a follower in the same term, which writes nothing."""
        self._SyncObj__setState(syncobj._RAFT_STATE.FOLLOWER)
        self.leader = None

    # The parts of the algorithm that PySyncObj implements.

    def _run_tick(self) -> None:
        """Run these steps in order.

        1. If the election timer has expired and `_pre_vote` returns True, start the next term as a candidate and call
           `_request_vote` for each other voter.
        2. As leader, commit the last entry of `current_term` that a quorum has matched (section 5.4.2). Step down if no
           quorum has responded for `leader_fallback_s`.
        3. Call `_apply_committed`, `_broadcast_append` if a heartbeat is due, `_append_proposals` and `_compact_log`.
        """
        self._in_tick = True
        self._onTick(0.0)
        self._in_tick = False
        if self._elected_in_tick:
            self._elected_in_tick = False
            self._SyncObj__onBecomeLeader()

    def _handle_vote_request(self, candidate: str, request: VoteRequest) -> None:
        """Adopt a higher term. Call `_grant_vote` if this node has not voted and the candidate's log is up to date."""
        last = {"last_log_index": request.last_log_index, "last_log_term": request.last_log_term}
        self._SyncObj__onMessageReceived(Node(candidate), {"type": "request_vote", "term": request.term, **last})

    def _handle_vote(self, voter: str, vote: Vote) -> None:
        """As candidate, count a vote, even a repeated one. With a quorum, become the leader."""
        self._SyncObj__onMessageReceived(voter, {"type": "response_vote", "term": vote.term})

    def _handle_append(self, leader: str, request: AppendEntries) -> None:
        """Follow `leader`, reset the election timer, run the consistency check and call `_respond_to_append`.

        If the check passes, append the entries and advance `commit_index`.
        """
        message = {
            "type": "append_entries",
            "term": request.term,
            "commit_index": guards.verified_commit_index(request),
            "entries": request.entries,
            "prevLogIdx": request.prev_log_index,
            "prevLogTerm": request.prev_log_term,
        }
        self._SyncObj__onMessageReceived(leader, message)

    def _handle_append_response(self, follower: str, response: AppendResponse, *, rewind: bool) -> None:
        """As leader, set `last_response_at`, and raise `match_index` on success.

        `next_index` is set to the requested one if `match_index` rose or if `rewind` is true.
        """
        message = {
            "type": "next_node_idx",
            "next_node_idx": response.next_index,
            "success": response.success,
            "reset": rewind,
        }
        self._SyncObj__onMessageReceived(follower, message)

    # Hooks, which the layers of `Core` implement and describe.

    @abstractmethod
    def _pre_vote(self) -> bool: ...

    @abstractmethod
    def _request_vote(self, voter: str) -> None: ...

    @abstractmethod
    def _grant_vote(self, candidate: str) -> None: ...

    @abstractmethod
    def _on_elected(self) -> None: ...

    @abstractmethod
    def _append_proposals(self) -> None: ...

    @abstractmethod
    def _broadcast_append(self) -> None: ...

    @abstractmethod
    def _respond_to_append(self, leader: str, *, success: bool, next_index: int) -> None: ...

    @abstractmethod
    def _apply_committed(self) -> None: ...

    @abstractmethod
    def _compact_log(self) -> None: ...

    # Overrides of PySyncObj's methods.

    def _SyncObj__connectedToAnyone(self) -> bool:
        return self._pre_vote()

    def _SyncObj__onBecomeLeader(self) -> None:
        """Call `_on_elected`, reinitialize the leader's state, append a no-op and call `_broadcast_append`.

        A single node wins its election in mid-tick, before the commit rule runs. A no-op appended then would be
        committed before it is durable, so the node becomes the leader after the tick.
        """
        if self._in_tick:
            self._elected_in_tick = True
            return
        self._on_elected()
        super()._SyncObj__onBecomeLeader()
        self.leader = self._node  # PySyncObj stored its Node object

    def _SyncObj__setState(self, state: int) -> None:
        """Change the role. A leader that steps down restarts its election timer, which expired long ago."""
        if self.is_leader() and state != _LEADER:
            self._reset_election_timer()
        super()._SyncObj__setState(state)

    def _checkCommandsToApply(self) -> None:
        self._append_proposals()

    def _SyncObj__sendAppendEntries(self) -> None:
        self._broadcast_append()

    def _SyncObj__sendNextNodeIdx(
        self, node: str, reset: bool = False, nextNodeIdx: int | None = None, success: bool = False
    ) -> None:
        self._respond_to_append(node, success=success, next_index=nextNodeIdx or _current().journal.last_index + 1)

    def _SyncObj__applyLogEntries(self) -> None:
        self._apply_committed()

    def _SyncObj__tryLogCompaction(self) -> None:
        self._compact_log()

    # Disabled features: pickled commands and PySyncObj's own leadership transfer ("unsafe remote commands").

    def _applyCommand(self, command: bytes, callback: Any, commandType: Any = None) -> None:
        raise LogFatalError("PySyncObj commands are disabled; propose an envelope instead")

    def transferLeadership(self, node: Any = None, callback: Any = None) -> None:
        raise LogFatalError("PySyncObj's leadership transfer is disabled; use start_transfer")


class _Transport(Transport):  # type: ignore[misc]
    """A transport that turns the only two messages that PySyncObj still sends into hooks."""

    def __init__(self, adapter: SyncObjAdapter) -> None:
        super().__init__(None, None, ())
        self._adapter = adapter

    def send(self, node: Node | str, message: dict[str, Any]) -> None:
        if message["type"] == "request_vote":
            self._adapter._request_vote(str(node))
        elif message["type"] == "response_vote":
            self._adapter._grant_vote(str(node))
        else:
            raise LogFatalError(f"PySyncObj tried to send {message['type']}")

    def setOnUtilityMessageCallback(self, message: str, callback: Any) -> None:
        """Ignore PySyncObj's utility commands: status, add, remove, set_version and transfer."""


class _Journal(Journal):  # type: ignore[misc]
    """An `LmdbJournal` as the list that PySyncObj expects. Positions count from the first retained entry."""

    def __init__(self, log: LmdbJournal) -> None:
        self._log = log
        self.add = log.add
        self.setCurrentTerm = log.set_term_and_vote
        self.setRaftCommitIndex = log.commit_to

    def getCurrentTerm(self) -> int:
        return self._log.current_term

    def getVotedForNodeId(self) -> str | None:
        return self._log.voted_for

    def getRaftCommitIndex(self) -> int:
        return self._log.commit_index

    def __len__(self) -> int:
        return len(self._log)

    def __getitem__(self, item: int | slice) -> Entry | list[Entry]:
        """Return the first entry (0), the last entry (-1) or a slice.

        An open slice has two entries at most: the consistency check reads the first and asks whether there are more.
        """
        log = self._log
        if isinstance(item, slice):
            stop = item.start + 2 if item.stop is None else item.stop
            return [log.entry(index) for index in range(log.first_index, log.last_index + 1)[item.start : stop]]
        return (log.first_entry, log.last_entry)[item]

    def deleteEntriesFrom(self, position: int) -> None:
        """Do nothing: PySyncObj calls this even if the entries match ("truncation of matching entries")."""

    def deleteEntriesTo(self, position: int) -> None:
        raise LogFatalError("PySyncObj must not compact the log")

    def clear(self) -> None:
        raise LogFatalError("PySyncObj must not install snapshots")


def library_settings(config: RaftConfig) -> Any:
    return syncobj.SyncObjConf(
        autoTick=False,
        appendEntriesUseBatch=True,
        appendEntriesPeriod=config.heartbeat_s,
        raftMinTimeout=config.election_min_s,
        raftMaxTimeout=config.election_max_s,
        leaderFallbackTimeout=config.leader_fallback_s,
        connectionTimeout=config.connection_timeout_s,
        appendEntriesBatchSizeBytes=config.append_batch_bytes,
        commandsQueueSize=0,
        dynamicMembershipChange=False,
        fullDumpFile=None,
        journalFile=None,
        useFork=False,
        password=None,
    )


class LibraryContext:
    """One node's clock, random source and journal. Enter it around every call into PySyncObj. Not re-entrant."""

    def __init__(self, *, clock: Callable[[], float], random: random_module.Random, journal: LmdbJournal) -> None:
        self.clock = clock
        self.random = random
        self.journal = journal

    def __enter__(self) -> None:
        global _active
        if _active is not None:
            raise LogFatalError("re-entrant call into PySyncObj")
        _active = self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        global _active
        _active = None


_active: LibraryContext | None = None


def _current() -> LibraryContext:
    if _active is None:
        raise LogFatalError("PySyncObj was called outside a LibraryContext")
    return _active


class _Random:
    def random(self) -> float:
        return _current().random.random()


class _Forbidden:
    """A replacement for a module that PySyncObj must not use."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __getattr__(self, attribute: str) -> NoReturn:
        raise LogFatalError(f"PySyncObj used the forbidden {self._name}.{attribute}")


class _NoPoller:
    def poll(self, timeout: float) -> None:
        """Return immediately: the driver does the waiting."""


class _NoSerializer:
    """A stub serializer. No dump files are needed, because the state is stored with the log."""

    def __init__(self, *_: Any) -> None:
        pass


def _install() -> None:
    syncobj.monotonicTime = lambda: _current().clock()
    syncobj.random = _Random()
    syncobj.time = _Forbidden("time")
    syncobj.pickle = _Forbidden("pickle")
    syncobj.createPoller = lambda kind: _NoPoller()
    syncobj.createJournal = lambda path: _Journal(_current().journal)
    syncobj.Serializer = _NoSerializer
    # PySyncObj's only message on these code paths warns of a truncation that this journal does not perform.
    syncobj.logger = logging.getLogger("raftlog.pysyncobj")
    syncobj.logger.disabled = True


_install()


# The check at startup that the library has every name used above.

OVERRIDDEN: Final = {
    "_SyncObj__connectedToAnyone": "_onTick",
    "_SyncObj__applyLogEntries": "_onTick",
    "_SyncObj__onBecomeLeader": "_onTick",
    "_SyncObj__sendAppendEntries": "_onTick",
    "_SyncObj__tryLogCompaction": "_onTick",
    "_checkCommandsToApply": "_onTick",
    "_SyncObj__setState": "_SyncObj__onMessageReceived",
    "_SyncObj__sendNextNodeIdx": "_SyncObj__onMessageReceived",
}
"""Each overridden method, mapped to a PySyncObj method that must call it. `verify_library` checks these calls."""

CALLED: Final = (
    "_SyncObj__onMessageReceived",
    "_SyncObj__setCurrentTerm",
    "_SyncObj__generateRaftTimeout",
    "_onTick",
)
MODULE_GLOBALS: Final = (
    "monotonicTime",
    "random",
    "time",
    "createPoller",
    "createJournal",
    "Serializer",
    "pickle",
    "logger",
)


def verify_library() -> None:
    """Raise LogStartError unless PySyncObj is the pinned version and has every expected name."""
    if pysyncobj.version.VERSION != PINNED_VERSION:
        raise LogStartError(f"pysyncobj {PINNED_VERSION} is required, {pysyncobj.version.VERSION} is installed")
    missing = [*_missing_methods(), *_missing_attributes(), *_missing_globals()]
    if missing:
        raise LogStartError(f"pysyncobj {PINNED_VERSION} has been modified; missing: {', '.join(missing)}")


def _missing_methods() -> list[str]:
    missing = [name for name in (*OVERRIDDEN, *CALLED) if not callable(getattr(syncobj.SyncObj, name, None))]
    for name, caller in OVERRIDDEN.items():
        if name not in _names_in(getattr(syncobj.SyncObj, caller, None)):
            missing.append(f"the call of {name} in {caller}")
    return missing


def _missing_attributes() -> list[str]:
    assigned = _names_in(syncobj.SyncObj.__init__) | _names_in(
        getattr(syncobj.SyncObj, "_SyncObj__onBecomeLeader", None)
    )
    return [name for name in ATTRIBUTES if name not in assigned]


def _missing_globals() -> list[str]:
    return [f"module name {name}" for name in MODULE_GLOBALS if not hasattr(syncobj, name)]


def _names_in(function: Any) -> frozenset[str]:
    code: CodeType | None = getattr(function, "__code__", None)
    return frozenset(code.co_names) if code else frozenset()
