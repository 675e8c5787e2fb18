"""What the lines of a crontab say."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from horae.cli.apply.crontab_parser import LINE_LENGTH_MAX, Entry, read_crontab


def one(text: str, *, is_system: bool = False) -> Entry:
    [entry] = read_crontab(text, is_system=is_system)
    return entry


def test_comments_and_blank_lines_are_passed_over_and_lines_counted() -> None:
    entries = list(read_crontab("# words\n\n  # more\n0 2 * * * /a  b\n\t@daily\t/c d # e\n", is_system=False))
    shown = [(entry.line, entry.schedule, entry.command, entry.error) for entry in entries]
    assert shown == [(4, "0 2 * * *", "/a  b", None), (5, "@daily", "/c d # e", None)]


def test_what_stands_above_a_line_is_its_environment() -> None:
    text = 'A=1\n* * * * * x\n B = \' 2 \'  \n"C"="a=b"\nA=\n* * * * * y\n'
    first, second = read_crontab(text, is_system=False)
    assert first.environment == {"A": "1"}
    assert second.environment == {"A": "", "B": " 2 ", "C": "a=b"}


def test_an_assignment_within_a_command_is_no_setting() -> None:
    assert one("* * * * * X=1 run").command == "X=1 run"


def test_a_user_stands_before_the_command_of_a_system_crontab() -> None:
    entry = one("17 * * * *\troot  cd / && run", is_system=True)
    assert (entry.schedule, entry.user, entry.command) == ("17 * * * *", "root", "cd / && run")
    entry = one("@daily www-data run it", is_system=True)
    assert (entry.schedule, entry.user, entry.command) == ("@daily", "www-data", "run it")


def test_percent_signs_are_told_apart() -> None:
    assert one(r"0 0 * * * date +\%F \% x").command == "date +%F % x"
    assert "a % begins what the command reads" in (one("0 0 * * * mail x%hello%you").error or "")


def test_the_dash_that_keeps_a_line_out_of_the_log_means_nothing_here() -> None:
    assert one("-*/5 * * * * x").schedule == "*/5 * * * *"


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("@reboot /x", "a cluster has no boot"),
        ("@REBOOT /x", "a cluster has no boot"),
        ("0 0 * * * run-parts /etc/cron.daily", "run-parts"),
        ("0 0 * * * cd / && run-parts --report /etc/cron.daily", "run-parts"),
        ("0 0 * * * -q x", "OpenBSD"),
        ("0 0 * * *", "is not a schedule and a command"),
        ("@daily", "is not a schedule and a command"),
        ("hello", "is not a schedule and a command"),
        ("0 0 * * * %x", "a % begins"),
        ("0 0 * * * " + "x" * LINE_LENGTH_MAX, "is longer than"),
    ],
)
def test_what_is_refused_says_why(text: str, says: str) -> None:
    assert says in (one(text).error or "")


def test_a_system_line_without_a_user_is_refused() -> None:
    assert one("0 0 * * * x", is_system=True).error == "is not a schedule, a user and a command"


@given(st.text(), st.booleans())
def test_any_text_is_read(text: str, is_system: bool) -> None:
    for entry in read_crontab(text, is_system=is_system):
        assert entry.error is not None or (entry.schedule and entry.command)


@pytest.mark.parametrize("character", ["\x0b", "\x0c", "\x1c", "\x85", "\u2028"])
def test_only_a_line_feed_ends_a_line(character: str) -> None:
    """Others would cut a command in two, and its first half would run."""
    assert one(f"0 2 * * * echo a{character}# b\n").command == f"echo a{character}# b"


def test_a_dash_may_stand_before_a_nickname() -> None:
    entry = one("-@hourly run a b c d e")
    assert (entry.schedule, entry.command) == ("@hourly", "run a b c d e")
    assert one("-@daily root run it", is_system=True).user == "root"


def test_lines_of_windows_are_lines() -> None:
    entries = list(read_crontab("A=1\r\n\r\n0 2 * * * run it\r\n", is_system=False))
    assert [(entry.command, entry.environment) for entry in entries] == [("run it", {"A": "1"})]
