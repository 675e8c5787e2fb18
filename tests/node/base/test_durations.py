"""The duration syntax."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.base.durations import DURATION_PATTERN, parse_duration


@pytest.mark.parametrize(
    ("text", "unit", "number"),
    [
        ("90", "s", 90),
        ("0.5", "s", 0.5),
        ("0s", "s", 0),
        ("1h30m", "s", 5400),
        ("1.1h", "s", 3960),
        ("250ms", "s", 0.25),
        ("1m1ms", "s", 60.001),
        ("2w", "d", 14),
        ("12h", "d", 0.5),
        ("7", "d", 7),
    ],
)
def test_duration(text: str, unit: str, number: float) -> None:
    assert parse_duration(text, unit) == number


@pytest.mark.parametrize(
    "text", ["", "m", "5x", "1h30", "5M", "-5m", "1 h", "nan", "1e3", "1..5s", "5s\n", "\uff15s", "9" * 400, "1s" * 300]
)
def test_invalid_duration(text: str) -> None:
    with pytest.raises(ValueError, match="1h30m"):
        parse_duration(text)


@given(st.lists(st.sampled_from([*"01.smhdwo- ", "ms", "9" * 18]), max_size=6).map("".join))
def test_the_published_pattern_matches_what_is_accepted(text: str) -> None:
    if re.fullmatch(DURATION_PATTERN, text):
        assert parse_duration(text) >= 0
    else:
        with pytest.raises(ValueError, match="1h30m"):
            parse_duration(text)
