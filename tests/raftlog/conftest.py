"""Shared fixtures for the raftlog tests."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any

import pytest

from raftlog.base.errors import LogFatalError
from tests.support.raftlog.bench import Bench


class Guard:
    """A switch that runs a test twice: normally, and with a safety guard removed, when the scenario must fail."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *, removed: bool) -> None:
        self._monkeypatch = monkeypatch
        self.removed = removed

    def remove(self, owner: Any, name: str, replacement: Any) -> None:
        """Replace a guard in the second run. It must exist in both runs, so that a rename cannot go unnoticed."""
        assert hasattr(owner, name), f"{owner!r} has no guard named {name!r}"
        if self.removed:
            self._monkeypatch.setattr(owner, name, replacement)

    def verdict(self) -> AbstractContextManager[Any]:
        """Return a context for the scenario that expects a failed assertion or invariant if the guard is removed."""
        return pytest.raises((AssertionError, LogFatalError)) if self.removed else nullcontext()


@pytest.fixture(params=["guarded", "guard removed"])
def guard(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Guard:
    return Guard(monkeypatch, removed=request.param == "guard removed")


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    """Three connected nodes without a leader."""
    created = Bench(tmp_path)
    created.connect_all()
    yield created
    created.close()


@pytest.fixture
def bench_of_five(tmp_path: Path) -> Iterator[Bench]:
    created = Bench(tmp_path, 5)
    created.connect_all()
    yield created
    created.close()
