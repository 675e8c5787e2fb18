"""GET /v1/times:parse never guesses."""

import pytest
from aiohttp import ClientSession
from aiohttp.test_utils import TestClient

BERLIN = "Europe/Berlin"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "tz", "at"),
    [
        ("2027-01-31 18:00", BERLIN, "2027-01-31T17:00:00.000Z"),
        (" 2027-01-31t18:00:05.25 ", "Asia/Kathmandu", "2027-01-31T12:15:05.250Z"),
        ("2027-01-31\N{NO-BREAK SPACE}18:00z", BERLIN, "2027-01-31T18:00:00.000Z"),
        ("08 Feb 2027, 15:52:04", BERLIN, "2027-02-08T14:52:04.000Z"),
        ("08 Sept 2027, 15:52:04", BERLIN, "2027-09-08T13:52:04.000Z"),
        ("2027-07-01", BERLIN, "2027-06-30T22:00:00.000Z"),
        ("2027-03-28 03:00", BERLIN, "2027-03-28T01:00:00.000Z"),
        ("2027-10-31 02:30+02:00", BERLIN, "2027-10-31T00:30:00.000Z"),
        ("2027-10-31 02:30:00 +01:00", BERLIN, "2027-10-31T01:30:00.000Z"),
        ("2027-10-31 03:00", BERLIN, "2027-10-31T02:00:00.000Z"),
    ],
)
async def test_one_instant(api: TestClient, text: str, tz: str, at: str) -> None:
    response = await api.get("/v1/times:parse", params={"text": text, "tz": tz})
    assert await response.json() == {"at": at}


@pytest.mark.parametrize(
    ("text", "tz", "path", "cause"),
    [
        ("2027-02-31 10:00", BERLIN, "text", "not a valid date"),
        ("2027-03-28 02:30", BERLIN, "text", "does not exist in Europe/Berlin"),
        ("2027-09-05", "America/Santiago", "text", "does not exist"),
        ("2011-12-30 12:00", "Pacific/Apia", "text", "does not exist"),
        ("2027-10-31 02:30", BERLIN, "text", "2027-10-31 02:30:00+02:00 for the first time"),
        ("2027-04-04 01:45", "Australia/Lord_Howe", "text", "occurs twice"),
        ("01/02/2027", BERLIN, "text", "such as"),
        ("2027-01-31 6:00 pm", BERLIN, "text", "such as"),
        ("0001-01-01 00:00+14:00", BERLIN, "text", "years"),
        ("2027-01-31", "Mars/Olympus", "tz", "time zone"),
    ],
)
async def test_anything_else_is_refused(empty_api: ClientSession, text: str, tz: str, path: str, cause: str) -> None:
    response = await empty_api.get("/v1/times:parse", params={"text": text, "tz": tz})
    [error] = (await response.json())["errors"]
    assert (response.status, error["path"]) == (422, path)
    assert cause in error["message"]
