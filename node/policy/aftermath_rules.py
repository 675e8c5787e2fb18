"""What a job or a team may ask for after its runs: whom to tell, and how much history to keep. Told field by field."""

from __future__ import annotations

from collections.abc import Iterator

from executor import check_target
from node.interface import FieldError, Notify
from node.interface.job_limits import AFTERMATH_RANGES, KEEP_DAYS_MAX, NOTIFY_RANGES


def notify_faults(notify: Notify | None, *, allow_link_local: bool) -> Iterator[FieldError]:
    """An error for each field that cannot be accepted."""
    if notify is None:
        return
    if notify.url:
        receiver = {"type": "http", "url": notify.url, "signing_secret": notify.signing_secret}
        for path, message in check_target(receiver, allow_link_local=allow_link_local):
            yield FieldError(path=path.replace("target", "notify", 1), message=message)
    elif notify.on:
        yield FieldError(path="notify.url", message="is required, for example https://alerts.example/horae")
    for name, (least, most) in NOTIFY_RANGES.items():
        if not least <= getattr(notify, name) <= most:  # NaN is within no range
            yield FieldError(path=f"notify.{name}", message=f"must be from {least:g} to {most:g}")
    if len(set(notify.on)) != len(notify.on):
        yield FieldError(path="notify.on", message="names an event twice")


def keep_faults(runs: int | None, days: float | None) -> Iterator[FieldError]:
    """An error for each field that cannot be accepted."""
    yield from _outside("keep_runs", runs)
    if days is not None and not 0 < days <= KEEP_DAYS_MAX:
        yield FieldError(path="keep_days", message=f"must be above 0 and at most {KEEP_DAYS_MAX}, or null")


def pause_faults(failures: int | None) -> Iterator[FieldError]:
    """An error if so many failures cannot be waited for."""
    yield from _outside("pause_on_failure", failures)


def _outside(path: str, value: int | None) -> Iterator[FieldError]:
    least, most = AFTERMATH_RANGES[path]
    if value is not None and not least <= value <= most:
        yield FieldError(path=path, message=f"must be from {least} to {most}, or null")
