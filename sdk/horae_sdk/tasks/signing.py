"""Derive an application's signing keys, and verify Horae's requests with them."""

from __future__ import annotations

import base64
import hmac
import os
import time
from collections.abc import Mapping, Sequence

from horae_sdk.errors import BadArgument

SECRET_VARIABLE = "HORAE_SIGNING_SECRET"
SECRET_LENGTH_MIN = 16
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
    """A request was not sent by Horae for this application, or not recently."""


def signing_keys(application: str, secrets: str | Sequence[str] | None) -> list[bytes]:
    """Return a key per secret. Horae gets only the key, so a secret can have other uses. Raises BadArgument."""
    if secrets is None:
        secrets = [secret.strip() for secret in os.environ.get(SECRET_VARIABLE, "").split(",")]
    elif isinstance(secrets, str):
        secrets = [secrets]
    if min(map(len, secrets), default=0) < SECRET_LENGTH_MIN:
        raise BadArgument(
            f"The application needs a signing secret of at least {SECRET_LENGTH_MIN} characters. Set {SECRET_VARIABLE} "
            "to the same value in all of its processes; `openssl rand -hex 32` prints one."
        )
    return [hmac.digest(secret.encode(), f"horae tasks {application}".encode(), "sha256") for secret in secrets]


def verify(keys: Sequence[bytes], headers: Mapping[str, str], body: bytes) -> None:
    """Raise BadSignature unless a key signed the body and the attempt's headers. Header names are lowercase."""
    if "webhook-signature" not in headers or "horae-signature" not in headers:
        raise BadSignature("The request is not signed: it needs the headers webhook-signature and Horae-Signature.")
    timestamp = headers.get("webhook-timestamp", "")
    message = f"{headers.get('horae-run-id')}.{timestamp}.".encode(errors="replace") + body
    attempt = "\n".join(headers.get(name, "") for name in _SIGNED_HEADERS).encode(errors="replace")
    if not any(
        _is_signed(key, message, headers["webhook-signature"]) and _is_signed(key, attempt, headers["horae-signature"])
        for key in keys
    ):
        raise BadSignature(
            "The signature is not valid. Give all of the application's processes the same signing secret, and run "
            "Tasks.sync() after changing it."
        )
    if not timestamp.isdecimal() or abs(time.time() - int(timestamp)) > TOLERANCE_S:
        raise BadSignature(f"The request was not signed within {TOLERANCE_S} s of now. Check the machines' clocks.")


def _is_signed(key: bytes, message: bytes, signature: str) -> bool:
    expected = b"v1," + base64.b64encode(hmac.digest(key, message, "sha256"))
    return hmac.compare_digest(expected, signature.encode(errors="replace"))
