"""Interface to remote storage for run logs. s3.py implements it.

All operations are idempotent: an object is the complete log of an attempt, whichever node uploads it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol


class StoreError(Exception):
    """A store operation failed or its outcome is unknown. The message is one line and contains no secrets."""


class LogStore(Protocol):
    """An object store with path-like keys. Every call has a timeout and may raise StoreError."""

    async def put(self, key: str, data: bytes) -> None:
        """Store `data` under the key, replacing any existing object."""
        ...

    async def get(self, key: str) -> bytes | None:
        """Return the object, or None if it does not exist."""
        ...

    async def delete(self, keys: Sequence[str]) -> None:
        """Delete objects, ignoring keys that do not exist."""
        ...
