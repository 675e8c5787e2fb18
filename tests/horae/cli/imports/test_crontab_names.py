"""Tests for the names of imported commands."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from horae.cli.imports.crontab_names import NAME_LENGTH_MAX, job_names


@pytest.mark.parametrize(
    ("command", "name"),
    [
        ("/opt/backup/backup.sh --full > /var/log/x 2>&1", "backup"),
        ("cd /srv/shop && /usr/bin/php artisan schedule:run", "shop-artisan-schedule-run"),
        ("php -d memory_limit=1G /srv/blog/current/artisan schedule:run", "blog-artisan-schedule-run"),
        ("cd /srv && nice -n 5 /usr/bin/python3 -u /opt/jobs/report.py --full", "report"),
        ("test -x /usr/sbin/anacron || { cd / && run-parts --report /etc/cron.daily; }", "run-parts-cron.daily"),
        ("command -v sa1 > /dev/null && debian-sa1 1 1", "debian-sa1"),
        ("flock -n /tmp/l timeout -k 5 60 python3.11 -m reports.daily", "reports.daily"),
        ("LANG=C TZ=UTC env -u X A=1 sudo -u www-data certbot renew", "certbot-renew"),
        ("/bin/bash -l -c 'cd /srv/shop && bundle exec rake db:clean'", "shop-rake-db-clean"),
        ("sleep 5; curl -s https://ada:pw@example.org/x?token=1", "curl-example.org"),
        ("/home/ada/bin/sync", "sync"),
        ("true", "true"),
        ("nice", "nice"),
        ("echo 'unbalanced", "echo"),
        ("'  '", "job"),
        ("/" + "b" * 200, "b" * NAME_LENGTH_MAX),
    ],
)
def test_job_is_named_after_its_directory_and_program(command: str, name: str) -> None:
    assert job_names([command]) == [name]


def test_commands_with_the_same_name_get_their_distinct_arguments_but_no_option_values() -> None:
    commands = ["dump -p hunter2 /data/a --full", "dump /data/b --password=hunter3"]
    assert job_names(commands) == ["dump-a-full", "dump-b-password"] == job_names(commands[::-1])[::-1]


@pytest.mark.slow
@given(
    st.text() | st.lists(st.sampled_from(["sh", "-c", "cd", "php", "-d", "nice", ";", ">", "''", "x"])).map(" ".join)
)
def test_every_command_has_a_name(command: str) -> None:
    assert 1 <= len(job_names([command])[0]) <= NAME_LENGTH_MAX
