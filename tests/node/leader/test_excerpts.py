"""A notification quotes its target only if the settings ask for that."""

from typing import Any

import pytest
from msgspec.structs import replace

from node.leader.excerpts import own_words, without_excerpts
from statemachine.model.records import Notification

DEAD = Notification(event="dead", url="", team="t", job_id="A", job_name="a", run_id="r", attempt=1, at_ms=0)


@pytest.mark.parametrize(
    ("detail", "shown"),
    [
        ("HTTP 500 Internal Server Error", "HTTP 500 Internal Server Error"),
        ("HTTP 500 password is hunter2", "HTTP 500"),
        ("HTTP 302 Found to https://a.example/hunter2: not followed", "HTTP 302 Found"),
        ("gRPC INTERNAL: password is hunter2", "gRPC INTERNAL"),
        ("psycopg.OperationalError: password is hunter2", "psycopg.OperationalError"),
        ("Failed: container main exited with code 1: hunter2", "Failed: container main exited with code 1"),
        ("node n1: exit code 3", "node n1: exit code 3"),
        ("node n1: password is hunter2", "node n1"),
        ("cannot connect to db:5432: Connection refused", "cannot connect to db:5432: Connection refused"),
        ("cannot connect to postgres://app:hunter2@db", None),
        ("password is hunter2", None),
        ("killed after 60 s", "killed after 60 s"),
        ("no response within 0.5 s", "no response within 0.5 s"),
    ],
)
def test_only_known_wording_is_kept(detail: str, shown: str | None) -> None:
    assert own_words(detail) == shown


def test_reason_that_repeats_a_refusal_is_cut_too() -> None:
    refused = replace(DEAD, reason="unavailable: gRPC UNAVAILABLE: hunter2")
    assert without_excerpts(refused).reason == "unavailable: gRPC UNAVAILABLE"


@pytest.mark.parametrize(
    "fields",
    [
        {"include_output": True},
        {"is_whole_log": True},
        {"event": "overdue"},
        {"event": "unhealthy", "reason": "paused"},
    ],
)
def test_detail_is_whole_if_it_was_asked_for_or_is_not_from_an_attempt(fields: dict[str, Any]) -> None:
    assert without_excerpts(replace(DEAD, detail="any text", **fields)).detail == "any text"
