"""Parsing and formatting of times and request bodies, without a server."""

import datetime
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from httpapi.formats.decode import ERRORS_MAX, build, unknown_names
from httpapi.formats.problem import problem_type
from httpapi.framework.parsing import decode_json
from httpapi.framework.query import parse_instant_ms
from node.base.clock import rfc3339
from node.interface.errors import HoraeError, Invalid, OutcomeUnknown
from statemachine.model.job_spec import JobRequest

YEAR_1_MS = -62_135_596_800_000
YEAR_10000_MS = 253_402_300_800_000


@pytest.mark.slow
@given(st.integers(YEAR_1_MS, YEAR_10000_MS - 1))
def test_timestamp_survives_a_round_trip(unix_ms: int) -> None:
    text = rfc3339(unix_ms)
    assert parse_instant_ms(text) == unix_ms
    assert len(text) == len("2026-11-30T01:00:00.000Z")
    assert text.endswith("Z")


@given(st.integers(0, 4_000_000_000_000), st.integers(-14 * 60, 14 * 60))
def test_any_utc_offset_parses_to_the_same_time(unix_ms: int, offset_minutes: int) -> None:
    zone = datetime.timezone(datetime.timedelta(minutes=offset_minutes))
    moment = datetime.datetime.fromtimestamp(unix_ms / 1000, zone)
    text = moment.isoformat(timespec="milliseconds")
    assert abs(parse_instant_ms(text) - unix_ms) <= 1
    # A '+' that a client forgot to encode arrives as a space.
    assert parse_instant_ms(text.replace("+", " ")) == parse_instant_ms(text)


@pytest.mark.slow
@given(st.text(max_size=40))
def test_arbitrary_text_raises_only_value_error_with_our_message(text: str) -> None:
    try:
        parse_instant_ms(text)
    except ValueError as error:
        assert str(error).startswith(("must", "is not"))


def test_unknown_field_search_stops_at_the_error_limit() -> None:
    """Each unknown name costs a fuzzy search; a megabyte of them used to take half a minute."""
    body = {f"schedul{number}": 1 for number in range(2000)}
    assert len(unknown_names(body, JobRequest.__struct_fields__, "")) == ERRORS_MAX


Json = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**70), 2**70)
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=8), inner, max_size=4),
    max_leaves=8,
)
Bodies = st.dictionaries(st.sampled_from(JobRequest.__struct_fields__) | st.text(max_size=8), Json, max_size=8)


@pytest.mark.slow
@given(Bodies)
def test_any_json_yields_a_request_or_field_errors(body: dict[str, Any]) -> None:
    try:
        spec = build(JobRequest, body)
    except Invalid as rejected:
        assert rejected.errors
        assert all(error.path is not None and error.message for error in rejected.errors)
    else:
        assert msgspec.json.decode(msgspec.json.encode(spec), type=JobRequest) == spec


@pytest.mark.slow
@given(Bodies)
def test_build_accepts_exactly_what_msgspec_accepts(body: dict[str, Any]) -> None:
    # `build` checks field by field only to produce better messages, so it must accept exactly the same bodies.
    try:
        expected = msgspec.convert(body, JobRequest)
    except msgspec.ValidationError:
        with pytest.raises(Invalid):
            build(JobRequest, body)
    else:
        if set(body.get("target", {})) <= {"type", *_target_fields(expected)}:
            assert build(JobRequest, body) == expected


def _target_fields(spec: JobRequest) -> tuple[str, ...]:
    return type(spec.target).__struct_fields__


@given(st.binary(max_size=64))
def test_any_bytes_are_json_or_malformed(body: bytes) -> None:
    try:
        decode_json(body)
    except HoraeError as rejected:
        assert rejected.status == 400


def test_problem_type_is_derived_from_the_error_class() -> None:
    assert problem_type(OutcomeUnknown()) == "urn:horae:error:outcome-unknown"
