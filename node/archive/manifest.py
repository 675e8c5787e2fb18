"""Make a new file durable, and change the replicated manifest."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from node.archive.folder import sha256_of
from node.archive.peers import COPIED, Copy
from node.archive.store import ArchiveStore, s3_key
from node.base.context import NodeContext, NodePart
from node.base.proposals import commit
from node.base.s3 import in_store_thread
from raftlog.base.errors import LogError
from statemachine.model.history_files import HistoryFile
from statemachine.protocol.commands import ChangeHistoryFiles, Command
from statemachine.reader import StateReader

PROPOSE_S = 10.0
STRAGGLER_S = 1.0
"""Further time for the members beyond a majority, so that normally every member can read a file once it is listed."""
COPY_S_MIN = 10.0
COPY_BYTES_PER_S_MIN = 1024 * 1024


class ArchiveError(Exception):
    """A step failed, and will be tried again. The message is one line for the operator."""


class Overtaken(ArchiveError):
    """Another node changed the manifest first. Around an election, two nodes can each be in the middle of a step."""


class Manifest(NodePart):
    """The writer of the manifest. Its methods raise ArchiveError or OSError.

    A file is named after the manifest's sequence number, and can only be added at that number. So any node, however
    stale, may delete a file with a lower number than its own manifest that the manifest does not list.
    """

    def __init__(self, context: NodeContext, store: ArchiveStore) -> None:
        super().__init__(context)
        self._store = store

    async def add(self, incoming: Path, draft: HistoryFile, replaced: Sequence[HistoryFile] = ()) -> HistoryFile:
        """Store the temporary file `incoming`, which `draft` describes, and list it in place of `replaced`."""
        size_bytes, sha256 = await asyncio.to_thread(lambda: (incoming.stat().st_size, sha256_of(incoming)))
        store = None if self._store.bucket is None else self._log.status.cluster_id
        file = replace(draft, sequence=self._sequence(), size_bytes=size_bytes, sha256=sha256, store=store)
        try:
            await self._make_durable(incoming, file)
        except ArchiveError, OSError:
            with suppress(ArchiveError):  # Use up the number, so that the nodes delete their copies.
                await self._change(file.sequence)
            raise
        await self._change(file.sequence, file, replaced)
        return file

    async def remove(self, files: Sequence[HistoryFile]) -> None:
        await self._change(self._sequence(), None, files)

    async def propose(self, command: Command) -> None:
        try:
            reply = await commit(self._log, command, PROPOSE_S)
        except LogError as error:
            raise ArchiveError(str(error)) from None
        if reply.code == "version_conflict":
            raise Overtaken("another node has changed the list of history files")
        if reply.code != "ok":
            raise ArchiveError(f"the cluster rejected the change: {reply.code}")

    def _sequence(self) -> int:
        with self._reader.read_view() as view:
            return view.history_status().sequence

    async def _change(
        self, sequence: int, added: HistoryFile | None = None, removed: Sequence[HistoryFile] = ()
    ) -> None:
        now_ms = self._clock.wall_ms()
        await self.propose(ChangeHistoryFiles(now_ms=now_ms, sequence=sequence, added=added, removed=tuple(removed)))

    async def _make_durable(self, incoming: Path, file: HistoryFile) -> None:
        if (bucket := self._store.bucket) is not None:
            key = s3_key(file.store, file.path)
            await bucket.put(key, incoming)
            if await in_store_thread(bucket.size, key) != file.size_bytes:
                raise OSError("archive store: the stored object has the wrong size")
            return
        await asyncio.to_thread(self._store.folder.publish, incoming, file)
        await self._copy_to_majority(file)

    async def _copy_to_majority(self, file: HistoryFile) -> None:
        """Return once a majority of the members has the file. The others fetch it when they see it in the manifest."""
        own, members = self._log.status.node, self._log.status.members
        holders, errors = {own}, list[str]()

        async def copy_to(node: str) -> None:
            try:
                async with asyncio.timeout(COPY_S_MIN + file.size_bytes / COPY_BYTES_PER_S_MIN):
                    if await self._store.peers.call(node, Copy(file, own)) == COPIED:
                        holders.add(node)
            except OSError as error:
                errors.append(f"{node}: {str(error) or 'timed out'}")

        # Not a TaskGroup, which waits on exit, so that the simulator can close this coroutine when it kills the node.
        copies = [asyncio.create_task(copy_to(node)) for node in members if node != own]
        try:
            while not (self._is_majority(holders) or all(copy.done() for copy in copies)):
                await asyncio.wait([copy for copy in copies if not copy.done()], return_when=asyncio.FIRST_COMPLETED)
            if copies:
                await asyncio.wait(copies, timeout=STRAGGLER_S)
            for copy in copies:
                if copy.done():
                    copy.result()  # Raises an unexpected error.
        finally:
            for copy in copies:
                copy.cancel()
        if not self._is_majority(holders):
            raise ArchiveError(f"cannot copy a file to a majority of the members: {'; '.join(errors)}")

    def _is_majority(self, nodes: set[str]) -> bool:
        members = self._log.status.members
        return len(nodes.intersection(members)) > len(members) // 2


async def read_manifest(reader: StateReader) -> tuple[int, list[HistoryFile]]:
    """Return the manifest's sequence number and its files, as of one moment."""

    def read() -> tuple[int, list[HistoryFile]]:
        with reader.read_view() as view:
            return view.history_status().sequence, list(view.history_files())

    return await asyncio.to_thread(read)
