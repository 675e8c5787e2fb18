"""The copies of history files that the backups in one store share."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from hashlib import sha256

from node.base.s3 import StoreError, in_store_thread
from node.interface.errors import Unavailable
from node.service.backups.format import BadBackup, history_folder_of, read_header
from node.service.backups.stores import BackupStore
from statemachine.model.history_files import HistoryFile

Read = Callable[[HistoryFile], AsyncIterator[bytes]]


SILENCE_S = 10.0
"""Time without data after which a file in S3 is left out."""


async def copy_history(
    files: Sequence[HistoryFile], target: BackupStore, read: Read, *, best_effort: bool = False
) -> str | None:
    """Copy the files that `target` lacks. Raise StoreError, unless `best_effort` is set.

    An outage of S3 must not prevent a backup of the database. After one file in S3 has failed, the others are left
    out too, and the result is a message about them. The newest files come first, because compaction replaces them
    soonest.
    """
    present = set(await target.names()) if files else set()
    left_out, cause = 0, ""
    for file in sorted((file for file in files if file.name not in present), key=lambda file: -file.sequence):
        if left_out and file.store is not None:
            left_out += 1
            continue
        try:
            await target.put(file.name, _checked(file, read(file)))
        except StoreError as error:
            if file.store is not None:
                left_out, cause = 1, str(error)
            elif not best_effort:
                raise StoreError(f"cannot copy the history file {file.path}: {error}") from None
    return f"{left_out} of {len(files)} history files could not be copied from S3: {cause}" if left_out else None


async def _checked(file: HistoryFile, parts: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    digest = sha256()
    try:
        while True:
            async with asyncio.timeout(None if file.store is None else SILENCE_S):
                if (part := await anext(parts, None)) is None:
                    break
            digest.update(part)
            yield part
    except (OSError, Unavailable) as error:
        raise StoreError(str(error).rstrip(".") or "timed out") from None
    if digest.digest() != file.sha256:
        raise StoreError("its checksum does not match")


async def delete_unused_history(store: BackupStore, cluster_id: str) -> None:
    """Delete the cluster's history files that no `*.backup` in the store lists. Raise StoreError."""
    folder = store.child(history_folder_of(cluster_id))
    unused = set(await folder.names())
    for name in await store.names() if unused else ():
        if name.endswith(".backup"):
            with suppress(BadBackup):
                unused -= await in_store_thread(_listed, store, name)
    if unused:
        await folder.delete(sorted(unused))


def _listed(store: BackupStore, name: str) -> set[str]:
    return {file.name for file in read_header(next(store.read(name), b"")).history}
