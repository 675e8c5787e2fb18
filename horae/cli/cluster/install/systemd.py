"""Installing a node as the systemd service `horae`."""

import os
import pwd
import re
import shutil
import stat
import subprocess
from importlib.resources import files
from pathlib import Path

from horae.cli.cluster.install.directory import CA, CA_KEY, CONFIG, SECRET, SYSTEM_DIRECTORY, NodeDirectory, file_errors
from horae.cli.support.api import CommandFailed

UNIT = Path("/etc/systemd/system/horae.service")
USER = "horae"
STATE_DIRECTORY = Path("/var/lib/horae")
LOG_COMMAND = "journalctl -u horae"

_SHIPPED_COMMAND = f"/usr/local/bin/horae serve --config {SYSTEM_DIRECTORY / CONFIG}"
_HIDDEN = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")
"""The directories that the unit's sandbox hides or replaces."""
_PLAIN_PATH = re.compile(r"[\w./+-]+")


def runs(config: Path) -> bool:
    """Return whether the installed unit starts a node with this configuration file."""
    with file_errors():
        return UNIT.exists() and f" --config {config}\n".encode() in UNIT.read_bytes()


class Service:
    """The service for a node's directory. The constructor raises CommandFailed if it could not be installed."""

    def __init__(self, directory: NodeDirectory) -> None:
        self._directory = directory
        if not Path("/run/systemd/system").is_dir():
            raise CommandFailed("This machine does not run systemd. Leave out --systemd.")
        if os.geteuid() != 0:
            raise CommandFailed("--systemd needs root.")
        program = shutil.which("horae")
        if program is None:
            raise CommandFailed("--systemd needs `horae` on the PATH. Install it as /usr/local/bin/horae.")
        self._program = Path(program).absolute()
        for path in (self._program.resolve(), self._program, directory.path, directory.data_dir):
            if any(map(path.is_relative_to, _HIDDEN)):
                raise CommandFailed(f"The service could not see {path}. Move it out of {', '.join(_HIDDEN)}.")
            if _PLAIN_PATH.fullmatch(str(path)) is None:
                raise CommandFailed(f"--systemd needs paths without spaces or special characters, unlike {path}.")
        if UNIT.exists() and not runs(directory.config):
            raise CommandFailed(f"{UNIT} starts a node with another configuration. Remove it, or leave out --systemd.")

    def start(self) -> None:
        """Create the user and the unit unless they exist, and start the node now and at boot. Raises CommandFailed."""
        self._create_user()
        self._hand_over_files()
        if not UNIT.exists():
            with file_errors():
                UNIT.write_text(self._unit())
                UNIT.chmod(0o644)
        _run("systemctl", "daemon-reload")
        _run("systemctl", "enable", "horae")
        _run("systemctl", "restart", "horae")

    def _create_user(self) -> None:
        try:
            pwd.getpwnam(USER)
        except KeyError:
            home = str(STATE_DIRECTORY)
            _run("useradd", "--system", "--user-group", "--home-dir", home, "--shell", "/usr/sbin/nologin", USER)

    def _hand_over_files(self) -> None:
        """Change the owner of only the node's own files, because --dir may hold others."""
        directory = self._directory
        is_private = not directory.path.stat().st_mode & stat.S_IXOTH
        paths = {*directory.written, *(directory.path / name for name in (SECRET, CA, CA_KEY))}
        if is_private:
            paths.add(directory.path)
        _run("chown", f"{USER}:", *sorted(paths))
        _run("chown", "-R", "-H", f"{USER}:", directory.data_dir)

    def _unit(self) -> str:
        unit = files(__package__).joinpath("horae.service").read_text()
        command = f"{self._program} serve --config {self._directory.config}"
        if not self._directory.data_dir.is_relative_to(STATE_DIRECTORY):
            command += f"\nReadWritePaths={self._directory.data_dir}"
        return unit.replace(_SHIPPED_COMMAND, command)


def _run(*command: str | Path) -> None:
    with file_errors():
        done = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    if done.returncode:
        raise CommandFailed(
            f"`{' '.join(map(str, command))}` failed: {done.stderr.strip()}\nThe node's files are complete. Fix the "
            f"cause (see `{LOG_COMMAND}`), and run `systemctl restart horae`."
        )
