"""Verify the signature of a request that Horae sent to an HTTP target."""

import base64
import hmac
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress

from horae_sdk.errors import BadArgument

KEY_BYTES_MIN = 16
TOLERANCE_S = 300
_SIGNED_HEADERS = (
    "webhook-signature",
    "horae-run-id",
    "horae-attempt",
    "horae-due-at",
    "horae-fence-token",
    "horae-callback-urls",
    "horae-completion-token",
)


class BadSignature(Exception):
    """A request was not sent by Horae with this secret, or not recently."""


def verify_signature(secrets: str | Sequence[str], headers: Mapping[str, str], body: bytes) -> None:
    """Raise BadSignature unless Horae signed the body and the attempt's headers within the last five minutes.

    `secrets` is the target's `signing_secret`, or several during a rotation. Raises BadArgument if one is malformed.
    """
    keys = [_key(secret) for secret in ([secrets] if isinstance(secrets, str) else secrets)]
    headers = {name.lower(): value for name, value in headers.items()}
    if "webhook-signature" not in headers or "horae-signature" not in headers:
        raise BadSignature("The request is not signed: it needs the headers webhook-signature and Horae-Signature.")
    timestamp = headers.get("webhook-timestamp", "")
    message = f"{headers.get('webhook-id')}.{timestamp}.".encode(errors="replace") + body
    attempt = "\n".join(headers.get(name, "") for name in _SIGNED_HEADERS).encode(errors="replace")
    if not any(
        _is_signed(key, message, headers["webhook-signature"]) and _is_signed(key, attempt, headers["horae-signature"])
        for key in keys
    ):
        raise BadSignature("The signature is not valid. Pass the target's signing_secret and the unparsed body.")
    if not timestamp.isdecimal() or abs(time.time() - int(timestamp)) > TOLERANCE_S:
        raise BadSignature(f"The request was not signed within {TOLERANCE_S} s of now. Check the machines' clocks.")


def _key(secret: str) -> bytes:
    with suppress(ValueError):
        encoded = secret.removeprefix("whsec_")
        key = secret.encode() if encoded == secret else base64.b64decode(encoded, validate=True)
        if len(key) >= KEY_BYTES_MIN:
            return key
    raise BadArgument(f"A signing secret must be at least {KEY_BYTES_MIN} characters, or whsec_ and a key in base64.")


def _is_signed(key: bytes, message: bytes, signature: str) -> bool:
    expected = b"v1," + base64.b64encode(hmac.digest(key, message, "sha256"))
    return hmac.compare_digest(expected, signature.encode(errors="replace"))
