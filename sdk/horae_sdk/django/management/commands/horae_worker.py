"""`manage.py horae_worker`."""

from argparse import ArgumentParser
from threading import Event, Thread
from typing import Any

from django.core.management import BaseCommand, CommandError

from horae_sdk.django.outbox import OutboxSender
from horae_sdk.django.project import tasks
from horae_sdk.errors import ClientError
from horae_sdk.worker.command import add_arguments, run


class Command(BaseCommand):
    help = "Register the project's schedules with Horae, send its outbox, and run its tasks until SIGTERM."
    requires_system_checks = ()  # They could import tasks that the child processes do not find.

    def add_arguments(self, parser: ArgumentParser) -> None:
        add_arguments(parser)

    def handle(self, *args: str, **options: Any) -> None:
        stop = Event()
        if isinstance(tasks.sender, OutboxSender):
            Thread(target=tasks.sender.sweep_until, args=(stop,), name="horae-outbox", daemon=True).start()
        try:
            run("horae_sdk.django.project:load", options)
        except ClientError as error:
            raise CommandError(str(error)) from None
        finally:
            stop.set()
