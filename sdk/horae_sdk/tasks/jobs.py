"""The jobs that represent an application in the cluster.

A schedule is the job APPLICATION.TASK, and a one-off is APPLICATION.TASK.KEY. Dots in TASK become colons, so
applications, tasks and keys cannot collide. The job's `args` are the function's arguments by name.
"""

import logging
import os
import re
import ssl
import uuid
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, ClassVar, cast

import httpx

from horae_sdk._proxies import is_loopback
from horae_sdk._requests import DEFAULT_ADDRESS, parse_addresses
from horae_sdk._sync.client import Client
from horae_sdk.errors import BadArgument, Conflict, Invalid
from horae_sdk.models import JobRequest

TIMEOUT_S = 3600.0
PRODUCTION = "production"

log = logging.getLogger("horae_sdk.tasks")


@contextmanager
def naming(name: str) -> Iterator[None]:
    """Put a job's name in a validation error, because the traceback of a sync does not show the declaration."""
    try:
        yield
    except Invalid as error:
        raise Invalid({**error.problem, "detail": f"{name}: {error.detail}"}) from None


class Jobs:
    """Builds and stores the jobs of one application. The arguments are those of `Tasks`."""

    test_client: ClassVar[Client | None] = None
    """Replaces the client of every application while the pytest fixture is in use."""

    def __init__(
        self,
        name: str,
        *,
        environment: str | None,
        team: str | None,
        addresses: str | None,
        token: str | None,
        tls: ssl.SSLContext | None,
        deadline_s: float,
    ) -> None:
        addresses = (os.environ.get("HORAE_URL") or DEFAULT_ADDRESS) if addresses is None else addresses
        token = os.environ.get("HORAE_TOKEN", "").strip() if token is None else token
        is_development = not token and all(is_loopback(httpx.URL(one)) for one in parse_addresses(addresses))
        self._environment = environment or os.environ.get("HORAE_ENVIRONMENT") or (PRODUCTION if is_development else "")
        if not re.fullmatch(r"[a-z0-9][a-z0-9_-]{0,39}", name):
            raise BadArgument(f"The application name {name!r} must be 1 to 40 characters from a-z 0-9 _ -.")
        if not re.fullmatch(r"[a-z0-9_-]{0,23}", self._environment):
            raise BadArgument(f"The environment {self._environment!r} must be 1 to 23 characters from a-z 0-9 _ -.")
        self._name = name
        self.team = team
        self.deadline_s = deadline_s
        self.scope: dict[str, Any] = {} if team is None else {"team": team}
        self.schedules: dict[str, dict[str, Any]] = {}
        """The `schedule` and the `args` of each task that has a schedule."""
        self.connect: Callable[..., Client] = partial(Client, addresses, token=token, tls=tls)
        self._client = self.connect(deadline_s=deadline_s)

    @property
    def application(self) -> str:
        """The name in the cluster. Only its use requires an environment, so a build or a test can import the tasks."""
        if not self._environment and self.test_client is None:
            raise BadArgument(
                f"Set HORAE_ENVIRONMENT to {PRODUCTION}, or to another name such as staging. "
                f"Each environment of {self._name} has its own schedules, one-offs and workers."
            )
        return self._name if self._environment in (PRODUCTION, "") else f"{self._name}@{self._environment}"

    @property
    def client(self) -> Client:
        return self.test_client or self._client

    def name(self, task: str, key: str | None = None) -> str:
        return f"{self.application}.{task.replace('.', ':')}" + ("" if key is None else f".{key}")

    def target(self, task: str, queue: str | None) -> dict[str, str]:
        return {"type": "task", "application": self.application, "task": task} | ({"queue": queue} if queue else {})

    def spec(self, task: str, key: str | None, arguments: Mapping[str, Any], fields: Mapping[str, Any]) -> JobRequest:
        """Return the job of a one-off, or of a schedule if `key` is None."""
        spec: dict[str, Any] = {
            "timeout_s": TIMEOUT_S,
            **({} if key is None else {"after_completion": "delete"}),
            "args": arguments,
            **fields,
            **self.scope,
            "name": self.name(task, key),
        }
        spec["target"] = self.target(task, spec.pop("queue", None))
        return cast(JobRequest, spec)

    def check_options(self, client: Client, task: str, options: Mapping[str, Any]) -> None:
        """Raise Invalid if the cluster would reject the task's schedule, or else every one-off."""
        when: dict[str, Any] = self.schedules.get(task, {"run_in": 0})
        spec = self.spec(task, None if task in self.schedules else uuid.uuid4().hex, {}, {**options, **when})
        with naming(self.name(task)), suppress(Conflict):  # A team at its job limit can still deploy.
            client.validate_job(spec)
