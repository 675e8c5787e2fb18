"""The result of converting one entry of another scheduler."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any


@dataclass(kw_only=True)
class Imported:
    """A converted entry: a job, or the reasons for rejecting it."""

    file: str
    line: int
    text: str
    """The entry as it is shown in messages, such as a crontab line or "CronJob report"."""
    source: str
    """Identifies the collection that the entry belongs to, such as `crontab:web1:/etc/cron.d/shop`."""
    key: str
    """Identifies the entry within its source, whatever its position. It is stored, so it must not hold a secret."""
    body: dict[str, Any] | None = None
    """A manifest for `horae job apply`. Its name is the preferred one, and gets a suffix if it is taken."""
    notes: list[str] = field(default_factory=list)
    """Differences in behaviour that the user should know about."""
    errors: list[str] = field(default_factory=list)
    description: str = ""
    ticks: Sequence[str] = ()

    @property
    def where(self) -> str:
        return f"{self.file}:{self.line}"
