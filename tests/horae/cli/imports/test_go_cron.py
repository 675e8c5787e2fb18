"""Converting robfig/cron schedules. The expected values were checked against robfig/cron 3.0.1."""

import pytest

from horae.cli.imports.go_cron import NEVER, convert_schedule, duration_s


@pytest.mark.parametrize(
    ("schedule", "expected"),
    [
        ("*/5 9-17 * * MON-FRI", "*/5 9-17 * * MON-FRI"),
        ("0 0 */2 * *", "0 0 */2 * *"),
        ("0 0 */2 * 1", "0 0 1-31/2 * 1"),  # Either day field, unlike in cron.
        ("0 0 1 * */2", "0 0 1 * 0-6/2"),
        ("0 0 5,* * 1", "0 0 * * 1"),
        ("0 0 * * 1/3", "0 0 * * 1,4"),  # The week ends on Saturday.
        ("*/60 ? * * ?", "0 * * * *"),
        ("0 */24 * * *", "0 0 * * *"),
        ("@hourly", "@hourly"),
        ("@every 1h30m", "@every 1h30m"),
        ("@every 1.5m", "@every 90s"),
        ("@every 10ms", "@every 1s"),
    ],
)
def test_schedule_keeps_its_ticks(schedule: str, expected: str) -> None:
    assert convert_schedule(schedule, "UTC", [])["schedule"] == expected


def test_fixed_time_keeps_its_behaviour_at_clock_changes() -> None:
    notes: list[str] = []
    fields = convert_schedule("30 2 * * *", "Europe/Berlin", notes)
    assert (fields["dst_gap"], fields["dst_fold"], len(notes)) == ("skip", "both", 1)


def test_date_that_never_occurs_becomes_a_manual_job() -> None:
    notes: list[str] = []
    assert (convert_schedule("0 0 31 2 *", "UTC", notes), len(notes)) == ({"run_at": NEVER}, 1)


@pytest.mark.parametrize(
    "schedule",
    ["", "* * * *", "0 0 * * 7", "0 0 L * *", "H * * * *", "*/0 * * * *", "5-1 * * * *", ", * * * *", "@every x"],
)
def test_schedule_that_go_rejects_is_rejected(schedule: str) -> None:
    with pytest.raises(ValueError, match=r"is not|has no"):
        convert_schedule(schedule, "UTC", [])


def test_duration_adds_its_parts() -> None:
    assert (duration_s("1h2m3.5s"), duration_s("250ms"), duration_s("0")) == (3723.5, 0.25, 0)
