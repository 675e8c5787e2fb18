"""Tests of the checkers for stored calendars and definitions."""

from dataclasses import replace
from typing import Any

import pytest

from chaos.checkers.jobs import calendars_are_durable, stored_jobs_match_requests, verify_finds_nothing
from chaos.checkers.policies import ticks_follow_the_policies
from chaos.checkers.verdict import Checker
from chaos.history.events import CalendarSet, History, Operation
from chaos.recording.recorder import job_changed
from node.interface.responses import TickRangeResponse, VerificationResponse
from tests.support.chaos.cases import InvalidCase, ValidCase, assert_violation, dead_run_history, params
from tests.support.chaos.histories import GOOD, job
from tests.support.chaos.timelines import Timeline

LOST = TickRangeResponse(job_id="a", job_name="a", team="t", reason="lost", first_at="", last_at="", ticks=1)
PAGE = VerificationResponse(**dict.fromkeys(VerificationResponse.__struct_fields__, 1) | {"unaccounted_ranges": [LOST]})


def calendar_history(*versions: int, acknowledged: int) -> History:
    truth = [CalendarSet(index=one, at_s=1.0, name="c", version=one, tz=None, spans=[]) for one in versions]
    put = Operation(kind="calendar", node="n1", invoked_s=1, ended_s=2, result="ok", subject="c", version=acknowledged)
    return replace(GOOD, truth=truth, operations=[put])


def logged(**fields: Any) -> History:
    return replace(dead_run_history(""), truth=[job_changed(1, 1.0, job(**fields))])


INVALID: list[InvalidCase] = [
    ("breach of the model", ticks_follow_the_policies, Timeline().history(), "neither a run nor a skip"),
    ("unaccounted tick", verify_finds_nothing, replace(GOOD, verification=[PAGE]), "as lost"),
    ("calendar never set", calendars_are_durable, calendar_history(1, acknowledged=2), "never set"),
    ("missing calendar version", calendars_are_durable, calendar_history(1, 3, acknowledged=3), "never set"),
    ("other retries", stored_jobs_match_requests, dead_run_history("", max_retries=0), "durability"),
    ("other schedule", stored_jobs_match_requests, dead_run_history("", schedule="@every 3s"), "durability"),
    ("other grace in the log", stored_jobs_match_requests, logged(misfire_grace_s=1.0), "matches no request"),
]
VALID: list[ValidCase] = [
    ("calendar was set", calendars_are_durable, calendar_history(1, 2, acknowledged=2)),
    ("job matches its request", stored_jobs_match_requests, logged()),
]


@pytest.mark.parametrize(("checker", "history", "expected"), params(INVALID))
def test_invalid_history_is_caught(checker: Checker, history: History, expected: str) -> None:
    assert_violation(checker, history, expected)


@pytest.mark.parametrize(("checker", "history"), params(VALID))
def test_valid_history_passes(checker: Checker, history: History) -> None:
    assert list(checker(history)) == []
