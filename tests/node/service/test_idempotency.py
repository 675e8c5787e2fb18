"""Request digests stay the same when a release adds an optional field."""

from typing import Any

import msgspec

from node.service.core.idempotency import request_digest
from node.service.jobs.creates import digest_of
from statemachine.model.job_spec import JobRequest
from statemachine.model.targets import HttpTarget, NoopTarget


def with_field(kind: Any) -> Any:
    fields = [("added", float, 1.5)]
    return msgspec.defstruct(kind.__name__, fields, bases=(kind,), kw_only=True, tag=kind.__struct_config__.tag)


def test_defaulted_fields_are_ignored() -> None:
    old = digest_of(JobRequest(name="a", target=HttpTarget(url="http://a/")))
    request, target = with_field(JobRequest), with_field(HttpTarget)
    assert digest_of(request(name="a", target=target(url="http://a/", added=1.5), timeout_s=60)) == old
    assert digest_of(request(name="a", target=target(url="http://a/", added=2))) != old
    assert request_digest("pause", job_id="A", added=None) == request_digest("pause", job_id="A")


def test_different_requests_have_different_digests() -> None:
    changes: list[dict[str, Any]] = [
        {},
        {"args": False},
        {"args": 0},
        {"args": {}},
        {"max_retries": 0},
        {"priority": 0},
    ]
    digests = {digest_of(JobRequest(name="a", target=NoopTarget(), **fields)) for fields in changes}
    assert len(digests) == len(changes)
    assert request_digest("pause", job_id="A") != request_digest("resume", job_id="A")


def test_digest_never_changes() -> None:
    """Stored idempotency keys outlive the release that wrote them."""
    request = JobRequest(name="a", schedule="@daily", target=HttpTarget(url="http://a/"), args={"b": 1, "a": None})
    assert digest_of(request).hex() == "a8988156a28895a4b54984f452678037"
