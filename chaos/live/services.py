"""The processes that members depend on in some runs: a reader for each member's log, and an S3 server."""

import os
import shutil
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path

from node.launcher.process import NodePlace, NodeProcess

S3, S3_PORT, BUCKET = "s3", 9000, "horae-logs"
S3_KEY = "horae-chaos"
S3_ENVIRONMENT = {"AWS_ACCESS_KEY_ID": S3_KEY, "AWS_SECRET_ACCESS_KEY": S3_KEY, "no_proxy": "*"}


def minio() -> str | None:
    """Return the path of the S3 server that `make test-tools` installs, or None."""
    return shutil.which("minio", path=Path(sys.executable).parent) or shutil.which("minio")


class Services:
    """The services of one cluster. Close it after the members."""

    def __init__(self) -> None:
        self.s3_flags: Sequence[str] = ()
        """The flags that make a member use the S3 server, once it is started."""
        self._processes: dict[str, NodeProcess] = {}

    def start_s3(self, root: Path, host: str, enter: Callable[[], None] | None) -> None:
        place, address = NodePlace(root=root, name=S3), f"{host}:{S3_PORT}"
        (place.data_dir / BUCKET).mkdir(parents=True)
        settings = {"MINIO_ROOT_USER": S3_KEY, "MINIO_ROOT_PASSWORD": S3_KEY, "MINIO_UPDATE": "off", "HOME": str(root)}
        server = self._processes[S3] = NodeProcess(place, enter=enter)
        server.start([minio() or "minio", "server", "--address", address, str(place.data_dir)], settings)
        self.s3_flags = ("--log-store", f"s3://{BUCKET}", "--log-store-endpoint", f"http://{address}")

    def with_log_reader(self, place: NodePlace, command: Sequence[str]) -> list[str]:
        """Start a process that copies a pipe to a member's log. Return `command`, changed to log to that pipe."""
        os.mkfifo(pipe := _pipe_of(place))
        reader = self._processes[place.name] = NodeProcess(place)
        reader.start(["sh", "-c", 'exec cat <> "$0"', pipe])
        return ["sh", "-c", 'exec "$@" 2> "$0"', pipe, *command, "--access-log"]

    @contextmanager
    def log_blocked(self, place: NodePlace) -> Iterator[None]:
        """Freeze a member's log reader, and fill its pipe."""
        with self._frozen(place.name):
            pipe = os.open(_pipe_of(place), os.O_WRONLY | os.O_NONBLOCK)
            with suppress(BlockingIOError):
                while True:
                    os.write(pipe, b" " * 1023 + b"\n")
            os.close(pipe)
            yield

    def s3_frozen(self) -> AbstractContextManager[None]:
        return self._frozen(S3)

    async def close(self) -> None:
        for process in self._processes.values():
            await process.close()

    @contextmanager
    def _frozen(self, name: str) -> Iterator[None]:
        process = self._processes[name]
        process.signal(signal.SIGSTOP)
        try:
            if (pid := process.pid) is not None:  # Until it has stopped, a log reader can empty its pipe once more.
                os.waitid(os.P_PID, pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
            yield
        finally:
            process.signal(signal.SIGCONT)


def _pipe_of(place: NodePlace) -> str:
    return str(place.root / f"{place.name}.stderr")
