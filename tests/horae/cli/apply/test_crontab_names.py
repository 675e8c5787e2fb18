"""Tests for deriving job names from shell commands."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from horae.cli.apply.crontab_parser import NAME_LENGTH_MAX, job_name, unique_names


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
