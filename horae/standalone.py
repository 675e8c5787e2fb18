"""Entry point of the standalone binary `dist/horae`, after its launcher (scripts/standalone) has unpacked it.

`sys.executable` is the unpacked program, so a node's subprocesses run the node's own build even if the binary has been
replaced. There is no separate interpreter for them, so the program also accepts `-m MODULE` and `-c CODE`.
"""

import fcntl
import multiprocessing
import os
import runpy
import sys
from collections.abc import Sequence
from pathlib import Path

CA_BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Ubuntu, Arch
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # Fedora, RHEL, Amazon Linux
    "/etc/ssl/ca-bundle.pem",  # SUSE
)


def main(arguments: Sequence[str]) -> None:
    """Run the `horae` command, or act as a Python interpreter for `-m` and `-c`."""
    if arguments[:1] == ["-P"]:  # The binary never searches the working directory.
        arguments = arguments[1:]
    if arguments[:1] == ["-m"]:
        sys.argv = list(arguments[1:])
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    elif arguments[:1] == ["-c"]:
        sys.argv = ["-c", *arguments[2:]]
        exec(compile(arguments[1], "<string>", "exec"), {"__name__": "__main__"})
    else:
        from horae.__main__ import main as command

        command()


def use_system_cas() -> None:
    """Point the bundled OpenSSL at this system's CAs. By default, it looks where the build machine keeps them."""
    if "SSL_CERT_DIR" not in os.environ and (bundle := next(filter(os.path.isfile, CA_BUNDLES), None)):
        os.environ.setdefault("SSL_CERT_FILE", bundle)


def _restore_environment() -> None:
    """Undo PyInstaller's changes, which would make `git` or an editor load the bundled libraries instead of its own.

    The dynamic linker has already read the path, and a subprocess that runs this program sets it again.
    """
    for name in [name for name in os.environ if name.startswith("_PYI") or name == "LD_LIBRARY_PATH"]:
        del os.environ[name]
    if original := os.environ.pop("LD_LIBRARY_PATH_ORIG", None):
        os.environ["LD_LIBRARY_PATH"] = original


def _lock_unpacked_files() -> None:
    """Keep the launchers of other builds, and systemd-tmpfiles, from deleting the files until this process exits."""
    fcntl.flock(os.open(Path(sys.executable).parent, os.O_RDONLY | os.O_DIRECTORY), fcntl.LOCK_SH)


if __name__ == "__main__":
    if getattr(sys, "frozen", False):
        _lock_unpacked_files()
        _restore_environment()
        use_system_cas()
        multiprocessing.freeze_support()
    main(sys.argv[1:])
