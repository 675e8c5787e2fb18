"""The Django app. `tasks` is the project's `Tasks` object, and the setting HORAE has its arguments."""

from horae_sdk.django.project import tasks

__all__ = ["tasks"]
