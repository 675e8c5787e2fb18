"""What clients do about calendars: set their days, again and again, while jobs name them."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

from chaos.workload.requests import Requests
from node.interface import CalendarRequest

CALENDARS = ("closed-0", "closed-1")
"""All clients set the same."""
ZONES = ("UTC", "Atlantic/Cape_Verde")
"""In one of them, a day ends half a minute after each of the epochs that are simulated."""
CLOSED = 0.5
"""How likely a day is no day to run."""
DAYS = range(-1, 3)


class Calendars:
    """Of one client. `epoch_ms`: the right unix time when its clock was 0."""

    def __init__(self, requests: Requests, epoch_ms: int) -> None:
        self._requests = requests
        self._dice = requests.rng
        self._epoch_ms = epoch_ms

    async def set_any(self) -> None:
        await self.set(self._dice.choice(CALENDARS))

    async def set(self, name: str) -> None:
        draft = self._draft()
        await self._requests.repeat("calendar", lambda scheduler: scheduler.calendars.put(name, draft), subject=name)

    def _draft(self) -> CalendarRequest:
        tz = self._dice.choice([None, *ZONES])
        now_s = self._epoch_ms / 1000 + self._requests.now()
        now = datetime.fromtimestamp(now_s, UTC).astimezone(ZoneInfo(tz or "UTC"))
        closed = [number for number in DAYS if self._dice.random() < CLOSED]
        days = [(now + timedelta(days=number)).date().isoformat() for number in closed]
        return CalendarRequest(days=[*days, "2030-05-01/2030-05-03"], tz=tz)
