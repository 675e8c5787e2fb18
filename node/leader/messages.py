"""A notification as the message that its receiver gets: JSON in the form of Standard Webhooks."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from executor.http.signing import signature_headers, signing_key
from node.worker.assignment import rfc3339
from statemachine.model.history_records import Notification
from statemachine.store.keys import parse_run_id

USER_AGENT = "Horae"


def message_id(notification: Notification) -> str:
    """The same at every try, on whichever node: by it a receiver tells a repeat."""
    return f"{notification.run_id}.{notification.event}.{notification.number}"


def headers_of(notification: Notification, body: bytes, now_ms: int) -> Mapping[str, str]:
    """What goes with the body: with a secret, its signature too. Raises ValueError for one that is no key."""
    number, timestamp_s = message_id(notification), now_ms // 1000
    headers = {
        "Content-Type": "application/json",
        "User-Agent": USER_AGENT,
        "webhook-id": number,
        "webhook-timestamp": str(timestamp_s),
    }
    if notification.signing_secret is None:
        return headers
    try:
        key = signing_key(notification.signing_secret)
    except ValueError as error:
        raise ValueError(f"the signing_secret {error}") from None
    return headers | signature_headers(key, message_id=number, timestamp_s=timestamp_s, body=body)


def body_of(notification: Notification) -> bytes:
    """What is told. docs/notifications.md explains the fields; all of them are always there."""
    key = parse_run_id(notification.run_id)
    assert key is not None, "only runs are told of"
    data: dict[str, Any] = {
        "job_id": notification.job_id,
        "job_name": notification.job_name,
        "team": notification.team,
        "run_id": notification.run_id,
        "due_at": rfc3339(key.due_ms),
        "attempt": notification.attempt,
        "reason": notification.reason,
        "detail": notification.detail,
        "consecutive_failures": notification.failures,
        "late_s": None if notification.late_ms is None else notification.late_ms / 1000,
    }
    message = {"type": f"run.{notification.event}", "timestamp": rfc3339(notification.at_ms), "data": data}
    return msgspec.json.encode(message)
