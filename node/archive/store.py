"""Access to the archive's files, wherever they are: on this node, on other members or in S3."""

import asyncio
import logging
from collections.abc import AsyncGenerator, Iterable, Iterator, Sequence
from contextlib import aclosing
from pathlib import Path
from typing import BinaryIO

from node.archive.cache import CACHE_NAME, FileCache
from node.archive.folder import ArchiveFolder
from node.archive.peers import COPIED, ArchivePeers, Copy, Download, Inventory
from node.base.s3 import S3Store, StoreError, in_store_thread
from node.interface.errors import Unavailable
from statemachine.model.history_files import HistoryFile

PART_BYTES = 1024 * 1024
SILENCE_S = 5.0
"""Time without data after which a node is given up."""
DOWNLOAD_BYTES_PER_S_MIN = 32 * 1024
"""Average rate below which a download moves on to the next node."""
S3_REQUEST_S = 60

logger = logging.getLogger(__name__)


def open_archive_bucket(address: str, endpoint: str | None) -> S3Store:
    """Return the client for `--archive-store`, without connecting. Raise ConfigError."""
    return S3Store(address, endpoint, "archive-store", S3_REQUEST_S, label="archive store: ")


def s3_key(store: str | None, path: str) -> str:
    """Return a file's key. Each cluster ID has a folder, so a restored cluster never deletes its original's files."""
    return f"{store}/{path}"


