"""A failure is attributed to the sandbox only on evidence. tests/packaging/test_systemd.py uses a real systemd."""

from collections.abc import Iterator

import pytest

from executor.base import sandbox

HOST = "1 0 8:1 / / rw - ext4 a rw\n2 1 0:5 / /dev rw - devtmpfs a rw\n3 1 8:2 / /mnt/cd ro - iso9660 a ro\n"
UNIT = """\
11 10 8:1 / / ro,nosuid - ext4 a rw
12 11 0:40 / /dev ro - tmpfs a rw
13 11 8:2 / /mnt/cd ro - iso9660 a ro
14 11 0:25 /systemd/inaccessible/dir /home ro - tmpfs a rw
15 11 0:41 / /tmp rw - tmpfs a rw
16 11 8:1 /var/lib/horae /var/lib/horae rw - ext4 a rw
"""


@pytest.fixture
def proc(monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, str]]:
    """The files in /proc of a node under the shipped unit."""
    files = {
        "/proc/1/mountinfo": HOST,
        "/proc/self/mountinfo": UNIT,
        "/proc/self/cgroup": "0::/system.slice/horae.service\n",
        "/proc/self/status": "NoNewPrivs:\t1\n",
    }
    monkeypatch.setattr(sandbox, "_read", files.__getitem__)
    sandbox._mounts.cache_clear()
    yield files
    sandbox._mounts.cache_clear()


RESTRICTED = [
    ("/home/ada/x.sh >/dev/null 2>&1", "", "hides /home; set ProtectHome=no"),
    ("cd ~/app && make", "", "hides /home"),
    ("/opt/x", "cat: /home/ada/.netrc: Permission denied", "hides /home"),
    ("/opt/x", "/opt/x: 3: cannot create /var/log/x.log: Read-only file system", "ReadWritePaths=/var/log "),
    ("/opt/x 2>/dev/null >>/var/log/x.log", "", "ReadWritePaths=/var/log "),
    ("/opt/x", "touch: cannot touch 'a': Read-only file system", "ReadWritePaths="),
    ("/opt/x", "cat: /tmp/in: No such file or directory", "own /tmp"),
    ("sudo x", 'sudo: The "no new privileges" flag is set', "NoNewPrivileges"),
]


@pytest.mark.parametrize(("script", "output", "expected"), RESTRICTED)
def test_hint_names_the_unit_and_the_restriction(proc: dict[str, str], script: str, output: str, expected: str) -> None:
    hint = sandbox.sandbox_hint(["/bin/sh", "-c", script], "/home/ada", output)
    assert expected in hint and "horae.service" in hint


def test_node_without_a_sandbox_gives_no_hint(proc: dict[str, str]) -> None:
    proc |= {"/proc/self/mountinfo": HOST, "/proc/self/status": ""}
    assert {sandbox.sandbox_hint([script], "/home/ada", output) for script, output, _ in RESTRICTED} == {""}


@pytest.mark.parametrize(
    ("script", "output"),
    [
        ("/opt/x /etc/x.conf /tmp/a >/dev/null", "connection refused"),
        ("/opt/x", "/opt/x: not found"),
        ("/opt/x > /var/lib/horae/out", "cat: /var/lib/horae/in: No such file or directory"),
        ("/opt/x", "touch: cannot touch '/mnt/cd/a': Read-only file system"),
        ("curl https://a.example/home/x", ""),
    ],
)
def test_unrelated_failure_gets_no_hint(proc: dict[str, str], script: str, output: str) -> None:
    assert sandbox.sandbox_hint(["/bin/sh", "-c", script], "/home/ada", output) == ""
