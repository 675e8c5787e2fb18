"""Retry backoff."""

import msgspec
import pytest

from node.policy.retry import backoff_s, retry_at_ms
from statemachine.model.limits import RETRY_AFTER_MAX_S
from statemachine.model.records import Job
from statemachine.model.targets import NoopTarget

JOB = Job(job_id="j", name="a", team="t", target=NoopTarget(), created_ms=0, updated_ms=0)
"""Default backoff: 10 s, doubling, capped at one hour, with up to 10% jitter."""


def nothing() -> float:
    return 0.0


def almost_one() -> float:
    return 0.999_999


@pytest.mark.parametrize(
    ("attempt", "seconds"), [(1, 10), (2, 20), (3, 40), (9, 2560), (10, 3600), (100, 3600), (10**9, 3600)]
)
def test_backoff_doubles_up_to_the_cap(attempt: int, seconds: float) -> None:
    assert backoff_s(JOB, attempt, nothing) == seconds


def test_jitter_adds_at_most_its_fraction() -> None:
    assert 10.99 < backoff_s(JOB, 1, almost_one) < 11
    without = msgspec.structs.replace(JOB, backoff_jitter=0.0)
    assert backoff_s(without, 1, almost_one) == 10


def test_retry_after_extends_the_backoff_up_to_a_limit() -> None:
    def at(retry_after_s: float | None) -> int:
        return retry_at_ms(JOB, 1, now_ms=1000, retry_after_s=retry_after_s, random=nothing)

    assert at(None) == at(0) == at(-5) == at(3) == 11_000
    assert at(120) == 121_000
    assert at(1e9) == 1000 + round(RETRY_AFTER_MAX_S * 1000)
