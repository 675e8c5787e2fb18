"""Request signatures according to Standard Webhooks, version 1 (standardwebhooks.com), and of Horae's headers."""

import base64
import binascii
import hmac
from collections.abc import Iterable

PREFIX = "whsec_"
KEY_BYTES_MIN, KEY_BYTES_MAX = 24, 64
"""The key size that the specification requires."""
PLAIN_CHARS_MIN, PLAIN_CHARS_MAX = 16, 256
HEADER_PREFIX = "webhook-"
SECRET_MASK = "whsec_********"
"""Shown in API responses instead of the signing secret."""
_FORMS = f"use {PREFIX} followed by {KEY_BYTES_MIN} to {KEY_BYTES_MAX} random bytes in base64"


def signing_key(secret: str) -> bytes:
    """Return the key: the base64-decoded bytes after `whsec_`, or else the text itself.

    Raises ValueError with a message that does not contain the secret.
    """
    if secret == SECRET_MASK:
        raise ValueError("is the placeholder that API responses show instead of the secret; send the real secret")
    if not secret.startswith(PREFIX):
        return _plain_key(secret)
    try:
        key = base64.b64decode(secret.removeprefix(PREFIX), validate=True)
    except binascii.Error, ValueError:
        raise ValueError(f"is not base64 after {PREFIX}; {_FORMS}") from None
    if not KEY_BYTES_MIN <= len(key) <= KEY_BYTES_MAX:
        raise ValueError(f"has a key of {len(key)} bytes; {_FORMS}")
    return key


def _plain_key(secret: str) -> bytes:
    if not PLAIN_CHARS_MIN <= len(secret) <= PLAIN_CHARS_MAX:
        raise ValueError(f"must have {PLAIN_CHARS_MIN} to {PLAIN_CHARS_MAX} characters; preferably {_FORMS}")
    return secret.encode()


def signature_headers(key: bytes, *, message_id: str, timestamp_s: int, body: bytes) -> dict[str, str]:
    """Return the three signature headers. `message_id` is the same for every attempt, so receivers can deduplicate."""
    return {
        "webhook-id": message_id,
        "webhook-timestamp": str(timestamp_s),
        "webhook-signature": _sign(key, f"{message_id}.{timestamp_s}.".encode() + body),
    }


def attempt_signature(key: bytes, webhook_signature: str, values: Iterable[object]) -> str:
    """Return `Horae-Signature`, which binds the values of an attempt's headers to the signed id, time and body.

    Without it, a replayed request with other callback URLs could send a target's reports to any address.
    """
    return _sign(key, "\n".join((webhook_signature, *map(str, values))).encode())


def _sign(key: bytes, message: bytes) -> str:
    return f"v1,{base64.b64encode(hmac.digest(key, message, 'sha256')).decode()}"
