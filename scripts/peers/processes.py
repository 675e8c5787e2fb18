"""The processes that the comparisons start: workers, commands and a replicated PostgreSQL."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from bench.harness.errors import BenchFailed
from node.launcher.ports import PortBlock
from node.launcher.process import death_signal

POSTGRES_SETTINGS = """
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
shared_buffers = 1GB
max_wal_size = 4GB
max_connections = 200
random_page_cost = 1.1
jit = off
synchronous_standby_names = 'ANY 1 (*)'
"""
"""As in Horae, two of three copies have synced a write before it is acknowledged."""


@contextmanager
def running(*command: object, **options: Any) -> Iterator[None]:
    """Run a process for the duration of the context. Raises BenchFailed if it has exited by then."""
    with subprocess.Popen(list(map(str, command)), preexec_fn=death_signal(), **options) as process:
        try:
            yield
            if process.poll() is not None:
                raise BenchFailed(f"{command[0]} exited with code {process.returncode} during the benchmark")
        finally:
            process.terminate()


def call(*command: object, **options: Any) -> str:
    """Run a command and return its output. Raises CalledProcessError."""
    return subprocess.check_output(list(map(str, command)), text=True, **options).strip()


@contextmanager
def postgres(programs: Path) -> Iterator[None]:
    """Run a primary with two standbys from the directory `programs`, and point libpq's variables at the primary."""
    user = "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root.
    with tempfile.TemporaryDirectory(prefix="horae-bench-") as root, ExitStack() as stack:
        stack.callback((block := PortBlock(3)).release)
        shutil.chown(root, user or os.geteuid())
        os.environ.update(PGHOST="127.0.0.1", PGPORT=str(block.ports[0]), PGUSER="postgres", PGDATABASE="postgres")
        for number, port in enumerate(block.ports):
            data = Path(root, str(number))
            if number:
                call(programs / "pg_basebackup", "--write-recovery-conf", "--checkpoint=fast", "-D", data, user=user)
            else:
                call(programs / "initdb", "-A", "trust", "-U", "postgres", "-E", "UTF8", "--no-locale", data, user=user)
                (data / "postgresql.auto.conf").write_text(POSTGRES_SETTINGS)
            call(programs / "pg_ctl", "start", "-D", data, "--log", f"{data}.log", "-o", f"-p {port}", user=user)
            stack.callback(call, programs / "pg_ctl", "stop", "-D", data, "--mode=immediate", user=user)
        yield
