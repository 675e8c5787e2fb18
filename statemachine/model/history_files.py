"""The records of the history archive's manifest."""

from datetime import date, timedelta
from typing import Annotated

from msgspec import Meta

from statemachine.model.limits import DAY_S, INT_MAX, TIME_MS_MAX, WORD_LENGTH_MAX
from statemachine.model.records import Record

DAY_MS = DAY_S * 1000
_Time = Annotated[int, Meta(ge=0, le=TIME_MS_MAX)]
_Count = Annotated[int, Meta(ge=0, le=INT_MAX)]


class HistoryFile(Record, frozen=True, kw_only=True):
    """An immutable file of finished runs that were all due on one UTC day."""

    sequence: _Count
    """The manifest's sequence number when the file was added."""
    keep_hours: _Count | None
    """The retention class of its runs. None follows the cluster's `--keep-days`."""
    from_ms: _Time
    until_ms: _Time
    """The first and last due time, inclusive."""
    ended_ms: _Time
    """The time at which its last run ended. Retention counts from here."""
    runs: _Count
    size_bytes: _Count
    sha256: Annotated[bytes, Meta(min_length=32, max_length=32)]
    store: Annotated[str, Meta(max_length=WORD_LENGTH_MAX, pattern=r"\A[0-9A-Za-z_-]+\Z")] | None = None
    """The folder that holds it in the object store, or None if it is on the members' disks."""

    @property
    def day(self) -> int:
        """Days since 1970-01-01."""
        return self.from_ms // DAY_MS

    @property
    def name(self) -> str:
        return f"{self.sequence:012d}-{self.sha256[:8].hex()}.parquet"

    @property
    def path(self) -> str:
        """The path within the archive, with Hive-style partitioning."""
        day = date(1970, 1, 1) + timedelta(days=self.day)
        return f"day={day.isoformat()}/{self.name}"


class HistoryStatus(Record, frozen=True, kw_only=True):
    """The counters of the archive."""

    sequence: int = 0
    """The number of changes to the manifest. A file with a lower number can no longer be added."""
    runs_archived: int = 0
