"""Deliver one notification: to a webhook as JSON, or to a destination of `notify.to` as a message for people."""

import hashlib
import re
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Literal, Protocol
from urllib.parse import urlencode

import msgspec

from executor.base.secret_refs import is_reference
from executor.base.text import one_line
from executor.http.signing import signature_headers, signing_key
from node.alerts.destinations import Service, service_of
from node.alerts.message import Message, log_text
from node.alerts.sender import AlertSender
from node.base.clock import rfc3339
from node.base.context import NodeContext, NodePart
from node.base.encryption import SecretCipher
from node.interface.placeholders import masked_error
from node.interface.responses import MissedTicksResponse
from node.leader.excerpts import includes_output, without_excerpts
from node.leader.log_tails import LogTails
from node.policy.make_up import report_missed
from node.policy.sealing import describe_lost
from node.runner.target_secrets import SecretMissing, TargetSecrets
from statemachine.model.job_spec import NotifyEvent
from statemachine.model.records import Job, Notification
from statemachine.store.keys import parse_run_id

USER_AGENT = "Horae"
LOG_LINES_MAX, LOG_CHARS_MAX = 30, 3000
"""Size of the log tail, except in e-mail and other messages of a job that subscribes to `output`."""
OUTPUT_TRIES = 3
"""Tries for which an `output` message waits for an unreachable log. It is then sent without it."""
DIGEST_LINES_MAX, DIGEST_LINE_CHARS_MAX = 20, 140
"""Size of the list of jobs in a digest for people."""
INCIDENT_EVENTS = ("dead", "failed", "unhealthy", "recovered")
_SEVERITIES = ("failure", "warning", "success", "info")
_URL_MARKUP = str.maketrans({"@": "%40", "[": "%5B", "]": "%5D"})
"""The characters that a message would escape in a way that breaks a link."""
_NAME_WITH_AT = re.compile(r"'[^']*@[^']*'|\S*@\S*")
_HEADLINES: dict[NotifyEvent, tuple[str, Literal["info", "success", "warning", "failure"]]] = {
    "dead": ("failed", "failure"),
    "failed": ("had a failed attempt", "failure"),
    "recovered": ("recovered", "success"),
    "late": ("is late", "warning"),
    "skipped": ("skipped a run", "warning"),
    "output": ("wrote output", "info"),
    "unhealthy": ("stopped working", "failure"),
    "overdue": ("is overdue", "warning"),
}
MissedOf = Callable[[Notification], MissedTicksResponse | None]


class Sender(Protocol):
    """Transport for webhooks, implemented by executor.http.webhook."""

    async def send(self, url: str, body: bytes, headers: Mapping[str, str]) -> str | None:
        """Send a request. Return None on success or an error message on failure; never raise."""
        ...


def message_id(notification: Notification) -> str:
    """Return an id that is stable across retries and nodes, so that receivers can deduplicate."""
    return f"{notification.run_id}.{notification.event}.{notification.number}"


def digest_id(notifications: Sequence[Notification]) -> str:
    """Return an id that is the same whenever the same notifications are sent together."""
    return "digest." + hashlib.sha256(" ".join(map(message_id, notifications)).encode()).hexdigest()[:32]


def headers_of(number: str, signing_secret: str | None, body: bytes, now_ms: int) -> Mapping[str, str]:
    """Return the request headers, signed if there is a signing secret. Raise ValueError if the secret is invalid."""
    timestamp_s = now_ms // 1000
    headers = {
        "Content-Type": "application/json",
        "User-Agent": USER_AGENT,
        "webhook-id": number,
        "webhook-timestamp": str(timestamp_s),
    }
    if signing_secret is None:
        return headers
    try:
        key = signing_key(signing_secret)
    except ValueError as error:
        raise ValueError(f"the signing_secret {error}") from None
    return headers | signature_headers(key, message_id=number, timestamp_s=timestamp_s, body=body)


