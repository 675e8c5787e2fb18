"""What tests of several folders share: how they are shared out among workers (pytest-xdist), and a real engine."""

from __future__ import annotations

import gc
import signal
import threading
from collections.abc import Iterator

import pytest

from node.base.isolation import error_counts
from statemachine.recovery.rollback import Recovery, StepFailed
from tests.support.docker_engine import running_engine

THREAD_EXIT_TIMEOUT_S = 20
FOLDERS_OF_NODES = {"browser", "cluster"}
UNTIMED = {
    "test_api_docs",
    "test_contract",
    "test_docs_programs",
    "test_docs_run",
    "test_policies_script",
    "test_secrets",
}
"""Files in those folders that look at what comes and not at when: some three minutes of the longest group."""


def pytest_configure() -> None:
    """What a shell starts in the background ignores Ctrl-C, and so would every process that a test sends one to."""
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(tryfirst=True)  # before pytest-xdist reads the groups
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """What measures how late three real nodes are goes one after the other on one worker: two clusters at once are
    late on two cores. Other tests with real nodes stay together by their file, and those with a real engine
    altogether, so that one is started; what computes goes wherever there is room."""
    for item in items:
        if item.path.parent.name in FOLDERS_OF_NODES:
            item.add_marker(pytest.mark.cluster)
            group = item.path.stem if item.path.stem in UNTIMED else item.path.parent.name
            item.add_marker(pytest.mark.xdist_group(group))
        elif "docker_socket" in getattr(item, "fixturenames", ()):
            item.add_marker(pytest.mark.xdist_group("engine"))
        elif item.get_closest_marker("cluster"):
            item.add_marker(pytest.mark.xdist_group(item.path.stem))


def pytest_collection_finish() -> None:
    """Exclude collected tests from garbage collection: each scan pauses in-process nodes and sinks for 0.2 s."""
    gc.collect()
    gc.freeze()


@pytest.fixture(scope="session")
def docker_socket(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The socket of a real Docker Engine that holds the image `horae-test:1`. Skips where none can run."""
    with running_engine(tmp_path_factory.mktemp("engine")) as path:
        yield path


@pytest.fixture(autouse=True)
def no_contained_errors(request: pytest.FixtureRequest) -> Iterator[None]:
    """Fail any test in which the product contains a bug, unless the test is marked `plants_bug`."""
    if request.node.get_closest_marker("plants_bug"):
        yield
        return

    def reraise(self: Recovery, first: StepFailed) -> None:
        raise first.error

    before = error_counts.copy()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Recovery, "finish", reraise)
        yield
    assert error_counts == before, "an unexpected exception was contained; see the captured log"
    if request.node.get_closest_marker("cluster") and "tmp_path" in request.node.funcargs:
        for log in request.node.funcargs["tmp_path"].glob("*.log"):
            assert "internal error in" not in log.read_text(errors="replace"), f"see {log}"


@pytest.fixture(autouse=True)
def no_leaked_threads() -> Iterator[None]:
    """Wait for the daemon threads that a test started, and fail the test if one keeps running.

    A leaked thread disturbs later tests. For example, the OpenTelemetry exporter draws its retry jitter from the global
    random generator, and Hypothesis fails a test during which that generator changes.
    """
    before = set(threading.enumerate())
    yield
    for thread in set(threading.enumerate()) - before:
        # Native threads cannot be joined, and a child watcher may belong to a fixture that outlives the test.
        if thread.daemon and not thread.name.startswith(("Dummy", "asyncio-waitpid")):
            thread.join(THREAD_EXIT_TIMEOUT_S)
            assert not thread.is_alive(), f"the test leaked the thread {thread.name}"
