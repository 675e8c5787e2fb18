"""Check a container's mounts against the node's allow-list."""

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from pathlib import Path, PurePosixPath
from typing import Any
from weakref import WeakValueDictionary

from executor.process.allow_list import Allowed
from executor.process.docker import DockerClient
from executor.process.driver import CannotRun, Progress
from executor.process.validation import Mount

WRITER_POLL_S = 0.5

logger = logging.getLogger(__name__)


def check_mounts(allowed: Sequence[Allowed], private_paths: Sequence[Path]) -> None:
    """Raise ValueError if an allowed path exposes one of `private_paths`."""
    for path in (Path(entry.name) for entry in allowed if entry.name.startswith("/")):
        if (real := os.path.realpath(path)) != str(path):  # following it would trust whoever can change the link
            logger.warning("allow-mounts: %s has no effect because of a symbolic link; list %s instead", path, real)
        for private in map(Path.resolve, private_paths):
            if private.is_relative_to(path) or path.is_relative_to(private):
                raise ValueError(f"{path} would give containers access to {private}; allow another directory")


class Mounts:
    """The mounts that a node allows.

    The engine resolves a path again when it starts the container. Another container that can write to a parent
    directory could replace the path with a symbolic link in between (as in CVE-2017-1002101), so the start waits until
    there is none.
    """

    def __init__(self, engine: DockerClient, allowed: Sequence[Allowed]) -> None:
        self._engine = engine
        self._allowed = allowed
        self._starting = asyncio.Lock()
        self._threads: WeakValueDictionary[tuple[str, ...], ThreadPoolExecutor] = WeakValueDictionary()

    @asynccontextmanager
    async def checked(self, mounts: Sequence[Mount], team: str, progress: Progress) -> AsyncIterator[list[Any]]:
        """Yield the engine's form of the mounts. Start the container inside the block. Raises CannotRun."""
        if not any(map(_is_path, mounts)):
            yield self._resolve(mounts, team)
            return
        while True:
            # In a thread and without the lock first, because a path may be on a file system that hangs.
            await self._resolve_in_thread(mounts, team)
            async with self._starting:
                writable = set(map(PurePosixPath, await self._engine.writable_paths("horae.instance")))
                resolved = await self._resolve_in_thread(mounts, team)
                shared = writable & {parent for mount in resolved for parent in PurePosixPath(mount["Source"]).parents}
                if not shared:
                    yield resolved
                    return
            progress.delay_hint = f"; it waited for a container that can write to {min(shared)}"
            await asyncio.sleep(WRITER_POLL_S)

    async def _resolve_in_thread(self, mounts: Sequence[Mount], team: str) -> list[Any]:
        """Use one thread for each list of sources, so that a hung file system delays only its own users."""
        sources = tuple(mount.source for mount in mounts)
        thread = self._threads.setdefault(sources, ThreadPoolExecutor(1, "mounts"))
        # The call refers to its executor, which therefore stays in use for as long as the call hangs.
        return await asyncio.wrap_future(thread.submit(lambda _: self._resolve(mounts, team), thread))

    def _resolve(self, mounts: Sequence[Mount], team: str) -> list[Any]:
        return [self._resolve_one(mount, team) for mount in mounts]

    def _resolve_one(self, mount: Mount, team: str) -> dict[str, Any]:
        source = os.path.realpath(mount.source) if _is_path(mount) else mount.source
        entries = [
            entry for entry in self._allowed if entry.allows(team) and PurePosixPath(source).is_relative_to(entry.name)
        ]
        if not entries:
            raise CannotRun(
                f"this node does not allow team {team} to mount {mount.source}; change target.mounts or run_on, or add "
                f"{'its real path' if _is_path(mount) else 'it'} to the node's --allow-mounts"
            )
        if not mount.is_read_only and all(entry.is_read_only for entry in entries):
            raise CannotRun(f"this node allows {mount.source} only read-only; add :ro to it in target.mounts")
        resolved = {"Source": source, "Target": mount.path, "ReadOnly": mount.is_read_only}
        if not _is_path(mount):
            return resolved | {"Type": "volume"}
        # Before Docker 25, a file system that is mounted below a read-only path would stay writable.
        return resolved | {"Type": "bind", "BindOptions": {"NonRecursive": mount.is_read_only}}


def _is_path(mount: Mount) -> bool:
    return mount.source.startswith("/")
