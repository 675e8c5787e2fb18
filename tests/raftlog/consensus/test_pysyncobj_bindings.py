from __future__ import annotations

import ast
import random
from pathlib import Path
from typing import Any

import pysyncobj.version
import pytest
from pysyncobj import syncobj

import raftlog
from raftlog.base.config import RaftConfig
from raftlog.base.errors import LogFatalError, LogStartError
from raftlog.consensus import pysyncobj_bindings as bindings

PACKAGE = Path(raftlog.__file__).parent


def test_installed_pysyncobj_passes_verification() -> None:
    bindings.verify_library()


def test_other_pysyncobj_version_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pysyncobj.version, "VERSION", "0.3.18")
    with pytest.raises(LogStartError, match=r"pysyncobj 0\.3\.17 is required, 0\.3\.18 is installed"):
        bindings.verify_library()


@pytest.mark.parametrize("name", [*bindings.OVERRIDDEN, *bindings.CALLED])
def test_missing_method_is_reported(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.delattr(syncobj.SyncObj, name)
    with pytest.raises(LogStartError, match=f"missing: .*{name}"):
        bindings.verify_library()


@pytest.mark.parametrize("name", bindings.MODULE_GLOBALS)
def test_missing_module_global_is_reported(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.delattr(syncobj, name)
    with pytest.raises(LogStartError, match=f"module name {name}"):
        bindings.verify_library()


def test_override_that_is_no_longer_called_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(syncobj.SyncObj, "_onTick", lambda self, time_to_wait=0.0: None)
    with pytest.raises(LogStartError, match="the call of _SyncObj__applyLogEntries in _onTick"):
        bindings.verify_library()


def test_missing_attribute_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bindings, "ATTRIBUTES", ("_SyncObj__raftLostIndex",))
    with pytest.raises(LogStartError, match="_SyncObj__raftLostIndex"):
        bindings.verify_library()


def test_every_private_name_in_use_is_verified() -> None:
    """Compare the verified names with the mangled SyncObj names in raftlog's source."""
    used: set[str] = set()
    for path in PACKAGE.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            name = node.attr if isinstance(node, ast.Attribute) else getattr(node, "name", None)
            if isinstance(name, str) and name.startswith("_SyncObj__"):
                used.add(name)
    listed = {*bindings.OVERRIDDEN, *bindings.CALLED, *bindings.ATTRIBUTES}
    assert used
    assert used <= listed
    assert {name for name in listed if name.startswith("_SyncObj__")} <= used, "verified but no longer used"


def test_only_the_core_layers_and_bindings_use_private_names() -> None:
    users = {path.relative_to(PACKAGE).as_posix() for path in PACKAGE.rglob("*.py") if "_SyncObj" in path.read_text()}
    modules = ("conf_change", "core", "elections", "pysyncobj_bindings", "snapshots")
    assert users == {f"consensus/{module}.py" for module in modules}


def test_library_uses_the_active_contexts_clock_random_source_and_journal() -> None:
    first = bindings.LibraryContext(clock=lambda: 1.0, random=random.Random(1), journal="journal 1")
    second = bindings.LibraryContext(clock=lambda: 2.0, random=random.Random(2), journal="journal 2")
    for context, time in ((first, 1.0), (second, 2.0), (first, 1.0)):
        with context:
            assert syncobj.monotonicTime() == time
            assert syncobj.createJournal("anything") == context.journal
    with first:
        drawn = syncobj.random.random()
    assert drawn == random.Random(1).random()


def test_library_cannot_run_outside_a_context() -> None:
    for call in (lambda: syncobj.monotonicTime(), lambda: syncobj.random.random(), lambda: syncobj.createJournal(None)):
        with pytest.raises(LogFatalError, match="LibraryContext"):
            call()


def test_library_contexts_do_not_nest() -> None:
    first = bindings.LibraryContext(clock=lambda: 1.0, random=random.Random(1), journal=None)
    second = bindings.LibraryContext(clock=lambda: 2.0, random=random.Random(2), journal=None)
    with first, pytest.raises(LogFatalError, match="re-entrant"), second:
        pass
    with second:
        assert syncobj.monotonicTime() == 2.0


@pytest.mark.parametrize("call", ["pickle.loads", "pickle.dumps", "time.sleep"])
def test_library_cannot_use_pickle_or_sleep(call: str) -> None:
    module, function = call.split(".")
    with pytest.raises(LogFatalError, match=call):
        getattr(getattr(syncobj, module), function)


def test_peer_hash_is_stable_across_processes() -> None:
    """String hashes are salted per process, which would change the iteration order of PySyncObj's sets."""
    assert hash(bindings.PeerNode("n1")) == int.from_bytes(b"n1", "big")
    assert bindings.PeerNode("n1") == bindings.PeerNode("n1") != bindings.PeerNode("n2")


def test_library_settings_match_the_tested_values() -> None:
    settings: Any = bindings.library_settings(RaftConfig())
    assert (settings.autoTick, settings.appendEntriesUseBatch, settings.dynamicMembershipChange) == (False, True, False)
    assert (settings.appendEntriesPeriod, settings.raftMinTimeout, settings.raftMaxTimeout) == (0.1, 0.6, 1.2)
    assert (settings.leaderFallbackTimeout, settings.connectionTimeout) == (1.5, 4.0)
    assert (settings.appendEntriesBatchSizeBytes, settings.commandsQueueSize) == (1024 * 1024, 0)
    assert (settings.fullDumpFile, settings.useFork, settings.password) == (None, False, None)
