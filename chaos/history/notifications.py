"""Behaviour shared by the simulated and live notification receivers."""

from typing import Any

import msgspec

from chaos.history.events import Notification

MESSAGE_ID = "webhook-id"
REFUSED = 0.3
LOST = 0.2
"""Fractions of first tries that a flaky receiver rejects, and that it accepts without responding."""


def may_fail(url: str, tries: int) -> bool:
    """Return whether the receiver may fail this try. Only first tries fail, because later backoffs are long."""
    return url.endswith("flaky") and tries == 1


def parse_notifications(
    at_s: float, node: str, url: str, body: bytes, message_id: str, *, accepted: bool
) -> list[Notification]:
    """Return the notification in a request, or each one in a digest."""
    message: dict[str, Any] = msgspec.json.decode(body)
    events = message["data"]["events"] if message["type"] == "digest" else [message | {"id": message_id}]
    return [_notification(at_s, node, url, event, accepted=accepted) for event in events]


def _notification(at_s: float, node: str, url: str, message: dict[str, Any], *, accepted: bool) -> Notification:
    data, message_id = message["data"], message["id"]
    return Notification(
        at_s=at_s,
        node=node,
        message_id=message_id,
        number=int(message_id.rpartition(".")[2]),
        event=message["type"].partition(".")[2],
        url=url,
        job_id=data["job_id"],
        run_id=data["run_id"] or "",
        attempt=data["attempt"],
        failures=data["consecutive_failures"],
        late_s=data["late_s"],
        reason=data.get("reason"),
        accepted=accepted,
    )