def body_of(
    notification: Notification,
    job: Job | None,
    public_url: str | None = None,
    missed: MissedTicksResponse | None = None,
) -> bytes:
    """Return the JSON payload (docs/how-to/notifications.md). Every field is always present."""
    return msgspec.json.encode(_payload(notification, job, public_url, missed))


def digest_body_of(
    notifications: Sequence[Notification],
    job_of: Callable[[str], Job | None],
    public_url: str | None = None,
    missed_of: MissedOf = lambda _: None,
) -> bytes:
    """Return the JSON payload of a digest, which has the id and the whole payload of each notification."""
    events = [
        {"id": message_id(item), **_payload(item, job_of(item.job_id), public_url, missed_of(item))}
        for item in notifications
    ]
    timestamp = rfc3339(max(item.at_ms for item in notifications))
    data = {"team": notifications[0].team, "events": events}
    return msgspec.json.encode({"type": "digest", "timestamp": timestamp, "data": data})


def _payload(
    notification: Notification, job: Job | None, public_url: str | None, missed: MissedTicksResponse | None
) -> dict[str, Any]:
    has_run = _has_run(notification)
    data: dict[str, Any] = {
        "job_id": notification.job_id,
        "job_name": notification.job_name,
        "team": notification.team,
        "description": None if job is None else job.description,
        "runbook_url": None if job is None else job.runbook_url,
        "run_id": notification.run_id if has_run else None,
        "run_url": f"{public_url}/ui/runs/{notification.run_id}" if public_url and has_run else None,
        "due_at": _due_at(notification),
        "attempt": notification.attempt,
        "reason": notification.reason,
        "detail": notification.detail,
        "consecutive_failures": notification.failures,
        "late_s": None if notification.late_ms is None else notification.late_ms / 1000,
        "missed": missed,
    }
    subject = "job" if notification.event == "unhealthy" else "run"
    return {"type": f"{subject}.{notification.event}", "timestamp": rfc3339(notification.at_ms), "data": data}


def _has_run(notification: Notification) -> bool:
    """Return False for a job that stopped without a run, for example by a quarantine."""
    return notification.event != "unhealthy" or notification.attempt > 0


def _reason_of(notification: Notification) -> str:
    return ": ".join(filter(None, (notification.reason, notification.detail)))


def message_of(
    notification: Notification, job: Job | None, base_url: str, log: str, missed: MissedTicksResponse | None = None
) -> Message:
    """Return the message for people. `base_url` is the address of the dashboard's server."""
    event, late_ms = notification.event, notification.late_ms
    headline, severity = _HEADLINES[event]
    facts = {
        "Job": notification.job_name,
        "Team": notification.team,
        "Reason": _reason_of(notification),
        "Delay": late_ms and f"{late_ms / 1000:.0f} s",
        "Node": notification.node,
        "Due": _due_at(notification),
        "Attempt": notification.attempt > 1 and notification.attempt,
        "Consecutive failures": notification.failures > 1 and notification.failures,
    }
    lines = {name: one_line(str(value)) for name, value in facts.items() if value}
    if missed is not None:
        last = "" if missed.count == 1 else f" to {missed.last_at}"
        lines["Missed ticks"] = f"{missed.count:,} ({missed.first_at}{last})"
        if missed.commands:
            lines["To run them"] = "; ".join(_commands_of(notification, missed))
    if job is not None and job.runbook_url:
        lines["Runbook"] = job.runbook_url.translate(_URL_MARKUP)
    if job is not None and job.description:
        lines["Description"] = one_line(job.description)
    return Message(
        title=one_line(f"[Horae] {notification.team}/{notification.job_name} {headline}"),
        severity=severity,
        incident=f"horae-{notification.job_id}" + ("" if event in INCIDENT_EVENTS else f"-{event}"),
        facts=lines,
        link=f"{base_url}/ui/"
        + (f"runs/{notification.run_id}" if _has_run(notification) else f"jobs/{notification.job_id}"),
        log=log,
    )


