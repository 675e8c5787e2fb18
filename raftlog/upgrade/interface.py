"""What an upgrade needs from the state machine."""

from collections.abc import Generator
from typing import Any, Protocol

Exchange = Generator[bytes, bytes]
"""Yields requests for another member, and is sent the answer to each."""


class ConvertedState(Protocol):
    """A state in the current format, in a write transaction that is not committed yet."""

    index: int
    """The applied index that the state had when it was converted."""

    def digest(self) -> bytes:
        """Return a short value that is the same for equal states."""
        ...

    def live_replicas(self) -> set[str]:
        """Return the members and learners that were running, as far as this state knows."""
        ...

    def copy_differences(self) -> Exchange:
        """Make this state equal to the one that answers the requests."""
        ...

    def answer(self, request: bytes) -> bytes: ...


class Converter(Protocol):
    """The state machine's knowledge of old formats. `environment` is an lmdb.Environment."""

    def versions(self) -> tuple[int, int, int]:
        """Like `Applier.versions`. The state has no version that this release supports yet, so that one is 0."""
        ...

    def is_old(self, environment: Any, transaction: Any) -> bool:
        """Return whether the state needs a conversion, without writing. Raise for a format that cannot be opened."""
        ...

    def convert(self, environment: Any, transaction: Any) -> ConvertedState: ...
