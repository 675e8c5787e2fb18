"""The tasks of a Django project: their settings, discovery, transactions and database connections."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from importlib import import_module

import django
from asgiref.sync import SyncToAsync
from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, close_old_connections, connections, reset_queries
from django.utils.module_loading import autodiscover_modules

from horae_sdk.django.outbox import OutboxSender
from horae_sdk.django.transactions import CommitSender
from horae_sdk.errors import BadArgument
from horae_sdk.tasks import Tasks
from horae_sdk.tasks.calls import AroundRun


@contextmanager
def _like_a_request(inner: AroundRun) -> Iterator[None]:
    """Close broken and expired connections before and after a run, as Django does for a request."""
    _reset_connections()
    try:
        with inner():
            yield
    finally:
        _reset_connections()


def _reset_connections() -> None:
    def reset() -> None:
        reset_queries()
        close_old_connections()

    reset()
    # Async functions reach the ORM through this thread, which has connections of its own.
    SyncToAsync.single_thread_executor.submit(reset).result()


def _from_settings() -> Tasks:
    arguments = dict(getattr(settings, "HORAE", {}))
    has_database = connections.settings[DEFAULT_DB_ALIAS]["ENGINE"] != "django.db.backends.dummy"
    has_outbox = arguments.pop("outbox", has_database)
    try:
        configured = Tasks(**arguments)
    except (TypeError, BadArgument) as error:
        raise ImproperlyConfigured(
            f'The setting HORAE must have the arguments of Tasks, as in HORAE = {{"name": "shop"}}. {error}'
        ) from None
    configured.around_run = partial(_like_a_request, configured.around_run)
    configured.sender = (OutboxSender if has_outbox else CommitSender)(configured.jobs)
    return configured


tasks = _from_settings()


def discover() -> None:
    """Import the modules that may declare tasks: each app's `tasks`, and the views."""
    autodiscover_modules("tasks")
    if isinstance(urls := getattr(settings, "ROOT_URLCONF", None), str):
        import_module(urls)


def load() -> Tasks:
    """Set up a process of the worker, and return the project's tasks."""
    if not apps.ready:
        django.setup()
    discover()
    connections.close_all()  # An import may have made a query, and the supervisor would keep its connection forever.
    return tasks
