"""The archive service: its status, requests from other nodes, and files that have too few copies."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import replace

import msgspec

from node.archive.archiver import Archiver
from node.archive.manifest import read_manifest
from node.archive.peers import ReadLogTail
from node.archive.replica import Replica
from node.base.context import NodeContext
from node.base.wording import plural
from node.interface.cluster import ArchiveStatus
from node.interface.errors import Conflict, NotFound, Unavailable
from node.leader.log_tails import local_tail
from node.runlogs.store import RunLogs
from node.service.core.base import BaseService, Dependencies
from node.service.core.proposer import expect_ok
from raftlog.base.interface import Lane
from statemachine.model.history_files import HistoryFile
from statemachine.model.limits import HISTORY_FILES_REMOVED_MAX
from statemachine.protocol.commands import ChangeHistoryFiles


class Archive(BaseService):
    """The files of the history archive. The caller runs the loops of `archiver` and `replica`."""

    def __init__(self, deps: Dependencies, context: NodeContext, run_logs: RunLogs) -> None:
        super().__init__(deps)
        self._store = deps.archive
        self._run_logs = run_logs
        self.archiver = Archiver(context, deps.archive, run_logs)
        self.replica = Replica(context, deps.archive)

    async def serve_peer(self, signed: bytes) -> AsyncGenerator[bytes]:
        """Stream the response to another node's signed request. Raise Unauthorized or Unavailable."""
        request = self._store.peers.verify(signed)
        if isinstance(request, ReadLogTail):
            yield msgspec.msgpack.encode(await local_tail(self._run_logs, request.run_id, request.attempt))
            return
        async with aclosing(self._store.serve(request)) as parts:
            async for part in parts:
                yield part

    def status(self) -> ArchiveStatus:
        lag_s = self.archiver.lag_s // 60 * 60  # whole minutes, so that a healthy cluster's status does not change
        missing_s = self.replica.missing_s
        return replace(self.replica.status, missing_s=missing_s, lag_s=lag_s, last_error=self.archiver.last_error)

    async def download(self, name: str) -> AsyncGenerator[bytes]:
        """Stream the file with this `HistoryFile.name`. Raise NotFound or Unavailable."""
        file = next((file for file in await self._files() if file.name == name), None)
        if file is None:
            raise NotFound(f"The archive has no file {name}. It may have been merged into another.")
        await self._store.fetch_intact([file])
        try:
            async with aclosing(self._store.stream(file)) as parts:
                async for part in parts:
                    yield part
        except OSError as error:
            raise Unavailable(f"Cannot read the history file {file.path}: {error.strerror or error}.") from None

    async def check_removal(self, node: str) -> None:
        """Raise Conflict if removing this member would leave a file without a copy, or could wait for more copies."""
        files = [file for file in await self._files() if file.store is None]
        others = [member for member in self._deps.log.status.members if member != node]
        held = await self._store.holders(files, [node, *others]) if files else {}
        own = held.pop(node, set())
        needed = min(len(others) // 2 + 1, len(held))
        copies = {file.path: sum(file.path in paths for paths in held.values()) for file in files}
        if short := [path for path, count in copies.items() if count == 0 or (count < needed and path in own)]:
            raise Conflict(
                f"Node {node} was not removed: {plural(len(short), 'history file')} would have too few copies. "
                "Wait until the other members have fetched them (see `horae doctor`). If they are lost, run "
                "`horae cluster forget-history`."
            )

    async def forget_lost(self, *, dry_run: bool = False) -> tuple[Sequence[HistoryFile], Sequence[str]]:
        """Remove the files that have no reachable copy. Return them, and the members that did not respond."""
        await self._reads.read_index()
        sequence, files = await read_manifest(self._reads.reader)
        nodes = sorted({*self._deps.log.status.members, self._deps.identity.node})
        held = await self._store.holders(files, nodes)
        present = set().union(*held.values(), await self._store.in_bucket(files))
        lost = [file for file in files if file.path not in present]
        if not dry_run:
            async with self._proposer.audited("forget_history"):
                for number, start in enumerate(range(0, len(lost), HISTORY_FILES_REMOVED_MAX)):
                    await self._remove(sequence + number, lost[start : start + HISTORY_FILES_REMOVED_MAX])
        return lost, [node for node in nodes if node not in held]

    async def _remove(self, sequence: int, files: Sequence[HistoryFile]) -> None:
        command = ChangeHistoryFiles(now_ms=self._clock.wall_ms(), sequence=sequence, removed=tuple(files))
        reply = await self._proposer.propose(command, lane=Lane.WORK)
        if reply.code == "version_conflict":
            raise Conflict("The archive changed during the request. Retry it.")
        expect_ok(reply)

    async def _files(self) -> list[HistoryFile]:
        await self._reads.read_index()
        return (await read_manifest(self._reads.reader))[1]
