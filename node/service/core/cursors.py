"""Opaque pagination cursors. A cursor names the last item returned, so it stays valid as rows change.

It includes a checksum of the list's name, which detects truncation and use with the wrong list. This is not a security
measure: a forged cursor reveals nothing that the list does not show anyway.
"""

from __future__ import annotations

import base64
import binascii
from hashlib import blake2b

from node.interface.errors import FieldError, Malformed
from node.interface.paging import CURSOR_LENGTH_MAX

CHECK_BYTES = 6


def invalid_cursor() -> Malformed:
    """Return the error for a cursor that cannot be decoded."""
    error = FieldError(path="cursor", message="does not belong to this list; omit it to start from the first page")
    return Malformed("The cursor is not valid.", errors=[error])


def encode_cursor(listing: str, last: str) -> str:
    """Return the cursor after the item with key `last` in the list named `listing`."""
    return base64.urlsafe_b64encode(_check(listing, last) + last.encode()).decode().rstrip("=")


def decode_cursor(listing: str, cursor: str | None) -> str | None:
    """Return the key of the last item returned, or None without a cursor. Raise Malformed."""
    if cursor is None:
        return None
    try:
        if len(cursor) > CURSOR_LENGTH_MAX:
            raise ValueError
        raw = base64.b64decode(cursor + "=" * (-len(cursor) % 4), altchars=b"-_", validate=True)
        last = raw[CHECK_BYTES:].decode()
        if raw[:CHECK_BYTES] != _check(listing, last):
            raise ValueError
        return last
    except (binascii.Error, ValueError):
        raise invalid_cursor() from None


def _check(listing: str, last: str) -> bytes:
    return blake2b(f"{listing}\0{last}".encode(), digest_size=CHECK_BYTES).digest()
