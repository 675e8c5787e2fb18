"""Deliver one notification: to a webhook as JSON, or to a destination of `notify.to` as a message for people."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal, Protocol

import msgspec

from executor.base.secret_refs import is_reference
from executor.base.text import one_line
from executor.http.signing import signature_headers, signing_key
from node.alerts.destinations import Service, service_of
from node.alerts.message import Message, log_text
from node.alerts.sender import AlertSender
from node.base.clock import Clock, rfc3339
from node.base.config import NodeConfig
from node.base.encryption import SecretCipher
from node.leader.log_tails import LogTails
from node.worker.target_secrets import SecretMissing, TargetSecrets
from statemachine.model.job_spec import NotifyEvent
from statemachine.model.records import Notification
from statemachine.reader import StateReader
from statemachine.store.keys import parse_run_id

USER_AGENT = "Horae"
LOG_LINES_MAX, LOG_CHARS_MAX = 30, 3000
"""Size of the log tail, except in e-mail and other messages of a job that subscribes to `output`."""
OUTPUT_TRIES = 3
"""Tries for which an `output` message waits for an unreachable log. It is then sent without it."""
INCIDENT_EVENTS = ("dead", "failed", "recovered")
_HEADLINES: dict[NotifyEvent, tuple[str, Literal["info", "success", "warning", "failure"]]] = {
    "dead": ("failed", "failure"),
    "failed": ("had a failed attempt", "failure"),
    "recovered": ("recovered", "success"),
    "late": ("is late", "warning"),
    "skipped": ("skipped a run", "warning"),
    "output": ("wrote output", "info"),
}


class Sender(Protocol):
    """Transport for webhooks, implemented by executor.http.webhook."""

    async def send(self, url: str, body: bytes, headers: Mapping[str, str]) -> str | None:
        """Send a request. Return None on success or an error message on failure; never raise."""
        ...


def message_id(notification: Notification) -> str:
    """Return an id that is stable across retries and nodes, so that receivers can deduplicate."""
    return f"{notification.run_id}.{notification.event}.{notification.number}"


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


def body_of(notification: Notification, public_url: str | None = None) -> bytes:
    """Return the JSON payload (docs/notifications.md). Every field is always present."""
    data: dict[str, Any] = {
        "job_id": notification.job_id,
        "job_name": notification.job_name,
        "team": notification.team,
        "run_id": notification.run_id,
        "run_url": public_url and f"{public_url}/ui/runs/{notification.run_id}",
        "due_at": _due_at(notification),
        "attempt": notification.attempt,
        "reason": notification.reason,
        "detail": notification.detail,
        "consecutive_failures": notification.failures,
        "late_s": None if notification.late_ms is None else notification.late_ms / 1000,
    }
    message = {"type": f"run.{notification.event}", "timestamp": rfc3339(notification.at_ms), "data": data}
    return msgspec.json.encode(message)


def message_of(notification: Notification, base_url: str, log: str) -> Message:
    """Return the message for people. `base_url` is the address of the dashboard's server."""
    event, late_ms = notification.event, notification.late_ms
    headline, severity = _HEADLINES[event]
    facts = {
        "Job": notification.job_name,
        "Team": notification.team,
        "Reason": ": ".join(filter(None, (notification.reason, notification.detail))),
        "Delay": late_ms and f"{late_ms / 1000:.0f} s",
        "Node": notification.node,
        "Due": _due_at(notification),
        "Attempt": notification.attempt > 1 and notification.attempt,
        "Consecutive failures": notification.failures > 1 and notification.failures,
    }
    return Message(
        title=one_line(f"[Horae] {notification.team}/{notification.job_name} {headline}"),
        severity=severity,
        incident=f"horae-{notification.job_id}" + ("" if event in INCIDENT_EVENTS else f"-{event}"),
        facts={name: one_line(str(value)) for name, value in facts.items() if value},
        link=f"{base_url}/ui/runs/{notification.run_id}",
        log=log,
    )


def _due_at(notification: Notification) -> str:
    key = parse_run_id(notification.run_id)
    assert key is not None, "a notification always refers to a run"
    return rfc3339(key.due_ms)


class Delivery:
    """Sends notifications. Each method returns None on success, or an error message without secrets."""

    def __init__(
        self,
        *,
        config: NodeConfig,
        reader: StateReader,
        clock: Clock,
        sender: Sender,
        alerts: AlertSender,
        tails: LogTails,
    ) -> None:
        self._config = config
        self._secrets = TargetSecrets(reader, SecretCipher(config.keys))
        self._reader = reader
        self._clock = clock
        self._sender = sender
        self._alerts = alerts
        self._tails = tails

    @property
    def base_url(self) -> str:
        return self._config.public_url or self._config.own_url

    async def send(self, notification: Notification) -> str | None:
        """Send a notification from the outbox."""
        team = notification.team
        if notification.to is None:
            body = body_of(notification, self._config.public_url)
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
        return await self._alerts.send(destination, message_of(notification, self.base_url, text))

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
        return None if error is None else await resolved.mask(error)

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
        if notification.node is None or notification.log_bytes == 0:
            return ""
        tail = await self._tails.read(notification.run_id, notification.attempt, notification.log_bytes)
        if not tail.output:
            return None if notification.log_bytes else ""
        text = log_text(tail.output)
        shown = text if is_whole else "\n".join(text.split("\n")[-LOG_LINES_MAX:])[-LOG_CHARS_MAX:]
        return shown if shown == text and len(tail.output) >= tail.retained_bytes else f"…\n{shown}"