class ArchiveStore:
    """One node's view of the archive's files."""

    def __init__(self, node: str, folder: ArchiveFolder, bucket: S3Store | None, peers: ArchivePeers) -> None:
        self.folder = folder
        self.bucket = bucket
        self.cache = FileCache(folder.root.parent / CACHE_NAME)
        self.peers = peers
        self._node = node
        self._damaged: set[str] = set()
        """Local files with a wrong checksum. They are replaced, never deleted, because each may be the last copy."""
        self._fetching: dict[str, asyncio.Future[None]] = {}

    # Reading

    def source(self, file: HistoryFile) -> Path | BinaryIO:
        """Return a local path or a seekable file, to read in a thread. Raise Unavailable."""
        if self._has(file):  # After a restore, that includes files from the original cluster's bucket.
            return self.folder.path_of(file)
        if cached := self.cache.path_of(file):
            return cached
        if file.store is None or self.bucket is None or self.bucket.is_down:
            raise self._unavailable(file)
        return self.bucket.open(s3_key(file.store, file.path), file.size_bytes)

    def parts(self, file: HistoryFile) -> Iterator[bytes]:
        """Yield the content of a file. Blocks. Raise Unavailable or OSError."""
        source = self.source(file)
        with source.open("rb") if isinstance(source, Path) else source as opened:
            yield from iter(lambda: opened.read(PART_BYTES), b"")

    async def stream(self, file: HistoryFile) -> AsyncGenerator[bytes]:
        """Yield the same as `parts`, without blocking."""
        parts = self.parts(file)
        while part := await in_store_thread(lambda: next(parts, b"")):
            yield part

    async def fetch(self, files: Iterable[HistoryFile], source: str | None = None) -> None:
        """Copy the files that this node and S3 lack from the node `source`, or from any node. Raise Unavailable."""
        for file in await in_store_thread(lambda: list(filter(self._must_fetch, files))):
            while (other := self._fetching.get(file.path)) is not None:
                await asyncio.shield(other)
            done = self._fetching[file.path] = asyncio.get_running_loop().create_future()
            try:
                if not await asyncio.to_thread(self._has, file):
                    await self._download_from_any(file, [source] if source else list(self.peers.addresses()))
            finally:
                del self._fetching[file.path]
                done.set_result(None)

    async def fetch_intact(self, files: Sequence[HistoryFile], source: str | None = None) -> None:
        """Like `fetch`, but also verify the local copies and replace corrupt ones. Raise Unavailable."""
        for file in files:
            await self.verify(file)
        await self.fetch([file for file in files if not self.cache.path_of(file)], source)

    async def verify(self, file: HistoryFile) -> bool:
        """Return whether the local copy is intact. If it is damaged, the next `fetch` replaces it."""
        if file.store is not None:
            await asyncio.to_thread(self.cache.verify, file)
        if await asyncio.to_thread(self.folder.is_intact, file):
            self._damaged.discard(file.path)
            return True
        if await asyncio.to_thread(self._has, file):
            logger.error("the history file %s is corrupt; check this machine's disk", self.folder.path_of(file))
            self._damaged.add(file.path)
        return False

    def _has(self, file: HistoryFile) -> bool:
        try:
            return file.path not in self._damaged and self.folder.path_of(file).stat().st_size == file.size_bytes
        except OSError:
            return False

    def _must_fetch(self, file: HistoryFile) -> bool:
        if self._has(file):
            return False
        if file.store is None or self.bucket is None:
            return True
        try:
            return self.bucket.size(s3_key(file.store, file.path)) != file.size_bytes
        except StoreError:
            return False  # S3 may have it, and the read will report the error.

    def _unavailable(self, file: HistoryFile) -> Unavailable:
        if file.path in self._damaged:
            cause = f"the copy on node {self._node} is corrupt, and has not been replaced from another node"
        elif file.store is None:
            cause = "no reachable node has it"
        elif self.bucket is not None and self.bucket.is_down:
            cause = "it is in S3, which is not responding"
        elif self.bucket is not None:
            cause = "it is missing from S3, and no reachable node has it"
        else:
            cause = "it is in S3, and this node has no --archive-store"
        return Unavailable(f"The history file {file.path} is not available: {cause}. See `horae doctor`.")

    async def _download_from_any(self, file: HistoryFile, nodes: Sequence[str]) -> None:
        errors = []
        for node in nodes:
            if node != self._node:
                try:
                    async with asyncio.timeout(2 * SILENCE_S + file.size_bytes / DOWNLOAD_BYTES_PER_S_MIN):
                        return await self._download(file, node)
                except OSError as error:
                    errors.append(f"{node}: {error.strerror or str(error) or 'timed out'}")
        logger.warning("failed to fetch the history file %s: %s", file.path, "; ".join(errors) or "no other node")
        raise self._unavailable(file)

    async def _download(self, file: HistoryFile, node: str) -> None:
        incoming = await asyncio.to_thread(self.folder.incoming, file.size_bytes)
        try:
            with await asyncio.to_thread(incoming.open, "wb") as output:
                async with aclosing(self.peers.stream(node, Download(file))) as parts:
                    while output.tell() < file.size_bytes and (part := await _next_part(parts)):
                        await asyncio.to_thread(output.write, part)
            await asyncio.to_thread(self.folder.publish, incoming, file)
            self._damaged.discard(file.path)
        finally:
            incoming.unlink(missing_ok=True)

    # Other nodes

    async def inventory(self) -> dict[str, int]:
        """Return the size of each local file that is not known to be damaged, by path."""
        sizes = await asyncio.to_thread(self.folder.sizes)
        return {path: size for path, size in sizes.items() if path not in self._damaged}

    async def holders(self, files: Sequence[HistoryFile], nodes: Sequence[str]) -> dict[str, set[str]]:
        """Return, for each of the nodes that responds, the paths of those `files` that it holds."""

        async def held_by(node: str) -> set[str] | None:
            try:
                async with asyncio.timeout(SILENCE_S):
                    is_own = node == self._node
                    data = await (self._encoded_inventory() if is_own else self.peers.call(node, Inventory()))
            except OSError:
                return None
            lines = set(data.decode().splitlines())
            return {file.path for file in files if f"{file.path} {file.size_bytes}" in lines}

        found = await asyncio.gather(*map(held_by, nodes))
        return {node: paths for node, paths in zip(nodes, found, strict=True) if paths is not None}

    async def in_bucket(self, files: Sequence[HistoryFile]) -> set[str]:
        """Return the paths of those `files` that are in S3. Raise Unavailable."""
        found: set[str] = set()
        for store in sorted({file.store for file in files if file.store is not None}):
            if self.bucket is None:
                raise Unavailable("Some history files are in S3, and this node has no --archive-store.")
            try:
                sizes = await in_store_thread(self.bucket.sizes, store)
            except OSError as error:
                raise Unavailable(f"Cannot list the history files: {error}.") from None
            found.update(file.path for file in files if sizes.get(file.path) == file.size_bytes)
        return found

    async def _encoded_inventory(self) -> bytes:
        return "".join(f"{path} {size}\n" for path, size in (await self.inventory()).items()).encode()

    async def serve(self, request: Download | Copy | Inventory) -> AsyncGenerator[bytes]:
        """Yield the response to another node's request. Raise Unavailable."""
        try:
            match request:
                case Download(file):
                    # The replica repairs a corrupt copy. Fetching here could make two nodes wait for each other.
                    await self.verify(file)
                    async for part in self.stream(file):
                        yield part
                case Copy(file, source):
                    await self.fetch_intact([file], source)
                    yield COPIED
                case Inventory():
                    yield await self._encoded_inventory()
        except OSError as error:
            raise Unavailable(f"Cannot read the archive: {error.strerror or error}.") from None


async def _next_part(parts: AsyncGenerator[bytes]) -> bytes:
    async with asyncio.timeout(SILENCE_S):
        return await anext(parts, b"")
