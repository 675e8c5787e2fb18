"""Seeded property tests of the parsers that are Horae's own: each reads a text correctly or refuses it cleanly."""

import json
import re
from contextlib import suppress
from datetime import UTC, datetime
from urllib.parse import unquote

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from executor.base.run_values import EXAMPLE, run_value_errors
from executor.base.secret_refs import expand, reference_errors
from horae.cli.imports.crontab_parser import read_crontab
from node.base.durations import UNITS_S, format_duration, parse_duration
from node.cron.schedule import InvalidSchedule, ScheduleSpec, compile_schedule
from tests.support.marks import example_count

pytestmark = pytest.mark.slow

SEED = 1
quick = settings(max_examples=example_count(600), deadline=None)
DAY_MS = 86_400_000
START_MS = int(datetime(2030, 1, 1, tzinfo=UTC).timestamp() * 1000)


def joined(*pieces: str, max_size: int = 12) -> st.SearchStrategy[str]:
    """Return texts made of a grammar's own tokens, which get much further into a parser than random ones."""
    return st.lists(st.sampled_from(pieces), max_size=max_size).map("".join)


def ticks_of_a_day(expression: str) -> list[int]:
    schedule = compile_schedule(ScheduleSpec(expressions=(expression,), tz="UTC"), "job")
    return list(schedule.between(START_MS - 1, START_MS + DAY_MS - 1, 1440))


@st.composite
def cron_field(draw: st.DrawFn, last: int) -> tuple[str, set[int]]:
    """Draw a list of ranges with steps, and the values that it stands for."""
    items, values = [], set()
    for _ in range(draw(st.integers(1, 3))):
        low = draw(st.integers(0, last - 1))
        high = draw(st.integers(low + 1, last))
        step = draw(st.integers(1, high - low))
        forms = {
            f"{low:02}": [low],
            f"{low}-{high}/{step}": range(low, high + 1, step),
            f"*/{step}": range(0, last + 1, step),
        }
        items.append(draw(st.sampled_from(list(forms))))
        values.update(forms[items[-1]])
    return ",".join(items), values


@seed(SEED)
@quick
@given(cron_field(59), cron_field(23))
def test_cron_fields_select_their_values(minutes: tuple[str, set[int]], hours: tuple[str, set[int]]) -> None:
    expected = sorted(START_MS + (hour * 60 + minute) * 60_000 for hour in hours[1] for minute in minutes[1])
    assert ticks_of_a_day(f"{minutes[0]} {hours[0]} * * *") == expected


CRON_FIELD = st.just("*") | joined(*"*/-,?#LWH()0159²٣\u00a0", "31", "60", "mon", "JAN", "9" * 30, max_size=4)


@seed(SEED)
@quick
@given(st.lists(CRON_FIELD, min_size=4, max_size=7).map(" ".join))
def test_cron_expression_has_ordered_ticks_or_is_refused(expression: str) -> None:
    with suppress(InvalidSchedule):
        ticks = ticks_of_a_day(expression)
        assert ticks == sorted(set(ticks))


@seed(SEED)
@quick
@given(joined(*"*1 \t\u00a0\ufeff\r\n\\%'\"=#-@x", "* * * * * ", "@daily ", "root ", "A="), st.booleans())
def test_crontab_line_is_an_entry_or_an_error(text: str, is_system: bool) -> None:
    entries = list(read_crontab(text, is_system=is_system))
    assert all(entry.error or (entry.schedule and entry.command.strip()) for entry in entries)
    assert [entry.line for entry in entries] == sorted({entry.line for entry in entries})


@seed(SEED)
@quick
@given(joined(*"x \t\\%'\"=#$é\x0c"), joined(*"x %=é"), st.sampled_from([" ", "\t", " \u00a0"]))
def test_crontab_command_and_input_survive_escaping(words: str, stdin: str, blank: str) -> None:
    command = f"run{words}"
    escaped = re.sub(r"[\\%]", r"\\\g<0>", command) + "%" + stdin.replace("%", r"\%") + "."
    [entry] = read_crontab(blank.join(["0", "2", "*", "*", "*", escaped]), is_system=False)
    assert (entry.schedule, entry.command, entry.stdin) == ("0 2 * * *", command, stdin + ".\n")


@seed(SEED)
@quick
@given(st.lists(st.tuples(st.integers(0, 10_000), st.sampled_from(list(UNITS_S))), min_size=1, max_size=5))
def test_duration_is_the_sum_of_its_terms_and_reads_back(terms: list[tuple[int, str]]) -> None:
    seconds = parse_duration("".join(f"{amount}{unit}" for amount, unit in terms))
    assert seconds == float(sum(amount * UNITS_S[unit] for amount, unit in terms))
    assert parse_duration(format_duration(seconds)) == seconds


@seed(SEED)
@quick
@given(joined(*"019.smhdw-+e_ \n²٣", "ms", "inf", "nan", "9" * 18))
def test_duration_is_finite_or_refused(text: str) -> None:
    with suppress(ValueError):
        assert 0 <= parse_duration(text) < float("inf")
        assert text.isascii() and text == text.strip()


SECRET = st.text(min_size=1, max_size=8) | joined("${secret:a}", "${run:id}", "$", '"', "\\", "&", "%41")


@seed(SEED)
@quick
@given(joined(*"${}: \n/.a", "${secret:", "${run:", "${secret:a}", "${run:id}", "id"), SECRET)
def test_template_that_validates_can_be_expanded(text: str, secret: str) -> None:
    target = {"type": "command", "argv": ["true"], "env": {"A": text}}
    if not [*reference_errors(target), *run_value_errors(target)]:
        marked = expand(target, lambda _: "§", EXAMPLE)["env"]["A"]
        assert expand(target, lambda _: secret, EXAMPLE)["env"]["A"] == marked.replace("§", secret)


@seed(SEED)
@quick
@given(SECRET)
def test_secret_cannot_leave_its_place_in_a_template(secret: str) -> None:
    body = '{"a": "${secret:a}", "b": 1}'
    target = {"type": "http", "url": "http://127.0.0.1/?a=${secret:a}&b=1", "body": body}
    expanded = expand(target | {"headers": {"Content-Type": "application/json"}}, lambda _: secret, EXAMPLE)
    first, second = expanded["url"].removeprefix("http://127.0.0.1/?a=").split("&")
    assert (unquote(first), second) == (secret, "b=1")
    assert json.loads(expanded["body"]) == {"a": secret, "b": 1}
