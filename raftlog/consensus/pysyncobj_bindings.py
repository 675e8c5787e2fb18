"""The private PySyncObj names that raftlog depends on, and the patches to PySyncObj's module globals.

PySyncObj takes its clock, random numbers, poller, journal and serializer from module globals. Importing this module
replaces them. The clock, random numbers and journal come from the active `LibraryContext`, so that one process can run
several nodes with separate clocks. Any use of pickle or sleep raises.
"""

from __future__ import annotations

import logging
import random as random_module
from collections.abc import Callable
from types import CodeType, TracebackType
from typing import Any, Final, NoReturn

import pysyncobj.node
import pysyncobj.version
from pysyncobj import syncobj

from raftlog.base.config import RaftConfig
from raftlog.base.errors import LogFatalError, LogStartError

PINNED_VERSION: Final = "0.3.17"

_P: Final = "_SyncObj"
OVERRIDDEN: Final = {
    f"{_P}__onMessageReceived": "__init__",
    f"{_P}__connectedToAnyone": "_onTick",
    f"{_P}__applyLogEntries": "_onTick",
    f"{_P}__onBecomeLeader": "_onTick",
    f"{_P}__sendAppendEntries": "_onTick",
    f"{_P}__tryLogCompaction": "_onTick",
    "_checkCommandsToApply": "_onTick",
    f"{_P}__setState": f"{_P}__onMessageReceived",
    f"{_P}__sendNextNodeIdx": f"{_P}__onMessageReceived",
}
"""Each overridden method, mapped to a PySyncObj method that must call it. `verify_library` checks these calls."""

CALLED: Final = (
    f"{_P}__setCurrentTerm",
    f"{_P}__generateRaftTimeout",
    "_onTick",
)
ATTRIBUTES: Final = (
    f"{_P}__connectedNodes",
    f"{_P}__lastResponseTime",
    f"{_P}__newAppendEntriesTime",
    f"{_P}__noopIDx",
    f"{_P}__otherNodes",
    f"{_P}__raftCommitIndex",
    f"{_P}__raftElectionDeadline",
    f"{_P}__raftLastApplied",
    f"{_P}__raftLeader",
    f"{_P}__raftCurrentTerm",
    f"{_P}__raftMatchIndex",
    f"{_P}__raftNextIndex",
    f"{_P}__raftState",
    f"{_P}__readonlyNodes",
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
    assigned = _names_in(syncobj.SyncObj.__init__) | _names_in(getattr(syncobj.SyncObj, f"{_P}__onBecomeLeader", None))
    return [name for name in ATTRIBUTES if name not in assigned]


def _missing_globals() -> list[str]:
    return [f"module name {name}" for name in MODULE_GLOBALS if not hasattr(syncobj, name)]


def _names_in(function: Any) -> frozenset[str]:
    code: CodeType | None = getattr(function, "__code__", None)
    return frozenset(code.co_names) if code else frozenset()


class PeerNode(pysyncobj.node.Node):  # type: ignore[misc]  # the library is untyped
    """A peer, identified by ID. Its hash is stable across processes, so PySyncObj's sets iterate deterministically."""

    id: str

    def __init__(self, node_id: str) -> None:
        super().__init__(node_id)
        self._hash = int.from_bytes(node_id.encode(), "big") % (2**61 - 1)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, PeerNode) and self.id == other.id

    def __hash__(self) -> int:
        return self._hash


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

    def __init__(self, *, clock: Callable[[], float], random: random_module.Random, journal: Any) -> None:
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
    syncobj.createJournal = lambda path: _current().journal
    syncobj.Serializer = _NoSerializer
    # PySyncObj's only message on these code paths warns of a truncation that this journal does not perform.
    syncobj.logger = logging.getLogger("raftlog.pysyncobj")
    syncobj.logger.disabled = True


_install()
