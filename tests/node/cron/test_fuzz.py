"""Fuzz tests: any input either compiles or raises InvalidSchedule with a valid suggestion."""

import random

import pytest
from croniter import CroniterBadCronError, croniter
from hypothesis import example, given, settings
from hypothesis import strategies as st

from node.cron import pattern
from node.cron.schedule import InvalidSchedule, ScheduleSpec, compile_schedule, parse_run_at
from tests.support.marks import example_count
from tests.support.node.schedule_oracle import random_sample

ALPHABET = "0123456789*?,-/#()@~ \tLWHRlwhr smhd_.+:=jJunFriSUNMON\n\x00é\uff15"
fields = st.text(alphabet=ALPHABET, max_size=12)
lines = st.lists(fields, min_size=1, max_size=8).map(" ".join)
near_misses = st.tuples(st.integers(0, 10_000), st.integers(0, 80), st.sampled_from(ALPHABET)).map(
    lambda parts: _with_typo(*parts)
)


def _with_typo(seed: int, place: int, sign: str) -> str:
    """Return a valid expression with one character replaced."""
    text = random_sample(random.Random(seed)).text
    place %= len(text)
    return text[:place] + sign + text[place + 1 :]


def accepts(text: str) -> bool:
    """Compile the expression and return whether it is valid. If it is not, check that the suggestion is."""
    try:
        schedule = compile_schedule(ScheduleSpec(expressions=(text,), tz="Europe/Berlin"), "job")
    except InvalidSchedule as error:
        assert error.field == "schedule"
        if error.suggestion is not None:
            suggestion = ScheduleSpec(expressions=(error.suggestion,), tz="Europe/Berlin")
            assert compile_schedule(suggestion, "job").next(0) is not None, (text, error.suggestion)
        assert error.reason.isprintable()
        return False
    assert schedule.describe()
    assert schedule.next(0) is not None
    return True


@settings(max_examples=example_count(400), deadline=None)
@example("*/" + "9" * 5000 + " * * * *")
@example("\ud800")
@example("0 " * 300)
@example("@every " + "9" * 400 + "s")
@example("H(99999999999999999999-1)/0 * * * *")
@example(",".join(["99"] * 160) + " * * * *")
@given(st.one_of(st.text(), lines, fields.map(lambda text: "@every " + text), fields.map(lambda text: "@" + text)))
@pytest.mark.slow
def test_arbitrary_expression_compiles_or_gets_a_valid_suggestion(text: str) -> None:
    accepts(text)


@settings(max_examples=example_count(400), deadline=None)
@given(near_misses)
@pytest.mark.slow
def test_expression_with_a_typo_compiles_or_gets_a_valid_suggestion(text: str) -> None:
    accepts(text)


@settings(max_examples=example_count(150), deadline=None)
@example("\ud800")
@example("A/../../../etc/passwd")
@given(st.one_of(st.text(), st.text(alphabet="EuropeBerlin/UTC_.", max_size=20)))
@pytest.mark.slow
def test_arbitrary_zone_compiles_or_gets_a_valid_suggestion(tz: str) -> None:
    try:
        compile_schedule(ScheduleSpec(expressions=("0 0 * * *",), tz=tz), "job")
    except InvalidSchedule as error:
        assert error.field == "tz"
        if error.suggestion is not None:
            compile_schedule(ScheduleSpec(expressions=("0 0 * * *",), tz=error.suggestion), "job")


times = st.text(alphabet="0123456789-:TZ+. ", max_size=32)


@settings(max_examples=example_count(300), deadline=None)
@example("9999-12-31T23:59:59-23:59")
@example("0001-01-01T00:00:00+23:59")
@example("2026-02-30T00:00:00Z")
@example("2026-01-01T00:00:00+99:99")
@example("0000-00-00")
@given(st.one_of(st.text(), times, st.datetimes().map(str), st.datetimes().map(lambda t: t.isoformat() + "Z")))
@pytest.mark.slow
def test_arbitrary_timestamp_parses_or_gets_a_valid_suggestion(text: str) -> None:
    try:
        parse_run_at(text, "Europe/Berlin")
    except InvalidSchedule as error:
        assert error.field == "run_at"
        parse_run_at(error.suggestion, "Europe/Berlin")


def test_rejected_expression_never_reaches_croniter(monkeypatch: pytest.MonkeyPatch) -> None:
    seen = []
    monkeypatch.setattr(pattern, "croniter", _Spy(seen))
    for text in ["1-2/5 * * * *", "a b c d e", "0 22-2 * * *", "*/60 * * * *", "0 0 * * fri-mon"]:
        with pytest.raises(InvalidSchedule):
            compile_schedule(ScheduleSpec(expressions=(text,), tz="UTC"), "job")
        assert text not in seen


def test_croniter_error_is_reported_as_invalid_schedule(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def broken(text: str) -> None:
        raise CroniterBadCronError(text)

    monkeypatch.setattr(pattern.croniter, "expand", broken)
    with pytest.raises(InvalidSchedule, match="croniter"):
        compile_schedule(ScheduleSpec(expressions=("59 23 31 12 0,1,2,4",), tz="UTC"), "job")


class _Spy:
    def __init__(self, seen: list[str]) -> None:
        self._seen = seen

    def expand(self, text: str) -> object:
        self._seen.append(text)
        return croniter.expand(text)
