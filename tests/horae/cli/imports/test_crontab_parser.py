"""Tests for crontab parsing."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from horae.cli.imports.crontab_parser import LINE_LENGTH_MAX, Entry, read_crontab


def one(text: str, *, is_system: bool = False) -> Entry:
    [entry] = read_crontab(text, is_system=is_system)
    return entry


def test_comments_and_blank_lines_are_skipped_but_counted() -> None:
    entries = list(read_crontab("# words\n\n  # more\n0 2 * * * /a  b\n\t@daily\t/c d # e\n", is_system=False))
    shown = [(entry.line, entry.schedule, entry.command, entry.error) for entry in entries]
    assert shown == [(4, "0 2 * * *", "/a  b", None), (5, "@daily", "/c d # e", None)]


def test_entry_inherits_preceding_variables() -> None:
    text = 'A=1\n* * * * * x\n B = \' 2 \'  \n"C"="a=b"\nA=\n* * * * * y\n'
    first, second = read_crontab(text, is_system=False)
    assert first.environment == {"A": "1"}
    assert second.environment == {"A": "", "B": " 2", "C": "a=b"}
    assert second.trimmed == {"B"}


def test_assignment_inside_a_command_is_not_a_variable() -> None:
    assert one("* * * * * X=1 run").command == "X=1 run"


def test_system_crontab_has_a_user_field() -> None:
    entry = one("17 * * * *\troot  cd / && run", is_system=True)
    assert (entry.schedule, entry.user, entry.command) == ("17 * * * *", "root", "cd / && run")
    entry = one("@daily www-data run it", is_system=True)
    assert (entry.schedule, entry.user, entry.command) == ("@daily", "www-data", "run it")


def test_only_unescaped_percent_starts_standard_input() -> None:
    assert one(r"0 0 * * * date +\%F \% x").command == "date +%F % x"
    entry = one(r"0 0 * * * mail x\\%hello%%100\%")
    assert (entry.command, entry.stdin) == ("mail x\\", "hello\n\n100%\n")


def test_leading_dash_is_ignored() -> None:
    assert one("-*/5 * * * * x").schedule == "*/5 * * * *"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("0 0 * * *", "expected a schedule and a command"),
        ("@daily", "expected a schedule and a command"),
        ("hello", "expected a schedule and a command"),
        ("0 0 * * * %x", "expected a schedule and a command"),
        ('A="x" # comment', "closing quote"),
        ("0 0 * * * " + "x" * LINE_LENGTH_MAX, "is longer than"),
    ],
)
def test_unreadable_line_has_an_error(text: str, expected: str) -> None:
    assert expected in (one(text).error or "")


def test_system_entry_without_a_user_is_rejected() -> None:
    assert one("0 0 * * * x", is_system=True).error == "expected a schedule, a user and a command"


@given(st.text(), st.booleans())
def test_parser_accepts_arbitrary_text(text: str, is_system: bool) -> None:
    for entry in read_crontab(text, is_system=is_system):
        assert entry.error is not None or (entry.schedule and entry.command)


@pytest.mark.parametrize("character", ["\x0b", "\x0c", "\x1c", "\x85", "\u2028"])
def test_only_a_line_feed_ends_a_line(character: str) -> None:
    """Splitting at other line breaks would run the first half of a command."""
    assert one(f"0 2 * * * echo a{character}# b\n").command == f"echo a{character}# b"


def test_leading_dash_is_allowed_before_a_macro() -> None:
    entry = one("-@hourly run a b c d e")
    assert (entry.schedule, entry.command) == ("@hourly", "run a b c d e")
    assert one("-@daily root run it", is_system=True).user == "root"


def test_crlf_line_endings_are_accepted() -> None:
    entries = list(read_crontab("A=1\r\n\r\n0 2 * * * run it\r\n", is_system=False))
    assert [(entry.command, entry.environment) for entry in entries] == [("run it", {"A": "1"})]


@pytest.mark.parametrize("space", ["\u00a0", "\u202f", "\u3000"])
def test_look_alike_of_a_space_separates_fields(space: str) -> None:
    entry = one(f"TZ{space}={space}UTC\n{space}0{space}2 *{space} * *{space}backup now\n")
    assert (entry.schedule, entry.command, entry.environment) == ("0 2 * * *", "backup now", {"TZ": "UTC"})


@pytest.mark.parametrize("command", ["mail -s 'Bilan\u00a0!'", 'echo "a\u00a0b"', "true # a\u00a0note"])
def test_quoted_no_break_space_stays_in_the_command(command: str) -> None:
    entry = one(f"0 2 * * * {command}\n")
    assert (entry.command, entry.error) == (command, None)


@pytest.mark.parametrize("command", ["backup\u00a0--all", "echo 'a'\u00a0b", "true\u00a0# note"])
def test_bare_no_break_space_in_a_command_is_named(command: str) -> None:
    assert "no-break" in (one(f"0 2 * * * {command}\n").error or "")


def test_carriage_returns_alone_do_not_turn_the_file_into_one_comment() -> None:
    assert one("# jobs\r0 2 * * * backup\r").command == "backup"
