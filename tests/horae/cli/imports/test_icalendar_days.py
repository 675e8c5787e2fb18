"""The days of iCalendar files. The samples imitate the exports of Google Calendar and Outlook."""

from datetime import date
from io import BytesIO
from pathlib import Path

import pytest

from horae.cli.imports.icalendar_days import FILE_BYTES_MAX, InvalidCalendar, read_days

SAMPLES = Path(__file__).parents[3] / "data/icalendar"
GOOGLE, OUTLOOK = ((SAMPLES / f"{name}.ics").read_bytes() for name in ("google", "outlook"))


def days(content: bytes, *texts: str, first: str = "2020-01-01", last: str = "2029-12-31") -> list[str]:
    found = read_days(BytesIO(content), date.fromisoformat(first), date.fromisoformat(last), texts)
    return ["/".join(dict.fromkeys(span.split("/"))) for span in found.days]


def with_event(*lines: str) -> bytes:
    return "\r\n".join(["BEGIN:VCALENDAR", "BEGIN:VEVENT", "UID:a", *lines, "END:VEVENT", "END:VCALENDAR"]).encode()


@pytest.mark.parametrize("content", [GOOGLE, b"\xef\xbb\xbf" + GOOGLE, GOOGLE.replace(b"\r", b""), GOOGLE * 2])
def test_repetitions_follow_their_exceptions(content: bytes) -> None:
    expected = ["2025-12-25", "2026-12-25", "2027-03-26/2027-03-29", "2027-05-09", "2027-12-27", "2029-12-25"]
    assert days(content) == expected


def test_every_form_of_an_outlook_all_day_event_is_read() -> None:
    assert days(OUTLOOK) == ["2020-11-26", "2020-12-24/2020-12-28", "2021-01-01", "2021-11-25"]


def test_events_are_selected_by_text_and_cut_to_the_period() -> None:
    found = days(GOOGLE, "PUBLIC holiday", first="2027-03-28", last="2027-12-27")
    assert found == ["2027-03-28/2027-03-29", "2027-12-27"]
    assert days(OUTLOOK, "holiday", "new year", first="2021-01-01") == ["2021-01-01", "2021-11-25"]


@pytest.mark.parametrize(
    ("lines", "expected"),
    [((), ["2027-01-01"]), (("DURATION:P2D",), ["2027-01-01/2027-01-02"]), (("DTEND:20270101",), ["2027-01-01"])],
)
def test_an_event_lasts_at_least_a_day(lines: tuple[str, ...], expected: list[str]) -> None:
    assert days(with_event("DTSTART;VALUE=DATE:20270101", *lines)) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"", "not a valid"),
        (b"<html>Sign in</html>", "not a valid"),
        (GOOGLE[:-200], "not a valid"),
        (GOOGLE + OUTLOOK[:-200], "not a valid"),
        (GOOGLE.decode().encode("utf-16"), "UTF-8"),
        (GOOGLE.replace(b"20270509", b"2027-05-99"), "not a valid"),
        (with_event("SUMMARY:No start"), "not a valid"),
        (with_event("DTSTART;VALUE=DATE:20270101", "RRULE:FREQ=SOMETIMES"), "not a valid"),
        (with_event("DTSTART:20270101T100000Z"), "no all-day event"),
        (with_event("DTSTART:20200101T000000Z", "RRULE:FREQ=SECONDLY"), "takes more than"),
        (b" " * (FILE_BYTES_MAX + 1), "larger than 2 MiB"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_file_without_usable_days_is_refused(content: bytes, cause: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("horae.cli.imports.icalendar_days.CPU_S_MAX", 0.5)
    with pytest.raises(InvalidCalendar, match=cause):
        days(content)
