"""`verify_signature` accepts only what the server's own request builder has signed."""

import time

import pytest
from msgspec.structs import replace

from executor.http.request import build_call
from horae_sdk import BadArgument, BadSignature, verify_signature
from tests.support.executor.servers import assignment

TEXT, KEY = "a plain signing secret", "whsec_" + "QUJD" * 8


def signed(secret: str = KEY, age_s: float = 0) -> dict[str, str]:
    attempt = replace(assignment("http://app/", signing_secret=secret), api_urls=("http://n1",), completion_token="t")
    request = build_call(attempt.target, b"{}").prepare().encode(attempt, time.time() - age_s)
    return dict(line.split(": ", 1) for line in request.decode().partition("\r\n\r\n")[0].split("\r\n")[1:])


@pytest.mark.parametrize("secret", [TEXT, KEY])
def test_signed_request_is_accepted(secret: str) -> None:
    verify_signature(secret, signed(secret), b"{}")
    verify_signature([TEXT, KEY], signed(secret), b"{}")


def test_forged_requests_are_rejected() -> None:
    names = ["webhook-id", "webhook-timestamp", "webhook-signature", "Horae-Signature", "Horae-Run-Id", "Horae-Attempt"]
    names += ["Horae-Due-At", "Horae-Fence-Token", "Horae-Callback-Urls", "Horae-Completion-Token"]
    altered = [signed() | {name: value} for name in names for value in ("", "9", "ü\udcff")]
    for headers in (*altered, signed(TEXT), signed(age_s=400), signed(age_s=-400), {}):
        with pytest.raises(BadSignature):
            verify_signature(KEY, headers, b"{}")
    with pytest.raises(BadSignature):
        verify_signature(KEY, signed(), b"[]")


@pytest.mark.parametrize("secret", ["", "short", "whsec_", "whsec_this is not base64 at all"])
def test_malformed_secret_is_refused(secret: str) -> None:
    with pytest.raises(BadArgument):
        verify_signature(secret, signed(), b"{}")