def _commands_of(notification: Notification, missed: MissedTicksResponse | None) -> list[str]:
    """Return the commands for a message. It escapes "@", so the job's ID replaces a name that has one."""
    commands = [] if missed is None else missed.commands
    return [_NAME_WITH_AT.sub(notification.job_id, command) for command in commands]


def digest_message_of(
    notifications: Sequence[Notification], base_url: str, missed_of: MissedOf = lambda _: None
) -> Message:
    """Return a digest for people. It counts and lists each job by its latest event, with failures first."""
    team = notifications[0].team
    latest = {item.job_id: item for item in notifications}.values()
    ordered = sorted(latest, key=lambda item: _SEVERITIES.index(_HEADLINES[item.event][1]))
    counts = Counter(_HEADLINES[item.event][0] for item in ordered)
    summary = ", ".join(
        f"{count} job {headline}" if count == 1 else f"{count} jobs {headline.replace('is ', 'are ')}"
        for headline, count in counts.items()
    )
    lines = []
    for item in ordered[:DIGEST_LINES_MAX]:
        line = one_line(f"{item.job_name} {_HEADLINES[item.event][0]}: {_reason_of(item)}")
        lines.append(line[:DIGEST_LINE_CHARS_MAX].rstrip(": "))
        own = (one for one in notifications if one.job_id == item.job_id)
        lines += (f"  {command}" for one in own for command in _commands_of(one, missed_of(one)))
    more = [f"and {len(ordered) - DIGEST_LINES_MAX} more"] if len(ordered) > DIGEST_LINES_MAX else []
    return Message(
        title=one_line(f"[Horae] {team}: {summary}"),
        severity=_HEADLINES[ordered[0].event][1],
        incident=f"horae-{digest_id(notifications)}",
        facts={"Team": team, "Events": str(len(notifications))},
        link=f"{base_url}/ui/?{urlencode({'team': team})}",
        log="\n".join([*lines, *more]),
    )


def _describe_lost(notification: Notification) -> str:
    return describe_lost(f"notify.{notification.sealed[0].keys[0]}")


def _due_at(notification: Notification) -> str:
    key = parse_run_id(notification.run_id)
    assert key is not None, "a notification always refers to a run"
    return rfc3339(key.due_ms)


