"""Tests for output formatting."""

import click
import pytest

from horae.cli.support.output import cell, fields, fitted_table, format_error, table
from tests.support.horae.cli import Horae


def test_cells_are_sanitized_and_truncated() -> None:
    text = table(["NAME"], [["\x1b[2Jgone\nnext"], ["x" * 100], [None], [["a", "b"]]])
    assert text.splitlines() == ["NAME", " [2Jgone next", "x" * 79 + "…", "-", "a,b"]
    assert cell("") == "-"


def test_an_error_that_the_reason_quotes_is_not_repeated() -> None:
    for reason in ("waiting: host a:80 is unavailable (HTTP 503)", "unavailable: HTTP 503"):
        assert format_error(reason, "HTTP 503") == reason
        assert format_error(reason, "HTTP 429") == f"{reason}: HTTP 429"


def test_states_are_coloured_and_columns_still_align() -> None:
    lines = table(["STATE", "X"], [["dead", 1], ["succeeded", 2]]).splitlines()
    assert "\x1b[31m" in lines[1]
    assert [click.unstyle(line).index(x) for line, x in zip(lines, "X12", strict=True)] == [11, 11, 11]


def test_only_state_columns_are_coloured() -> None:
    text = table(["NAME", "STATE", "LIVE"], [["dead", "dead", "yes"], ["paused", "paused", "no"]])
    red, green, yellow = (click.style(word, fg=word).partition(word)[0] for word in ("red", "green", "yellow"))
    head, first, second = text.splitlines()
    assert head == click.unstyle(head)
    assert first == f"dead    {red}dead  \x1b[0m  {green}yes\x1b[0m"
    assert second == f"paused  {yellow}paused\x1b[0m  {red}no\x1b[0m"
    assert fields([("name", "dead"), ("state", "dead")]) == f"name   dead\nstate  {red}dead\x1b[0m"


@pytest.mark.slow
def test_colours_are_omitted_in_pipes_and_with_no_color(horae: Horae, monkeypatch: pytest.MonkeyPatch) -> None:
    horae("job", "create", "--name", "beat", "--schedule", "@every 5s", "--noop")
    horae("job", "pause", "beat")
    colored = horae("job", "list", "-o", "table", color=True).stdout
    assert "\x1b[33mpaused" in colored
    assert horae("job", "list", "-o", "table").stdout == click.unstyle(colored)
    monkeypatch.setenv("NO_COLOR", "1")
    assert "\x1b" not in horae("job", "list", "-o", "table", color=True).stdout


def test_optional_column_makes_room_only_for_text_that_exists(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "20")
    for error, header in (("timeout", "NAME  ERROR"), (None, "NAME  SCHEDULE")):
        text = fitted_table(("NAME", "SCHEDULE", "ERROR"), [("a", "0 2 * * *", error)], optional=("SCHEDULE",))
        assert text.splitlines()[0] == header


@pytest.mark.parametrize(("name", "columns"), [("請求書の作成", 12), ("cafe\u0301", 4), ("🚀-launch", 9), ("ﾊﾝｶｸ", 4)])
def test_columns_align_by_their_width_on_the_terminal(name: str, columns: int) -> None:
    padded = name + " " * (14 - columns)
    assert table(["NAME", "N"], [[name, 1], ["x" * 14, 2]]).splitlines()[1] == f"{padded}  1"
    assert fields([(name, 1), ("x" * 14, 2)]).splitlines()[0] == f"{padded}  1"
