"""The tasks and schedules that one version of an application declares."""

import hashlib
from collections.abc import Mapping
from typing import Any, cast

import msgspec

from horae_sdk._sync.client import Client
from horae_sdk.errors import BadArgument
from horae_sdk.models import ReleaseRequest
from horae_sdk.tasks.jobs import Jobs, log
from horae_sdk.tasks.task import Task


class Release:
    """A release, named by a digest of its declarations. The constructor raises BadArgument."""

    def __init__(self, jobs: Jobs, tasks: Mapping[str, Task[..., Any]]) -> None:
        if not tasks:
            raise BadArgument("The application has no tasks. Import the modules that declare them.")
        self.jobs = jobs
        self._tasks = [tasks[name] for name in sorted(tasks)]
        self._declarations = {
            "tasks": [{"name": task.name, **task.limit} for task in self._tasks],
            "schedules": [
                jobs.spec(name, None, {}, tasks[name].options | schedule)
                for name, schedule in sorted(jobs.schedules.items())
            ],
        }
        parameters = [sorted(task.parameters.names) for task in self._tasks]
        content = msgspec.json.encode([self._declarations, parameters], order="sorted", enc_hook=str)
        self.name = hashlib.sha256(content).hexdigest()[:12]
        self.is_registered = False
        self.is_current = False
        self._warnings: set[str] = set()

    def register(self, client: Client, *, force: bool = False) -> None:
        """Store the declarations, except those that a newer live release has too. Raises ClientError."""
        if not self.is_registered:
            for task in self._tasks:
                if task.options or task.name in self.jobs.schedules:
                    self.jobs.check_options(client, task.name, task.options)
        body = self.jobs.scope | self._declarations | {"release": self.name, "force": force}
        response = client.register_release(self.jobs.application, cast(ReleaseRequest, body))
        for name in response["saved"]:
            log.info("Saved the schedule %s", name)
        for name in response["deleted"]:
            log.warning("Deleted the schedule %s, which no worker declares any more", name)
        for warning in response["warnings"]:
            if warning not in self._warnings:
                log.warning("%s", warning)
        self._warnings.update(response["warnings"])
        if not response["is_current"] and not self.is_registered:
            log.info(
                "The newer release %s is running. It defines the tasks that both have", response["current_release"]
            )
        self.is_registered, self.is_current = True, response["is_current"]