class Delivery(NodePart):
    """Sends notifications. Each method returns None on success, or an error message without secrets."""

    def __init__(self, context: NodeContext, *, sender: Sender, alerts: AlertSender, tails: LogTails) -> None:
        super().__init__(context)
        self._secrets = TargetSecrets(self._reader, SecretCipher(self._config.keys))
        self._sender = sender
        self._alerts = alerts
        self._tails = tails

    @property
    def base_url(self) -> str:
        return self._config.public_url or self._config.own_url

    def _job(self, job_id: str) -> Job | None:
        """Return a job as it is now, even if it is deleted. The outbox does not repeat its description."""
        with self._reader.read_view() as view:
            return view.job(job_id)

    def _missed(self, notification: Notification) -> MissedTicksResponse | None:
        """Return the ticks that a notification reports. The commands leave out what has been backfilled since."""
        if notification.missed is None:
            return None
        with self._reader.read_view() as view:
            job = view.job(notification.job_id)
            return None if job is None else report_missed(view, job, notification.missed)

    async def send(self, notification: Notification) -> str | None:
        """Send a notification from the outbox."""
        notification = self._secrets.opened(without_excerpts(notification))
        if notification.sealed:
            return _describe_lost(notification)
        team, job = notification.team, self._job(notification.job_id)
        if notification.to is None:
            body = body_of(notification, job, self._config.public_url, self._missed(notification))
            return await self.post(team, notification.url, notification.signing_secret, message_id(notification), body)
        try:
            destination, service = self._resolve(team, notification.to)
        except (SecretMissing, ValueError) as invalid:
            return str(invalid)
        if service.style == "incident" and self._is_outdated(notification):
            return None
        log = await self._log_of(notification, is_whole=notification.is_whole_log and service.style == "text")
        if log is None and notification.event == "output" and notification.tries < OUTPUT_TRIES:
            return "the run's log is not available"
        text = "(The log is not available.)" if log is None else log
        message = message_of(notification, job, self.base_url, text, self._missed(notification))
        return await self._alerts.send(destination, message)

    async def send_digest(self, notifications: Sequence[Notification]) -> str | None:
        """Send notifications from the outbox that have the same team and destination in one message."""
        notifications = [without_excerpts(item) for item in notifications]
        first = self._secrets.opened(notifications[0])
        if first.sealed:
            return _describe_lost(first)
        if first.to is None:
            body = digest_body_of(notifications, self._job, self._config.public_url, self._missed)
            return await self.post(first.team, first.url, first.signing_secret, digest_id(notifications), body)
        try:
            destination, service = self._resolve(first.team, first.to)
        except (SecretMissing, ValueError) as invalid:
            return str(invalid)
        if service.style == "incident":
            # A job may have an incident of its own, which only its own message resolves. That pages nobody.
            latest = {item.job_id: item for item in notifications if not self._is_outdated(item)}.values()
            for recovery in (item for item in latest if item.event == "recovered"):
                if error := await self._alerts.send(destination, message_of(recovery, None, self.base_url, "")):
                    return error
            if not (notifications := [item for item in latest if item.event != "recovered"]):
                return None
        return await self._alerts.send(destination, digest_message_of(notifications, self.base_url, self._missed))

    async def alert(self, team: str, destination: str, message: Message) -> str | None:
        """Send a message to a destination of the team."""
        try:
            resolved, _ = self._resolve(team, destination)
        except (SecretMissing, ValueError) as invalid:
            return str(invalid)
        return await self._alerts.send(resolved, message)

    async def post(self, team: str, url: str, signing_secret: str | None, number: str, body: bytes) -> str | None:
        """Send a webhook with the message id `number`."""
        try:
            resolved = self._secrets.resolve(team, {"url": url, "signing_secret": signing_secret})
            headers = headers_of(number, resolved.target["signing_secret"], body, self._clock.wall_ms())
        except (SecretMissing, ValueError) as invalid:
            return str(invalid)
        error = await self._sender.send(resolved.target["url"], body, headers)
        return None if error is None else masked_error(await resolved.mask(error), url)

    def _resolve(self, team: str, destination: str) -> tuple[str, Service]:
        """Return the address or URL, and its service. Raise SecretMissing or ValueError."""
        subject = "the destination"
        if is_reference(destination):
            subject = f"the value of {destination}"
            destination = self._secrets.resolve(team, {"body": destination}).target["body"].strip()
        try:
            return destination, service_of(destination)
        except ValueError as error:
            raise ValueError(f"{subject} {error}") from None

    def _is_outdated(self, notification: Notification) -> bool:
        """Return whether a retry would reopen an incident that is over, or resolve one that has started since."""
        if not notification.tries or notification.event not in INCIDENT_EVENTS:
            return False
        with self._reader.read_view() as view:
            stats = view.job_stats(notification.job_id)
        if notification.event == "recovered":
            return stats.told_failing
        return not stats.told_failing and stats.told_ms.get("recovered", -1) >= notification.at_ms

    async def _log_of(self, notification: Notification, *, is_whole: bool) -> str | None:
        """Return the end of the attempt's log, or None if it has one that cannot be read."""
        if not includes_output(notification) or notification.node is None or notification.log_bytes == 0:
            return ""
        tail = await self._tails.read(notification.run_id, notification.attempt, notification.log_bytes)
        if not tail.output:
            return None if notification.log_bytes else ""
        text = log_text(tail.output)
        shown = text if is_whole else "\n".join(text.split("\n")[-LOG_LINES_MAX:])[-LOG_CHARS_MAX:]
        return shown if shown == text and len(tail.output) >= tail.retained_bytes else f"…\n{shown}"
