"""The grammar of success_codes and no_retry_codes."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from executor.base.interface import Outcome, OutcomeKind
from executor.base.status_codes import CODES_CHARS_MAX, parse_codes
from executor.registry import answer_of, check_target


@pytest.mark.parametrize(
    ("text", "codes"),
    [
        ("2xx", set(range(200, 300))),
        ("2XX", set(range(200, 300))),
        ("200", {200}),
        ("200,204", {200, 204}),
        (" 200 , 204 ", {200, 204}),
        ("200-202", {200, 201, 202}),
        ("200 - 201,304", {200, 201, 304}),
        ("1xx,599", {*range(100, 200), 599}),
    ],
)
def test_codes_ranges_and_classes_are_parsed(text: str, codes: set[int]) -> None:
    assert parse_codes(text) == codes


@pytest.mark.parametrize(
    ("text", "expected_text"),
    [
        ("", "is empty; write codes"),
        ("  ", "is empty"),
        ("ok", "'ok' is not a status"),
        ("200,", "'' is not a status"),
        ("6xx", "'6xx' is not a status"),
        ("20x", "'20x' is not a status"),
        ("600", "'600' is outside 100-599"),
        ("099", "'099' is outside 100-599"),
        ("200-700", "outside 100-599"),
        ("299-200", "'299-200' is backwards; write 200-299"),
        ("200;204", "not a status"),
        ("²00", "not a status"),
        ("2xx," * 60, f"longer than {CODES_CHARS_MAX}"),
    ],
)
def test_invalid_list_is_rejected_with_a_suggestion(text: str, expected_text: str) -> None:
    with pytest.raises(ValueError, match=expected_text.replace("(", r"\(")):
        parse_codes(text)


@given(st.text(max_size=12))
@pytest.mark.slow
def test_any_text_is_a_set_of_statuses_or_a_value_error(text: str) -> None:
    try:
        codes = parse_codes(text)
    except ValueError:
        return
    assert codes
    assert all(100 <= code <= 599 for code in codes)


@given(st.integers(100, 599), st.integers(100, 599))
def test_range_equals_the_list_of_its_codes(first: int, last: int) -> None:
    low, high = sorted((first, last))
    assert parse_codes(f"{low}-{high}") == set(range(low, high + 1))


COMMAND = {"type": "command", "argv": ["true"]}
GRPC = {"type": "grpc", "address": "a.example:443", "rpc": "a.B/C"}
HTTP = {"type": "http", "url": "http://a.example/"}


@pytest.mark.parametrize(
    ("target", "text", "listed"),
    [
        (COMMAND, "2,64-66", {2, 64, 65, 66}),
        ({"type": "container", "image": "busybox"}, "255", {255}),
        (GRPC, "not_found, UNAUTHENTICATED,3", {3, 5, 16}),
        (HTTP, "410", {410}),
        (HTTP, "none", set()),
        (HTTP, None, set()),
    ],
)
def test_each_target_type_has_its_own_codes(target: dict[str, Any], text: str | None, listed: set[int]) -> None:
    target = target | {"no_retry_codes": text}
    assert check_target(target) == []
    failures = [Outcome(kind=OutcomeKind.FAILED, status=status) for status in (None, *range(600))]
    assert {outcome.status for outcome in failures if answer_of(target, outcome) == "no_retry_code"} == listed


@pytest.mark.parametrize(
    ("target", "text"), [(COMMAND, "0"), (COMMAND, "256"), (COMMAND, "1xx"), (GRPC, "OK"), (HTTP, "2"), (HTTP, "")]
)
def test_invalid_no_retry_codes_are_rejected(target: dict[str, Any], text: str) -> None:
    assert [path for path, _ in check_target(target | {"no_retry_codes": text})] == ["target.no_retry_codes"]


def test_only_an_answer_of_the_target_counts() -> None:
    target = GRPC | {"no_retry_codes": "UNAVAILABLE,DEADLINE_EXCEEDED"}
    assert answer_of(target, Outcome(kind=OutcomeKind.FAILED, status=14, is_status_foreign=True)) == "outage"
    assert answer_of(target, Outcome(kind=OutcomeKind.TIMED_OUT, status=4)) is None


@pytest.mark.parametrize(
    ("target", "answers"),
    [
        (HTTP, {429: "rate_limit", 502: "outage", 503: "outage", 504: "outage"}),
        (GRPC, {8: "rate_limit", 14: "outage"}),
        (COMMAND, {}),
    ],
)
def test_rate_limits_and_outage_answers(target: dict[str, Any], answers: dict[int, str]) -> None:
    found = {status: answer_of(target, Outcome(kind=OutcomeKind.FAILED, status=status)) for status in range(600)}
    assert {status: answer for status, answer in found.items() if answer} == answers
