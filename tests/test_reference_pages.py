"""The pages of reference are as what they describe."""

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
def test_the_page_is_as_the_code_is(name: str) -> None:
    made = PAGES[name]()
    if os.environ.get("HORAE_REWRITE"):
        (DOCS / name).write_text(made)
    assert (DOCS / name).read_text() == made, "rewrite it: HORAE_REWRITE=1 pytest tests/test_reference_pages.py"


def faults(body: dict[str, object]) -> list[str]:
    try:
        admit(build(JobRequest, BODY | body), job_id="01JD0000000000000000000000", now_ms=NOW_MS)
    except Invalid as invalid:
        return [error.path for error in invalid.errors]
    return []


@pytest.mark.parametrize("field", JOB_RANGES)
def test_the_limits_of_a_job_are_those_that_hold(field: str) -> None:
    least, most = JOB_RANGES[field]
    assert faults({field: least}) == faults({field: most}) == []
    assert faults({field: least - 1}) == faults({field: most + 1}) == [field]


@pytest.mark.parametrize("field", NOTIFY_RANGES)
def test_the_limits_of_notifications_are_those_that_hold(field: str) -> None:
    def with_value(value: float) -> dict[str, object]:
        return {"notify": {"url": "https://a.example", "on": ["dead"], field: value}}

    least, most = NOTIFY_RANGES[field]
    assert faults(with_value(least)) == faults(with_value(most)) == []
    assert faults(with_value(least - 1)) == faults(with_value(most + 1)) == [f"notify.{field}"]
