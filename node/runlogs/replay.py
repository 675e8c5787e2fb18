"""Stream a stored log to a reader that may be slow, without holding all of it in memory."""

from collections.abc import AsyncIterator, Awaitable, Callable

from node.interface.errors import NotFound
from node.interface.runs import LogPiece
from node.runlogs.live_log import PIECE_BYTES_MAX
from node.runlogs.truncated import TruncatedLog

PIECES_HELD_MAX = 16
"""Pieces that one reader holds. A node has hundreds of readers, so it loads a longer log again for each batch."""


async def replay(load: Callable[[], Awaitable[TruncatedLog | None]], offset: int) -> AsyncIterator[LogPiece]:
    """Yield the retained output from `offset`. Raises what `load` raises, or NotFound if the log goes away midway."""
    pieces, is_last = _batch(await load(), offset)
    while pieces:
        for piece in pieces:
            offset = piece.offset + len(piece.data)
            yield piece
        if is_last:
            return
        pieces, is_last = _batch(await load(), offset)
        if not pieces:
            raise NotFound("The log was deleted while it was being read.")


def _batch(log: TruncatedLog | None, offset: int) -> tuple[list[LogPiece], bool]:
    """Return the next pieces, and whether the log ends with them."""
    pieces: list[LogPiece] = []
    while log is not None and len(pieces) < PIECES_HELD_MAX:
        start, data = log.read(offset, PIECE_BYTES_MAX)
        if not data:
            break
        pieces.append(LogPiece(offset=start, data=data))
        offset = start + len(data)
    return pieces, log is None or not log.read(offset, 1)[1]
