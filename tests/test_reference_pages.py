"""The generated reference pages are current, and the documented limits are enforced."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from httpapi.wire.decode import build
from node.interface import JOB_RANGES, NOTIFY_RANGES, Invalid, JobRequest
from node.policy.validation import admit
from tests.support.httpapi.backend import NOW_MS
from tests.support.reference_pages import PAGES

DOCS = Path(__file__).resolve().parent.parent / "docs"
BODY = {"name": "a", "schedule": "@every 60s", "target": {"type": "noop"}}


@pytest.mark.parametrize("name", PAGES)
def test_generated_page_is_current(name: str) -> None:
    generated = PAGES[name]()
    if os.environ.get("HORAE_REWRITE"):
        (DOCS / name).write_text(generated)
    assert (DOCS / name).read_text() == generated, "run `make docs` to regenerate the page"


def error_paths(body: dict[str, object]) -> list[str]:
    try:
        admit(build(JobRequest, BODY | body), job_id="01JD0000000000000000000000", now_ms=NOW_MS)
    except Invalid as invalid:
        return [error.path for error in invalid.errors]
    return []


@pytest.mark.parametrize("field", JOB_RANGES)
def test_documented_job_limits_are_enforced(field: str) -> None:
    least, most = JOB_RANGES[field]
    assert error_paths({field: least}) == error_paths({field: most}) == []
    assert error_paths({field: least - 1}) == error_paths({field: most + 1}) == [field]


@pytest.mark.parametrize("field", NOTIFY_RANGES)
def test_documented_notification_limits_are_enforced(field: str) -> None:
    def with_value(value: float) -> dict[str, object]:
        return {"notify": {"url": "https://a.example", "on": ["dead"], field: value}}

    least, most = NOTIFY_RANGES[field]
    assert error_paths(with_value(least)) == error_paths(with_value(most)) == []
    assert error_paths(with_value(least - 1)) == error_paths(with_value(most + 1)) == [f"notify.{field}"]
