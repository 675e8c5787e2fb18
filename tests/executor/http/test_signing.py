"""Standard Webhooks signatures."""

import base64
import hmac
import re
import time
from typing import Any

import pytest
from msgspec.structs import replace
from standardwebhooks import Webhook, WebhookVerificationError

from executor.base.interface import OutcomeKind
from executor.http.executor import HttpExecutor
from executor.http.signing import SECRET_MASK, signature_headers, signing_key
from executor.registry import check_target
from tests.support.executor.servers import STARTED_MS, Recorder, assignment, run, serving
from tests.support.paths import ROOT

SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
PLAIN = "correct horse battery, é"


def test_signature_matches_the_published_test_vector() -> None:
    headers = signature_headers(
        signing_key(SECRET),
        message_id="msg_p5jXN8AQM9LWM0D4loKWxJek",
        timestamp_s=1614265330,
        body=b'{"test": 2432232314}',
    )
    assert headers == {
        "webhook-id": "msg_p5jXN8AQM9LWM0D4loKWxJek",
        "webhook-timestamp": "1614265330",
        "webhook-signature": "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=",
    }


@pytest.mark.parametrize("secret", [SECRET, PLAIN, "0123456789abcdef" * 2], ids=["whsec", "plain", "valid base64"])
@pytest.mark.parametrize("fields", [{"args": b'{"a":1}'}, {"method": "GET"}, {"body": "not JSON, é"}])
async def test_the_documented_recipe_verifies_a_request(
    http: HttpExecutor, secret: str, fields: dict[str, Any]
) -> None:
    """The recipe uses the Standard Webhooks library."""
    page = (ROOT / "docs/reference/http-targets.md").read_text()
    [recipe] = re.findall(r"```python\n(from standardwebhooks .*?)```", page, re.DOTALL)
    headers, body = await received(http, signing_secret=secret, **fields)
    exec(recipe, {"secret": secret, "headers": headers, "body": body})  # noqa: S102
    with pytest.raises(WebhookVerificationError, match="signature"):
        exec(recipe, {"secret": secret, "headers": headers, "body": body + b" "})  # noqa: S102
    assert headers["webhook-id"] == headers["Idempotency-Key"]


async def test_a_plain_secret_has_a_form_for_libraries_that_take_only_base64(http: HttpExecutor) -> None:
    headers, body = await received(http, signing_secret=PLAIN, args=b"[1]")
    assert Webhook(f"whsec_{base64.b64encode(PLAIN.encode()).decode()}").verify(body, headers) == [1]


async def received(http: HttpExecutor, **fields: Any) -> tuple[dict[str, str], bytes]:
    recorder = Recorder()
    async with serving(recorder.record) as url:
        await run(http, replace(assignment(url, **fields), started_ms=int(time.time() * 1000)))
    [(request, body)] = recorder.requests
    return dict(request.headers), body


@pytest.mark.parametrize(("urls", "token"), [((), None), (("http://n1:8101", "http://n2:8101"), "hrc_1_mac")])
async def test_the_headers_of_an_attempt_are_signed(
    http: HttpExecutor, urls: tuple[str, ...], token: str | None
) -> None:
    recorder = Recorder()
    async with serving(recorder.record) as url:
        attempt = assignment(url, signing_secret=SECRET)
        await run(http, replace(attempt, attempt=3, fence_token=9, api_urls=urls, completion_token=token))
    [(request, _)] = recorder.requests
    names = ("Run-Id", "Attempt", "Due-At", "Fence-Token", "Callback-Urls", "Completion-Token")
    values = [request.headers["webhook-signature"], *(request.headers.get(f"Horae-{name}", "") for name in names)]
    digest = hmac.digest(signing_key(SECRET), "\n".join(values).encode(), "sha256")
    assert request.headers["Horae-Signature"] == f"v1,{base64.b64encode(digest).decode()}"


async def test_webhook_id_is_the_same_for_every_attempt(http: HttpExecutor) -> None:
    recorder = Recorder()
    async with serving(recorder.record) as url:
        first = assignment(url, signing_secret=SECRET)
        await run(http, first)
        await run(http, replace(first, attempt=3, fence_token=9, started_ms=STARTED_MS + 60_000))
    ids, times = zip(
        *(
            (request.headers["webhook-id"], int(request.headers["webhook-timestamp"]))
            for request, _ in recorder.requests
        ),
        strict=True,
    )
    assert len(set(ids)) == 1
    assert times[1] - times[0] >= 59


async def test_without_a_secret_nothing_is_signed(http: HttpExecutor) -> None:
    recorder = Recorder()
    async with serving(recorder.record) as url:
        await run(http, assignment(url, headers={"webhook-id": "my own"}))
    [(request, _)] = recorder.requests
    assert [name for name in request.headers if name.lower().startswith("webhook-")] == ["webhook-id"]


def test_a_plain_secret_is_the_key_itself() -> None:
    assert signing_key("correct horse battery") == b"correct horse battery"


@pytest.mark.parametrize(
    ("secret", "expected_text"),
    [
        ("", "must have 16 to 256 characters"),
        ("short", "must have 16 to 256 characters"),
        ("x" * 257, "must have 16 to 256 characters"),
        ("whsec_", "has a key of 0 bytes"),
        ("whsec_" + base64.b64encode(b"x" * 23).decode(), "has a key of 23 bytes"),
        ("whsec_" + base64.b64encode(b"x" * 65).decode(), "has a key of 65 bytes"),
        ("whsec_not base64!", "is not base64"),
        ("whsec_ä", "is not base64"),
        (SECRET_MASK, "send the real secret"),
    ],
)
def test_invalid_secret_is_rejected_without_echoing_it(secret: str, expected_text: str) -> None:
    [(path, message)] = check_target({"type": "http", "url": "https://a.example", "signing_secret": secret})
    assert path == "target.signing_secret"
    assert expected_text in message
    assert not secret.removeprefix("whsec_") or secret.removeprefix("whsec_") not in message


def test_signed_job_cannot_set_signature_headers() -> None:
    headers = {"Webhook-Id": "x", "X-Env": "prod"}
    target = {"type": "http", "url": "https://a.example", "headers": headers}
    assert check_target(target) == []
    [(path, _)] = check_target(target | {"signing_secret": SECRET})
    assert path == "target.headers.Webhook-Id"


async def test_invalid_secret_fails_the_attempt_without_leaking(http: HttpExecutor) -> None:
    outcome = await run(http, assignment("http://127.0.0.1:9", signing_secret="s3cret"))
    assert outcome.kind == OutcomeKind.FAILED
    assert "s3cret" not in (outcome.detail or "")
