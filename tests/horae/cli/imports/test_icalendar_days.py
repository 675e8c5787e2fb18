"""The days of iCalendar files. The samples imitate the exports of Google Calendar and Outlook."""

from datetime import date
from io import BytesIO
from pathlib import Path

import pytest

from horae.cli.imports.icalendar_days import ImportedDays, Selection, read_days
from horae.cli.imports.icalendar_events import FILE_BYTES_MAX, InvalidCalendar
from tests.support.saved_text import Save, each_saved_form

SAMPLES = Path(__file__).parents[3] / "data/icalendar"
GOOGLE, OUTLOOK = ((SAMPLES / f"{name}.ics").read_bytes() for name in ("google", "outlook"))


def read(content: bytes, *match: str, first="2020-01-01", last="2029-12-31", exclude=()) -> ImportedDays:
    period = {"first": date.fromisoformat(first), "last": date.fromisoformat(last), "today": date(2026, 6, 1)}
    return read_days(BytesIO(content), Selection(**period, match=match, exclude=exclude))


def days(content: bytes, *match: str, **options) -> list[str]:
    return ["/".join(dict.fromkeys(span.split("/"))) for span in read(content, *match, **options).days]


def reasons(content: bytes, *match: str, **options) -> dict[str, str | None]:
    return dict(read(content, *match, **options).titles.keys())


def holiday(day: str, title: str, *lines: str) -> list[str]:
    return ["BEGIN:VEVENT", "UID:same", f"DTSTART;VALUE=DATE:{day}", f"SUMMARY:{title}", *lines, "END:VEVENT"]


def calendar(*events: list[str]) -> bytes:
    return "\r\n".join(["BEGIN:VCALENDAR", *(line for event in events for line in event), "END:VCALENDAR"]).encode()


def with_event(*lines: str) -> bytes:
    return "\r\n".join(["BEGIN:VCALENDAR", "BEGIN:VEVENT", "UID:a", *lines, "END:VEVENT", "END:VCALENDAR"]).encode()


@pytest.mark.parametrize("content", [GOOGLE, b"\xef\xbb\xbf" + GOOGLE, GOOGLE.replace(b"\r", b""), GOOGLE * 2])
def test_repetitions_follow_their_exceptions(content: bytes) -> None:
    expected = ["2025-12-25", "2026-12-25", "2027-03-26/2027-03-29", "2027-12-27", "2029-12-25"]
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
        (GOOGLE.replace(b"20270326", b"2027-03-99"), "'Easter' is not valid .DTSTART"),
        (with_event("DTSTART;VALUE=DATE:20270101", "RRULE:FREQ=DAILY", "EXRULE:FREQ=WEEKLY"), "EXRULE"),
        (with_event("SUMMARY:No start"), "DTSTART is missing"),
        (with_event("DTSTART;VALUE=DATE:20270101", "DTEND VALUE=DATE 20270105"), "not valid"),
        (with_event("DTSTART;VALUE=DATE:20140101", "DTEND:2014012", "RRULE:FREQ=YEARLY"), "not valid"),
        (with_event("DTSTART;VALUE=DATE:20270101", "RRULE:FREQ=SOMETIMES"), "not valid"),
        (with_event("DTSTART:20200101T000000Z", "RRULE:FREQ=SECONDLY"), "takes more than"),
        (b" " * (FILE_BYTES_MAX + 1), "limit of 2 MiB"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_file_without_usable_days_is_refused(content: bytes, cause: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("horae.cli.imports.icalendar_days.CPU_S_MAX", 0.5)
    with pytest.raises(InvalidCalendar, match=cause):
        days(content)


@each_saved_form
def test_saved_form_does_not_change_the_days(save: Save) -> None:
    assert read(save(GOOGLE.decode().replace("\r", ""))) == read(GOOGLE)


@pytest.mark.parametrize("line_break", [b"\r", b"\r\r\n"])
def test_other_line_breaks_do_not_change_the_days(line_break: bytes) -> None:
    assert read(line_break.join(GOOGLE.splitlines())) == read(GOOGLE)


def test_events_that_share_a_uid_are_all_taken() -> None:
    content = calendar(
        holiday("20270101", "New Year"),
        holiday("20280101", "New Year"),
        holiday("20270501", "May Day", "SEQUENCE:3"),
        holiday("20271225", "Christmas", "RRULE:FREQ=YEARLY;COUNT=2"),
        holiday("20281227", "Christmas", "RECURRENCE-ID;VALUE=DATE:20281225"),
    )
    assert days(content) == ["2027-01-01", "2027-05-01", "2027-12-25", "2028-01-01", "2028-12-27"]


def test_a_later_revision_replaces_an_event() -> None:
    found = read(calendar(holiday("20270702", "Outing", "SEQUENCE:1"), holiday("20270701", "Outing")))
    assert found.days == ["2027-07-02/2027-07-02"]
    assert found.titles["Outing", "replaced by a later revision"] == [date(2027, 7, 1)]


@pytest.mark.parametrize(
    "broken",
    [
        holiday("20140929", "Fair", "DTEND;VALUE=DATE:2014930"),
        holiday("2014929", "Fair", "DTEND;VALUE=DATE:2014930"),
        holiday("2026229", "Fair", "DTEND;VALUE=DATE:20260301"),
        holiday("20450230", "Fair"),
        holiday("20270230", "Excluded"),
    ],
)
def test_a_typo_in_an_event_that_cannot_matter_is_passed_over(broken: list[str]) -> None:
    assert days(calendar(broken, holiday("20271225", "Christmas")), exclude=["excluded"]) == ["2027-12-25"]


def test_a_broken_past_event_in_the_period_is_named() -> None:
    assert reasons(calendar(holiday("20250929", "Fair", "DTEND:2025930"))) == {"Fair": "has an invalid date"}


@pytest.mark.parametrize(
    "lines",
    [
        ["CREATED:00001231T000000Z"],
        ["SEQUENCE:one", "GEO:north", "DTSTAMP:2027"],
        ["DESCRIPTION:A text that was not folded", "End of the text"],
        ["BEGIN:VALARM", "TRIGGER:soon", "END:VALARM"],
    ],
)
def test_a_fault_in_a_line_without_days_is_ignored(lines: list[str]) -> None:
    assert days(calendar(["LAST-MODIFIED:never"], holiday("20271225", "Christmas", *lines))) == ["2027-12-25"]


def test_an_event_from_midnight_to_the_last_minute_is_all_day() -> None:
    assert days(with_event("DTSTART:20270101T000000", "DTEND:20270102T235959")) == ["2027-01-01/2027-01-02"]


@pytest.mark.parametrize(
    "line",
    [
        "DESCRIPTION:Observance",
        r"DESCRIPTION:Observance\nTo hide observances\, go to Google Calendar Settings > Holidays in Peru",
        r"DESCRIPTION:祭日\n祭日を非表示にするには、Google カレンダーの [設定] > [日本の祝日] に移動してください",
        "DESCRIPTION:Gedenktag\\nRufen Sie die Google Kalender-Einstellungen auf\u00a0> Feiertage",
        "CATEGORIES:Seasons,OBSERVANCE",
    ],
)
def test_an_observance_is_taken_only_by_a_match(line: str) -> None:
    content = calendar(holiday("20271031", "Pumpkins", line), holiday("20271225", "Holiday in observance of Christmas"))
    assert reasons(content) == {"Pumpkins": "an observance", "Holiday in observance of Christmas": None}
    assert days(content, "holiday") == ["2027-12-25"]
    assert days(content, "pumpkin", "christmas", exclude=["holiday"]) == ["2027-10-31"]
