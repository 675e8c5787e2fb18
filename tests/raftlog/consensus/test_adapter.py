import ast
import random
import re
from collections.abc import Iterator
from contextlib import closing
from copy import copy
from pathlib import Path
from typing import Any

import pysyncobj.version
import pytest
from pysyncobj import syncobj

from raftlog.base.config import RaftConfig
from raftlog.base.errors import LogFatalError, LogStartError
from raftlog.consensus import adapter
from raftlog.storage.disk import LmdbDisk
from raftlog.storage.journal import LmdbJournal
from raftlog.storage.meta import MetaStore
from tests.support.paths import ROOT
from tests.support.raftlog.bench import Bench

ADAPTER = Path(adapter.__file__)


def test_installed_pysyncobj_passes_verification() -> None:
    adapter.verify_library()


def test_other_pysyncobj_version_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pysyncobj.version, "VERSION", "0.3.18")
    with pytest.raises(LogStartError, match=r"pysyncobj 0\.3\.17 is required, 0\.3\.18 is installed"):
        adapter.verify_library()


@pytest.mark.parametrize("name", [*adapter.OVERRIDDEN, *adapter.CALLED])
def test_missing_method_is_reported(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.delattr(syncobj.SyncObj, name)
    with pytest.raises(LogStartError, match=f"missing: .*{name}"):
        adapter.verify_library()


@pytest.mark.parametrize("name", adapter.MODULE_GLOBALS)
def test_missing_module_global_is_reported(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.delattr(syncobj, name)
    with pytest.raises(LogStartError, match=f"module name {name}"):
        adapter.verify_library()


def test_override_that_is_no_longer_called_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(syncobj.SyncObj, "_onTick", lambda self, time_to_wait=0.0: None)
    with pytest.raises(LogStartError, match="the call of _SyncObj__applyLogEntries in _onTick"):
        adapter.verify_library()


def test_missing_attribute_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(adapter, "ATTRIBUTES", ("_SyncObj__raftLostIndex",))
    with pytest.raises(LogStartError, match="_SyncObj__raftLostIndex"):
        adapter.verify_library()


def test_every_private_name_in_use_is_verified() -> None:
    nodes = list(ast.walk(ast.parse(ADAPTER.read_text())))
    names = [getattr(node, "attr", None) or getattr(node, "name", None) for node in nodes]
    names += [node.args[0].value for node in nodes if isinstance(node, ast.Call) and ast.unparse(node.func) == "_alias"]
    used = {name for name in names if name and name.startswith("_SyncObj__")}
    listed = {*adapter.OVERRIDDEN, *adapter.CALLED, *adapter.ATTRIBUTES}
    assert used
    assert used <= listed
    assert {name for name in listed if name.startswith("_SyncObj__")} <= used, "verified but no longer used"


@pytest.mark.slow
def test_only_the_adapter_uses_the_library() -> None:
    """Search the product for imports, private names, the keys of PySyncObj's messages and the methods it inherits."""
    inherited = {name for base in (syncobj.SyncObj, syncobj.Transport) for name in vars(base) if name != name.lower()}
    names = [r"_SyncObj__\w+", "_RAFT_STATE", "pysyncobj", "prevLog(Idx|Term)", "next_node_idx", *sorted(inherited)]
    pattern = re.compile(rf"\b({'|'.join(names)})\b")
    packages = ("bench", "chaos", "executor", "horae", "httpapi", "node", "raftlog", "statemachine")
    found = {
        (path.relative_to(ROOT).as_posix(), match[0])
        for package in packages
        for path in (ROOT / package).rglob("*.py")
        if path != ADAPTER
        for match in pattern.finditer(path.read_text())
    }
    wire_names = {("raftlog/base/messages.py", name) for name in ("prevLogIdx", "prevLogTerm", "next_node_idx")}
    assert found == wire_names


@pytest.fixture
def log(tmp_path: Path) -> Iterator[LmdbJournal]:
    """A journal that retains entries 3 to 8."""
    with closing(LmdbDisk(tmp_path, map_bytes=1 << 26, synchronous=False)) as disk:
        log = LmdbJournal(disk, MetaStore(disk), cache_bytes=0)
        for index in range(1, 9):
            log.add(b"entry", index, 1)
        log.commit_to(3)
        log.compact(3, 100)
        yield log


def test_journal_positions_count_from_the_first_entry(log: LmdbJournal) -> None:
    journal, model = adapter._Journal(log), [(b"entry", index, 1) for index in range(3, 9)]
    assert (len(journal), journal[0], journal[-1]) == (6, model[0], model[-1])
    for start in range(9):
        assert journal[start:] == model[start:][:2], "the consistency check must not read the whole tail"
        for stop in range(9):
            assert journal[start:stop] == model[start:stop]


def test_library_cannot_truncate_compact_or_clear_the_log(log: LmdbJournal) -> None:
    journal = adapter._Journal(log)
    journal.deleteEntriesFrom(2)
    with pytest.raises(LogFatalError):
        journal.deleteEntriesTo(1)
    with pytest.raises(LogFatalError):
        journal.clear()
    assert (log.first_index, log.last_index) == (3, 8)


def test_library_uses_the_active_contexts_clock_random_source_and_journal(log: LmdbJournal) -> None:
    first = adapter.LibraryContext(clock=lambda: 1.0, random=random.Random(1), journal=log)
    second = adapter.LibraryContext(clock=lambda: 2.0, random=random.Random(2), journal=copy(log))
    for context, time in ((first, 1.0), (second, 2.0), (first, 1.0)):
        with context:
            assert syncobj.monotonicTime() == time
            assert syncobj.createJournal("anything")._log is context.journal
    with first:
        drawn = syncobj.random.random()
    assert drawn == random.Random(1).random()


def test_library_cannot_run_outside_a_context() -> None:
    for call in (lambda: syncobj.monotonicTime(), lambda: syncobj.random.random(), lambda: syncobj.createJournal(None)):
        with pytest.raises(LogFatalError, match="LibraryContext"):
            call()


def test_library_contexts_do_not_nest() -> None:
    first = adapter.LibraryContext(clock=lambda: 1.0, random=random.Random(1), journal=None)
    second = adapter.LibraryContext(clock=lambda: 2.0, random=random.Random(2), journal=None)
    with first, pytest.raises(LogFatalError, match="re-entrant"), second:
        pass
    with second:
        assert syncobj.monotonicTime() == 2.0


@pytest.mark.parametrize("call", ["pickle.loads", "pickle.dumps", "time.sleep"])
def test_library_cannot_use_pickle_or_sleep(call: str) -> None:
    module, function = call.split(".")
    with pytest.raises(LogFatalError, match=call):
        getattr(getattr(syncobj, module), function)


def test_votes_are_requested_in_a_stable_order(tmp_path: Path) -> None:
    """String hashes are salted per process, which would change the iteration order of a set."""
    with closing(Bench(tmp_path, 9, started=["n1"])) as bench:
        for peer in bench.members[1:]:
            bench.nodes["n1"].peer_connected(peer)
        bench.campaign("n1")
        assert tuple(peer for peer, _ in bench.step("n1").held) == bench.members[1:]


def test_library_settings_match_the_tested_values() -> None:
    settings: Any = adapter.library_settings(RaftConfig())
    assert (settings.autoTick, settings.appendEntriesUseBatch, settings.dynamicMembershipChange) == (False, True, False)
    assert (settings.appendEntriesPeriod, settings.raftMinTimeout, settings.raftMaxTimeout) == (0.1, 0.6, 1.2)
    assert (settings.leaderFallbackTimeout, settings.connectionTimeout) == (1.5, 4.0)
    assert (settings.appendEntriesBatchSizeBytes, settings.commandsQueueSize) == (1024 * 1024, 0)
    assert (settings.fullDumpFile, settings.useFork, settings.password) == (None, False, None)
