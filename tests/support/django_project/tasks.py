"""The project's tasks."""

from typing import Any

from asgiref.sync import sync_to_async
from django.db import connections
from django.tasks import task

from horae_sdk.django import tasks


@tasks.task
def connect(leaks: bool = False) -> list[str]:
    """Connect to every database, and return those that were connected already."""
    connected = [one.alias for one in connections.all() if one.connection is not None]
    for one in connections.all():
        one.set_autocommit(not leaks)
    return connected


@tasks.task
async def aconnect(leaks: bool = False) -> list[str]:
    return await sync_to_async(connect.function)(leaks)


@task
async def echo(*args: Any, **kwargs: Any) -> Any:
    return [args, kwargs]


@task
def evaluate(expression: str) -> Any:
    return eval(expression)  # noqa: S307


@task(takes_context=True, backend="retrying")
def fail_once(context: Any) -> str:
    if context.attempt == 1:
        raise KeyError("first")
    return context.task_result.id
