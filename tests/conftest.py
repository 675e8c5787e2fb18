"""Fixtures and pytest-xdist scheduling for all tests."""

import gc
import importlib
import os
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import IO

import pytest
from hypothesis import settings

from node.base.config import GC_THRESHOLDS
from node.base.isolation import error_counts
from statemachine.recovery.rollback import Recovery, StepFailed
from tests.support import accepted_connections
from tests.support.docker_engine import running_engine
from tests.support.marks import defer_combinations
from tests.support.paths import ROOT
from tests.support.ports import free_port

THREAD_EXIT_TIMEOUT_S = 20
SHARED_POOLS = ("run-log", "store_", "backup-folder_", "dns_")
"""Thread pools that last as long as the process. Their threads inherit the daemon flag of a test's server thread."""
NETWORK_GUARD = ROOT / "tests/support/network"
NETWORK_REPORT = pytest.StashKey[IO[str]]()

# A quarter of the examples, always the same, and no time limits. `make test-long` runs all of them.
# To search with new examples, pass --hypothesis-profile=default.
settings.register_profile("short", settings.get_profile("ci"), max_examples=25)
settings.load_profile("short")


def pytest_configure(config: pytest.Config) -> None:
    """Prepare the environment that the tests' subprocesses inherit."""
    os.environ["PYTHONPATH"] = f"{ROOT}{os.pathsep}{NETWORK_GUARD}"  # some of them import tests.support
    guard_network(config)
    accepted_connections.track()
    os.environ["TZ"] = "UTC"  # The CLI prints local times.
    time.tzset()
    os.environ.pop("COLUMNS", None)  # The CLI fits tables to it, and readline exports it to pytest-xdist's workers.
    # A shell ignores SIGINT in background jobs.
    signal.signal(signal.SIGINT, signal.default_int_handler)


def guard_network(config: pytest.Config) -> None:
    """Install the guard in this process, and point the clients that it cannot see at loopback."""
    sys.path.append(str(NETWORK_GUARD))
    guard = importlib.import_module("network_guard")  # Under this name, sitecustomize may have installed it already.
    report = config.stash[NETWORK_REPORT] = tempfile.NamedTemporaryFile("r", prefix="network-")  # noqa: SIM115
    config.add_cleanup(report.close)
    os.environ[guard.REPORT_VARIABLE] = report.name
    if "ISOLATED_IP" in os.environ:  # scripts/isolate has made a network that leads nowhere.
        os.environ[guard.OWN_HOSTS_VARIABLE] = ".+"
    for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
        del os.environ[name]
    # By default, obstore calls Amazon's servers, and asks the instance metadata service for credentials.
    os.environ["AWS_ENDPOINT"] = os.environ["AWS_METADATA_ENDPOINT"] = f"http://127.0.0.1:{free_port()}"
    os.environ["NPM_CONFIG_UPDATE_NOTIFIER"] = "false"


@pytest.hookimpl(tryfirst=True)  # before -m deselects tests and pytest-xdist reads the groups
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark the tests that start real nodes, and assign tests to pytest-xdist groups.

    Real clusters mostly wait, so their tests run in two groups. More would delay each other on two cores.
    Tests that need Docker share one worker, so that only one engine is started.
    """
    defer_combinations(items)
    for item in items:
        folder = item.path.relative_to(ROOT / "tests").parts[0]
        if folder in ("browser", "cluster"):
            item.add_marker(pytest.mark.cluster)
            item.add_marker(pytest.mark.xdist_group(folder))
        elif folder == "kubernetes":
            item.add_marker(pytest.mark.kubernetes)
            if "HORAE_TEST_KUBERNETES" not in os.environ:  # never touch the cluster in a developer's own kubeconfig
                item.add_marker(pytest.mark.skip(reason="needs scripts/with-kubernetes: run make test-kubernetes"))
        elif "docker_socket" in getattr(item, "fixturenames", ()):
            item.add_marker(pytest.mark.slow)
            item.add_marker(pytest.mark.xdist_group("docker"))
        elif item.get_closest_marker("cluster"):
            item.add_marker(pytest.mark.xdist_group(item.path.stem))


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Exclude collected tests from garbage collection: each scan pauses in-process nodes and sinks for 0.2 s."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()
        gc.collect()
        gc.freeze()
        gc.set_threshold(*GC_THRESHOLDS)  # as in a node


@pytest.fixture
def tmp_path(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Path:
    """Provide an empty directory. pytest's own fixture lists those of all earlier tests to number it, which is slow."""
    return Path(tempfile.mkdtemp(prefix=request.node.originalname[:22], dir=tmp_path_factory.getbasetemp()))


@pytest.fixture(scope="session")
def docker_socket(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Provide the socket of a real Docker Engine that has the image `horae-test:1`, or skip the test."""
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

    before, fixtures = error_counts.copy(), request.node.funcargs  # pytest drops them before an interrupted teardown
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Recovery, "finish", reraise)
        yield
    assert error_counts == before, "an unexpected exception was contained; see the captured log"
    if request.node.get_closest_marker("cluster") and "tmp_path" in fixtures:
        for log in fixtures["tmp_path"].glob("*.log"):
            assert "internal error in" not in log.read_text(errors="replace"), f"see {log}"


@pytest.fixture(autouse=True)
def no_outside_network(pytestconfig: pytest.Config) -> Iterator[None]:
    """Fail a test during which any of its Python processes tried to reach another machine or to look up a name."""
    yield
    if refused := pytestconfig.stash[NETWORK_REPORT].readlines():
        pytest.fail("use a server on loopback or a fake resolver:\n" + "".join(dict.fromkeys(refused)), pytrace=False)


@pytest.fixture(autouse=True)
def close_abandoned_connections() -> Iterator[None]:
    yield
    accepted_connections.close_abandoned()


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
        # gRPC has one idle polling thread per process, which runs until its last object is garbage collected.
        if thread.daemon and not any(part in thread.name for part in ("Dummy", "waitpid", "_poll_", *SHARED_POOLS)):
            thread.join(THREAD_EXIT_TIMEOUT_S)
            assert not thread.is_alive(), f"the test leaked the thread {thread.name}"
