"""Calendar operations: repeatedly replace the calendars that jobs refer to."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

from chaos.workload.requests import Requests
from node.service.calendars import CalendarRequest

CALENDARS = ("closed-0", "closed-1")
"""Calendar names, shared by all clients."""
ZONES = ("UTC", "Atlantic/Cape_Verde")
"""Time zones. In one of them, midnight falls 30 s after the start of each simulation."""
EXCLUDED = 0.5
"""Probability that a day is excluded."""
DAYS = range(-1, 3)


class Calendars:
    """One client's calendar operations. `epoch_ms` is the Unix time at 0 s on the test clock."""

    def __init__(self, requests: Requests, epoch_ms: int) -> None:
        self._requests = requests
        self._dice = requests.rng
        self._epoch_ms = epoch_ms

    async def set_any(self) -> None:
        await self.set(self._dice.choice(CALENDARS))

    async def set(self, name: str) -> None:
        definition = self._definition()
        await self._requests.repeat(
            "calendar", lambda scheduler: scheduler.calendars.put(name, definition), subject=name
        )

    def _definition(self) -> CalendarRequest:
        tz = self._dice.choice([None, *ZONES])
        now_s = self._epoch_ms / 1000 + self._requests.now()
        now = datetime.fromtimestamp(now_s, UTC).astimezone(ZoneInfo(tz or "UTC"))
        excluded = [number for number in DAYS if self._dice.random() < EXCLUDED]
        days = [(now + timedelta(days=number)).date().isoformat() for number in excluded]
        return CalendarRequest(days=[*days, "2030-05-01/2030-05-03"], tz=tz)
