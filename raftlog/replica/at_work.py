"""What every call of a node that can change anything runs in."""

from __future__ import annotations

from collections.abc import Callable
from types import TracebackType

from raftlog.base.errors import CommandTooLarge, LogBroken, LogOverloaded, MembersBusy, MembersRefused, MessageRefused
from raftlog.consensus.pysyncobj_bindings import Seams

REFUSALS = (CommandTooLarge, LogOverloaded, MembersBusy, MembersRefused, MessageRefused)
"""Errors that leave the node as it was."""


class AtWork:
    """An exception in the middle leaves half a tick behind: `close` is called, and the node refuses to go on (trap 8).
    Made once a node and entered some hundred times a second, so it is no generator."""

    def __init__(self, seams: Seams, close: Callable[[], None]) -> None:
        self._seams = seams
        self._close = close
        self.is_over = False
        """The node is closed."""

    def __enter__(self) -> None:
        if self.is_over:
            raise LogBroken("the log is closed, or an earlier error has broken it")
        self._seams.__enter__()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._seams.__exit__(kind, error, trace)
        if error is not None and not isinstance(error, REFUSALS):
            self._close()
