"""Audit the conflicts that a node reports without a rejected command, such as a failed If-Match.

A route names its action in `audit`. The subject follows from the route's arguments.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

from httpapi.framework import scopes
from node.interface.audit_trail import trail
from node.service.audit import CONFLICTS, Subject
from node.service.scheduler import Scheduler

Action = str | Callable[[scopes.Arguments], str]
"""One of AUDIT_VERBS, or a function that chooses one."""
_OF_A_TEAM = ("group", "secret", "application")
"""The arguments that name something within a team."""


@asynccontextmanager
async def audited(api: Scheduler, action: Action, arguments: scopes.Arguments) -> AsyncIterator[None]:
    """Record a conflict that ends the request, unless the state machine has."""
    with trail() as recorded:
        try:
            yield
        except CONFLICTS as error:
            if not recorded:
                name = action if isinstance(action, str) else action(arguments)
                await api.audit.record_refusals(name, [(_subject_of(arguments), error)])
            raise


def _subject_of(arguments: scopes.Arguments) -> Subject:
    """Return what a request is about, by the names of its handler's arguments and its body's fields."""

    def given(name: str) -> Any:
        return arguments.get(name) or getattr(arguments.get("body"), name, None)

    if job := arguments.get("job_id"):
        return Subject(job=job)
    if run_id := arguments.get("run_id"):
        return Subject(run_id=run_id)
    if name := next(filter(None, map(arguments.get, _OF_A_TEAM)), None):
        return Subject(about=name, team=scopes.one_team(given("team")))
    about = next(filter(None, map(given, ("calendar", "node", "to", "owner", "name", "team"))), "")
    return Subject(about=about, team=given("team"))
