"""Bounded scans, pages and their cursors.

A cursor is opaque and names the last item returned, so it stays valid as rows change. It includes a checksum of the
list's name, which detects truncation and use with the wrong list. This is not a security measure: a forged cursor
reveals nothing that the list does not show anyway. A scan that ends at its limit may stop at another team's row,
so its cursor is encrypted instead (`Reads.scan_cursor`).
"""

import asyncio
import base64
import binascii
import hmac
from collections.abc import AsyncIterator, Iterable
from contextlib import suppress
from hashlib import blake2b

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESSIV

from node.interface.errors import FieldError, Malformed
from node.interface.paging import CURSOR_LENGTH_MAX

CHECK_BYTES = 6


TURN = 500
TURN_S = 0.005
"""A scan yields to the event loop after TURN items or this time, whichever comes first."""
SEARCH_S = 1.0
"""Time after which a search for runs returns a short page, which the client continues with the cursor."""
PAGE_BYTES_MAX = 512 * 1024
"""Stored size at which a page ends, even if it has fewer items than requested."""


async def in_turns[T](items: Iterable[T]) -> AsyncIterator[T]:
    """Iterate over `items`, yielding to the event loop regularly. The consumer's time counts too."""
    clock = asyncio.get_running_loop().time
    started_s = clock()
    for number, item in enumerate(items, 1):
        yield item
        if number % TURN == 0 or clock() - started_s >= TURN_S:
            await asyncio.sleep(0)
            started_s = clock()


def stored_bytes(item: object) -> int:
    """Return the approximate size of a record in the database."""
    return len(msgspec.msgpack.encode(item))


def take_page[T](items: Iterable[T], limit: int) -> tuple[list[T], bool]:
    """Return the first items, up to `limit` and PAGE_BYTES_MAX but at least one, and whether more follow."""
    page: list[T] = []
    size = 0
    for item in items:
        if len(page) == limit or size >= PAGE_BYTES_MAX:
            return page, True
        page.append(item)
        size += stored_bytes(item)
    return page, False


def invalid_cursor() -> Malformed:
    """Return the error for a cursor that cannot be decoded."""
    error = FieldError(path="cursor", message="does not belong to this list; omit it to start from the first page")
    return Malformed("The cursor is not valid.", errors=[error])


def encode_cursor(listing: str, last: str | None, secret: bytes | None = None) -> str | None:
    """Return the cursor after the item with key `last` in the list named `listing`, or None without a key.

    With a cluster secret, the key is encrypted.
    """
    if last is None:
        return None
    raw = _check(listing, last) + last.encode()
    return base64.urlsafe_b64encode(raw if secret is None else _cipher(secret).encrypt(raw, None)).decode().rstrip("=")


def decode_cursor(listing: str, cursor: str | None, secrets: Iterable[bytes] = ()) -> str | None:
    """Return the key of the last item returned, or None without a cursor. Raise Malformed."""
    if cursor is None:
        return None
    try:
        if len(cursor) > CURSOR_LENGTH_MAX:
            raise ValueError
        raw = base64.b64decode(cursor + "=" * (-len(cursor) % 4), altchars=b"-_", validate=True)
        for secret in secrets:
            with suppress(InvalidTag):
                raw = _cipher(secret).decrypt(raw, None)
                break
        last = raw[CHECK_BYTES:].decode()
        if raw[:CHECK_BYTES] != _check(listing, last):
            raise ValueError
        return last
    except binascii.Error, ValueError:
        raise invalid_cursor() from None


def _cipher(secret: bytes) -> AESSIV:
    return AESSIV(hmac.digest(secret, b"horae cursors", "sha256"))


def _check(listing: str, last: str) -> bytes:
    return blake2b(f"{listing}\0{last}".encode(), digest_size=CHECK_BYTES).digest()
