"""The copies of history files that the backups in one store share."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from hashlib import sha256

from node.base.s3 import StoreError
from node.interface.errors import Unavailable
from node.service.backups.format import BadBackup, history_folder_of, read_header
from node.service.backups.stores import BackupStore
from statemachine.model.history_files import HistoryFile

Read = Callable[[HistoryFile], AsyncIterator[bytes]]


async def copy_history(
    files: Sequence[HistoryFile], target: BackupStore, read: Read, *, best_effort: bool = False
) -> None:
    """Copy the files that `target` lacks. Raise StoreError, unless `best_effort` is set.

    The newest files come first, because compaction replaces them soonest.
    """
    present = set(await target.names()) if files else set()
    for file in sorted(files, key=lambda file: -file.sequence):
        try:
            if file.name not in present:
                await target.put(file.name, _checked(file, read(file)))
        except StoreError as error:
            if not best_effort:
                raise StoreError(f"cannot copy the history file {file.path}: {error}") from None


async def _checked(file: HistoryFile, parts: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    digest = sha256()
    try:
        async for part in parts:
            digest.update(part)
            yield part
    except (OSError, Unavailable) as error:
        raise StoreError(str(error).rstrip(".")) from None
    if digest.digest() != file.sha256:
        raise StoreError("its checksum does not match")


async def delete_unused_history(store: BackupStore, cluster_id: str) -> None:
    """Delete the cluster's history files that no `*.backup` in the store lists. Raise StoreError."""
    folder = store.child(history_folder_of(cluster_id))
    unused = set(await folder.names())
    for name in await store.names() if unused else ():
        if name.endswith(".backup"):
            with suppress(BadBackup):
                unused -= await asyncio.to_thread(_listed, store, name)
    if unused:
        await folder.delete(sorted(unused))


def _listed(store: BackupStore, name: str) -> set[str]:
    return {file.name for file in read_header(next(store.read(name), b"")).history}
