"""The guard that keeps tests on this machine.

No test here could send anything if the guard broke: it uses closed sockets, or a name that is too long for DNS.
"""

import asyncio
import socket
import subprocess
import sys
from functools import partial

import pytest
import uvloop

from tests.support.paths import ROOT

ADDRESS = "192.0.2.1"
NAME = "a." * 150 + "invalid"
REFUSED = "could leave the machine"


@pytest.fixture
def report(tmp_path, monkeypatch):
    """Divert the refusals, which would otherwise fail the test."""
    monkeypatch.setenv("TEST_NETWORK_REPORT", str(tmp_path / "report"))
    return tmp_path / "report"


def closed_socket(host):
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM) as closed:
        return closed


@pytest.mark.parametrize("host", [ADDRESS, "2001:db8::1", f"::ffff:{ADDRESS}"])
def test_connections_and_datagrams_are_refused(report, host):
    closed, address = closed_socket(host), (host, 9)
    for send in (closed.connect, lambda to: closed.sendto(b"", to), lambda to: closed.sendmsg([], [], 0, to)):
        with pytest.raises(OSError, match=REFUSED):
            send(address)
    assert report.read_text().count(f"traffic to {host!r}") == 3


@pytest.mark.parametrize("host", ["127.0.0.1", "127.9.9.9", "0.0.0.0", "::1", "::ffff:127.0.0.1", "localhost"])
def test_loopback_reaches_the_kernel(host):
    with pytest.raises(OSError, match="Bad file descriptor"):
        closed_socket(host).connect((host, 9))


def test_hosts_in_the_tests_own_namespace_reach_the_kernel(monkeypatch):
    monkeypatch.setenv("TEST_NETWORK_OWN_HOSTS", r"192\.0\.2\.\d+")
    with pytest.raises(OSError, match="Bad file descriptor"):
        closed_socket(ADDRESS).connect((ADDRESS, 9))


@pytest.mark.parametrize("look_up", [partial(socket.getaddrinfo, port=9), socket.gethostbyname, socket.gethostbyaddr])
def test_lookups_are_refused(report, look_up):
    with pytest.raises(OSError, match=REFUSED):
        look_up(NAME)
    assert NAME in report.read_text()


def test_lookups_that_need_no_name_server_pass():
    assert socket.getaddrinfo("localhost", 9) and socket.getaddrinfo(ADDRESS, 9)
    with pytest.raises(socket.gaierror):
        socket.getaddrinfo(NAME, 9, flags=socket.AI_NUMERICHOST)


def test_uvloop_is_guarded(report):
    async def call():
        with pytest.raises(OSError, match=REFUSED):
            await asyncio.get_running_loop().getaddrinfo(NAME, 9)
        with pytest.raises(OSError, match=REFUSED):
            await asyncio.open_connection(NAME, 9)

    uvloop.run(call())
    assert report.read_text().count(NAME) == 2


@pytest.mark.slow
def test_a_test_fails_although_its_subprocess_catches_the_error(tmp_path):
    (tmp_path / "child.py").write_text(f"import socket\ntry: socket.getaddrinfo({NAME!r}, 9)\nexcept OSError: pass")
    (tmp_path / "test_child.py").write_text(
        "import subprocess, sys\n"
        "from tests.conftest import no_outside_network\n"
        "def test_first(): subprocess.run([sys.executable, 'child.py'], check=True)\n"
        "def test_second(): pass\n"
    )
    (tmp_path / "conftest.py").write_text("from tests.conftest import pytest_configure")
    environment = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-q"]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert "ERROR test_child.py::test_first" in done.stdout and "2 passed, 1 error" in done.stdout, done.stdout
    assert REFUSED in done.stdout
