"""The app's configuration and its system check."""

from typing import Any

from django.apps import AppConfig
from django.core import checks
from django.db import Error as DatabaseError

from horae_sdk.django.outbox import OutboxSender, missing_table
from horae_sdk.django.project import tasks


def check_outbox(**_: Any) -> list[Any]:
    """Warn if the outbox has no table. An error would keep `migrate` from running."""
    try:
        alias = missing_table() if isinstance(tasks.sender, OutboxSender) else None
    except DatabaseError:  # Commands such as `collectstatic` run without a database.
        return []
    message = f"The database {alias!r} has no table for Horae's outbox, so scheduling a task fails."
    return [] if alias is None else [checks.Warning(message, hint="Run `manage.py migrate`.", id="horae.W001")]


class HoraeConfig(AppConfig):
    name = "horae_sdk.django"
    label = "horae"

    def ready(self) -> None:
        checks.register(check_outbox)
