"""A real systemd as PID 1 of a throwaway container.

The container's root is an in-memory overlay of this machine's, so nothing that it writes is kept. It has its own
process, mount, network and cgroup namespaces, cannot change kernel settings, and loads only the test's own units.
"""

import os
import secrets
import shutil
import signal
import subprocess
import sys
import sysconfig
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from node.launcher.process import death_signal
from tests.support.paths import ROOT

SYSTEMD = "/lib/systemd/systemd"
WAIT_S = 90.0
PYTHON = (
    "env PYTHONPATH=/opt/source:/opt/source/sdk:/opt/packages LD_LIBRARY_PATH=/opt/python/lib "
    f"/opt/python/bin/python3.{sys.version_info.minor}"
)
"""The command for this interpreter and source tree, which are mounted where a hardened unit can read them."""
BOOT = f"""
set -eu
PATH=$PATH:/usr/sbin:/sbin
mount -t tmpfs tmpfs "$1"; cd "$1"; mkdir upper work root
mount -t overlay overlay -o lowerdir=/,upperdir=upper,workdir=work root; cd root
share() {{ mkdir -p "$2"; mount --bind -o ro "$1" "$2"; }}
share "$2" opt/source; share "$3" opt/packages; share "$4" opt/python
mount -t proc proc proc; share proc/sys proc/sys
mount -t sysfs -o ro sysfs sys; mount -t cgroup2 cgroup2 sys/fs/cgroup
for place in dev run tmp; do mount -t tmpfs tmpfs $place; done
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev; ln -s pts/ptmx dev/ptmx
mkdir -p dev/pts units old; mount -t devpts -o newinstance devpts dev/pts
for name in default sysinit basic; do printf '[Unit]\\nDefaultDependencies=no\\n' > units/$name.target; done
rm -rf etc/systemd/system; mkdir etc/systemd/system
cp lib/systemd/system/systemd-journald.service lib/systemd/system/systemd-journald.socket units
pivot_root . old; umount -l /old
exec env -i container=test SYSTEMD_UNIT_PATH=/etc/systemd/system:/units SYSTEMD_GENERATOR_PATH=/none \\
    setpriv --bounding-set -sys_time,-sys_module,-sys_boot,-sys_rawio {SYSTEMD}
"""


class Systemd:
    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.root = Path(f"/proc/{pid}/root")

    def run(self, script: str) -> subprocess.CompletedProcess[str]:
        """Run a shell script as root in the container."""
        command = ["nsenter", "--target", str(self.pid), "--all", "/bin/sh", "-ec", script]
        environment = {"PATH": "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin", "HOME": "/root"}
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=WAIT_S, check=False)

    def output(self, script: str) -> str:
        done = self.run(script)
        assert done.returncode == 0, done.stdout + done.stderr + self.journal()
        return done.stdout.strip()

    def connect(self, device: str, other: Systemd, other_device: str) -> None:
        """Create a virtual cable between two containers' networks."""
        ends = device, "netns", str(self.pid), "type", "veth", "peer", "name", other_device, "netns", str(other.pid)
        subprocess.run(["ip", "link", "add", *ends], check=True)

    def journal(self) -> str:
        return self.run("journalctl --no-pager --lines 80").stdout

    def wait_until(self, what: str, holds: Callable[[], object]) -> None:
        deadline = time.monotonic() + WAIT_S
        while not holds():
            assert time.monotonic() < deadline, f"not within {WAIT_S} s: {what}\n{self.journal()}"
            time.sleep(0.2)


@contextmanager
def booted(folder: Path) -> Iterator[Systemd]:
    """Boot the container, or skip the test if this machine cannot."""
    if os.geteuid() != 0 or not Path(SYSTEMD).exists() or not shutil.which("nsenter"):
        pytest.skip("needs root, systemd and util-linux")
    (folder / "mount").mkdir(parents=True)
    with _cgroup() as cgroup, (folder / "boot.log").open("w") as log:
        enter = 'echo $$ > "$0/cgroup.procs" && exec unshare --kill-child -pmniuC /bin/sh -c "$@"'
        arguments = folder / "mount", ROOT, sysconfig.get_path("purelib"), sys.base_prefix
        command = ["/bin/sh", "-c", enter, cgroup, BOOT, "boot", *arguments]
        with subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, preexec_fn=death_signal()
        ) as outer:
            try:
                yield _wait_for_boot(outer, folder / "boot.log")
            finally:
                outer.send_signal(signal.SIGKILL)


def _wait_for_boot(outer: subprocess.Popen[bytes], log: Path) -> Systemd:
    deadline = time.monotonic() + WAIT_S
    while outer.poll() is None and time.monotonic() < deadline:
        for pid in Path(f"/proc/{outer.pid}/task/{outer.pid}/children").read_text().split():
            # Before the exec, the namespace still shows this machine's files, and so its own systemd.
            if Path(f"/proc/{pid}/comm").read_text() == "systemd\n":
                systemd = Systemd(int(pid))
                if systemd.run("systemctl start systemd-journald.service").returncode == 0:
                    return systemd
        time.sleep(0.2)
    pytest.skip(f"systemd cannot run here: {log.read_text()[-1000:]}")


@contextmanager
def _cgroup() -> Iterator[Path]:
    """Yield a new child of this process's cgroup, and remove it with its descendants."""
    mounts = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines() if " cgroup2 " in line]
    own = Path("/proc/self/cgroup").read_text().rpartition("0::/")[2].strip()
    try:
        cgroup = Path(mounts[0], own, f"horae-test-{os.getpid()}-{secrets.token_hex(4)}")
        cgroup.mkdir()
    except IndexError, OSError:
        pytest.skip("needs a writable cgroup2 hierarchy")
    try:
        yield cgroup
    finally:
        deadline = time.monotonic() + WAIT_S
        while "populated 1" in (cgroup / "cgroup.events").read_text() and time.monotonic() < deadline:
            time.sleep(0.05)
        for directory, _, _ in os.walk(cgroup, topdown=False):
            Path(directory).rmdir()
