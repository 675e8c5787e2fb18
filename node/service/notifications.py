"""The notification service, and the checks of `notify.to` that depend on the node or on the stored settings."""

import asyncio
from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from executor.base.pacing import CURRENT_TEAM
from executor.base.text import one_line
from node.alerts.destinations import is_masked, masked
from node.alerts.message import Message
from node.base.clock import rfc3339
from node.base.names import identifier_error
from node.interface.errors import Conflict, FieldError, Invalid
from node.interface.placeholders import masked_webhook, path_of
from node.interface.responses import DeliveryResultResponse
from node.interface.shared_limit import SharedLimit
from node.leader.delivery import Delivery
from node.policy.sealing import describe_lost
from node.policy.validation import field_errors, notify_errors
from node.service.core.base import BaseService, Dependencies
from node.service.core.reads import live_job
from statemachine.model.fields import limit_errors
from statemachine.model.job_spec import Notify
from statemachine.model.limits import TEAM_LENGTH_MAX
from statemachine.model.records import Job, NotificationFailure, Team
from statemachine.queries.read_view import ReadView

TEST_DELIVERIES_MAX = 16
"""Concurrent deliveries of test messages."""


class Notifications(BaseService):
    """Test notifications. This node sends them once, without the outbox."""

    def __init__(self, deps: Dependencies, delivery: Delivery) -> None:
        super().__init__(deps)
        self._delivery = delivery
        self._tests = SharedLimit("test notifications", TEST_DELIVERIES_MAX)

    async def test_job(self, job_id: str) -> Sequence[DeliveryResultResponse]:
        """Send a test message to each of the job's destinations. Raises NotFound, or Conflict if it has none."""
        with await self._reads.open() as (view, _):
            job = live_job(view, job_id)
            owner = job if job.notify else view.team(job.team)
        return await self._test(job.team, job, self._opened_notify(owner))

    async def test_team(self, team: str, to: Sequence[str] = ()) -> Sequence[DeliveryResultResponse]:
        """Send a test message to `to`, or else to the team's default destinations. Raises Invalid or Conflict."""
        notify = Notify(to=tuple(to)) if to else None
        errors = [(path.removeprefix("notify."), text) for path, text in notify_errors(notify, allow_link_local=False)]
        if (name_error := identifier_error(team, TEAM_LENGTH_MAX)) is not None:
            errors.append(("team", name_error))
        errors += [
            (f"to[{number}]", "is masked; test the job or the team instead")
            for number, destination in enumerate(to)
            if is_masked(destination)
        ]
        if found := field_errors(errors, limit_errors(notify) if notify else ()):
            raise Invalid(errors=found)
        with await self._reads.open() as (view, _):
            record = view.team(team)
        return await self._test(team, None, notify or self._opened_notify(record))

    def _opened_notify(self, owner: Job | Team | None) -> Notify | None:
        """Return the settings of a job or team with their credentials. Raises Conflict if one is lost."""
        if owner is None:
            return None
        opened = self._sealer.opened(owner)
        if lost := [one for one in opened.sealed if one.keys[0] == "notify"]:
            raise Conflict(f"Nothing was sent: {describe_lost(path_of(lost[0].keys))}.")
        return opened.notify

    async def _test(self, team: str, job: Job | None, notify: Notify | None) -> Sequence[DeliveryResultResponse]:
        if notify is None or not notify.destinations:
            owner = f"Team {team}" if job is None else f"Job {job.name}"
            raise Conflict(f"{owner} has no notification destinations. Set notify.to or notify.url.")
        number, base_url = f"test.{self._deps.new_id()}", self._delivery.base_url
        message = Message(
            title=one_line(f"[Horae] Test notification for {team}" + ("" if job is None else f"/{job.name}")),
            severity="info",
            incident=f"horae-{number}",
            facts=({} if job is None else {"Job": one_line(job.name)})
            | {"Team": team, "Node": self._deps.identity.node},
            link=f"{base_url}/ui/" + ("" if job is None else f"jobs/{job.job_id}"),
        )
        data = {"job_id": job and job.job_id, "job_name": job and job.name, "team": team}
        body = msgspec.json.encode({"type": "test", "timestamp": rfc3339(self._clock.wall_ms()), "data": data})

        async def send(destination: str) -> DeliveryResultResponse:
            CURRENT_TEAM.set(team)
            if destination in notify.to:
                error = await self._delivery.alert(team, destination, message)
            else:
                error = await self._delivery.post(team, destination, notify.signing_secret, number, body)
            return DeliveryResultResponse(destination=_shown(notify, destination), error=error)

        with self._tests.hold(len(notify.destinations)):
            about, name = (team, None) if job is None else (job.job_id, job.name)
            async with self._proposer.audited("test_notification", about, name=name, team=team) as outcome:
                results = await asyncio.gather(*map(send, notify.destinations))
                if any(result.error for result in results):
                    outcome.code = "delivery_failed"
                return results


def check_destinations(deps: Dependencies, notify: Notify | None, stored: Notify | None) -> None:
    """Raise Invalid if this node cannot send to a new entry of `notify.to`."""
    known = () if stored is None else stored.to
    errors = [
        FieldError(path=f"notify.to[{number}]", message=reason)
        for number, destination in enumerate(() if notify is None else notify.to)
        if destination not in known and (reason := deps.alerts.unavailable(destination)) is not None
    ]
    if errors:
        raise Invalid(errors=errors)


def failures_of(view: ReadView, job: Job) -> Sequence[NotificationFailure]:
    """Return the failed deliveries to the job's current destinations, with the URLs masked."""
    failures = view.notification_failures(job.job_id)
    notify = _notify_of(view, job) if failures else None
    if notify is None:
        return ()
    return [
        replace(failure, destination=_shown(notify, failure.destination))
        for failure in failures
        if failure.destination in notify.destinations
    ]


def _notify_of(view: ReadView, job: Job) -> Notify | None:
    team = view.team(job.team)
    return job.notify or (team.notify if team else None)


def _shown(notify: Notify, destination: str) -> str:
    return masked(destination) if destination in notify.to else masked_webhook(destination)
