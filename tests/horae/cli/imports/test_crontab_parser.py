"""Tests for crontab parsing and job naming."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from horae.cli.imports.crontab_parser import (
    LINE_LENGTH_MAX,
    NAME_LENGTH_MAX,
    Entry,
    job_name,
    read_crontab,
    unique_names,
)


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
    assert second.environment == {"A": "", "B": " 2 ", "C": "a=b"}


def test_assignment_inside_a_command_is_not_a_variable() -> None:
    assert one("* * * * * X=1 run").command == "X=1 run"


def test_system_crontab_has_a_user_field() -> None:
    entry = one("17 * * * *\troot  cd / && run", is_system=True)
    assert (entry.schedule, entry.user, entry.command) == ("17 * * * *", "root", "cd / && run")
    entry = one("@daily www-data run it", is_system=True)
    assert (entry.schedule, entry.user, entry.command) == ("@daily", "www-data", "run it")


def test_only_unescaped_percent_starts_standard_input() -> None:
    assert one(r"0 0 * * * date +\%F \% x").command == "date +%F % x"
    assert "standard input" in (one("0 0 * * * mail x%hello%you").error or "")


def test_leading_dash_is_ignored() -> None:
    assert one("-*/5 * * * * x").schedule == "*/5 * * * *"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("@reboot /x", "@reboot"),
        ("@REBOOT /x", "@reboot"),
        ("0 0 * * * run-parts /etc/cron.daily", "run-parts"),
        ("0 0 * * * cd / && run-parts --report /etc/cron.daily", "run-parts"),
        ("0 0 * * * -q x", "OpenBSD"),
        ("0 0 * * *", "expected a schedule and a command"),
        ("@daily", "expected a schedule and a command"),
        ("hello", "expected a schedule and a command"),
        ("0 0 * * * %x", "standard input"),
        ("0 0 * * * " + "x" * LINE_LENGTH_MAX, "is longer than"),
    ],
)
def test_unsupported_entry_has_an_error(text: str, expected: str) -> None:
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


@pytest.mark.parametrize(
    ("command", "name"),
    [
        ("/opt/backup/backup.sh --full > /var/log/x 2>&1", "backup"),
        ("cd /srv/app && /usr/bin/php artisan schedule:run", "artisan"),
        ("cd /srv && nice -n 5 /usr/bin/python3 -u /opt/jobs/report.py --full", "report"),
        ("test -x /usr/sbin/anacron || ( cd / && /usr/sbin/anacron -s )", "anacron"),
        ("[ -x /a ] && if_x", "if_x"),
        ("flock -n /tmp/l timeout -k 5 60 python3.11 -m reports.daily", "reports.daily"),
        ("LANG=C TZ=UTC env -u X A=1 sudo -u www-data certbot renew", "certbot"),
        ("mysqldump db | gzip > x", "mysqldump"),
        ("bash -c 'echo hi'", "bash"),
        ("true", "true"),
        ("nice", "nice"),
        ("sleep 5; curl -s http://x", "curl"),
        ("echo 'unbalanced", "echo"),
        ("", "job"),
        ("'  '", "job"),
        ("/a/" + "b" * 200, "b" * NAME_LENGTH_MAX),
    ],
)
def test_job_is_named_after_the_main_program(command: str, name: str) -> None:
    assert job_name(command) == name


@given(st.text())
def test_every_command_has_a_name(command: str) -> None:
    assert 1 <= len(job_name(command)) <= NAME_LENGTH_MAX


@given(st.lists(st.sampled_from(["a", "a-2", "a-3", "b"])))
def test_unique_names_keeps_first_occurrences(names: list[str]) -> None:
    unique = unique_names(names)
    assert len(set(unique)) == len(unique) == len(names)
    for index, name in enumerate(names):
        if name not in names[:index]:
            assert unique[index] == name


def test_duplicate_names_are_numbered() -> None:
    assert unique_names(["a", "b", "a", "a-2", "a"]) == ["a", "b", "a-3", "a-2", "a-4"]
