"""Keep a target's own words out of a notification that has not asked for them.

An attempt's detail can quote the target: a reason phrase, a redirect, a gRPC status, a pod's last message, a task's
exception or a completion. The record does not say who wrote what, so only text that is known to be Horae's is kept.
A detail of any other form is left out, and the run's page has all of it.
"""

import re
from http.client import responses

from msgspec.structs import replace

from statemachine.model.health import LOST_TICK_DETAILS, UNREPORTED, WAITING, WRONG_NEXT_TICK
from statemachine.model.records import UNAVAILABLE, Notification, SkipReason
from statemachine.runs.attempts.losses import LossCause

_SCHEDULER_REASONS = frozenset(
    {*LOST_TICK_DETAILS, WAITING, UNREPORTED, WRONG_NEXT_TICK, SkipReason.OVERLAP.value, "quarantined", "paused"}
)
"""The reasons of `unhealthy` whose detail comes from the scheduler, and not from an attempt."""
_HOST = r"[\w.:\[\]-]+"
_SYSTEM_ERROR = r"(?:: [A-Za-z ]{1,60}\Z)?"
_SECONDS = r"[\d.e+]+ s"
_OWN_WORDS = re.compile(
    r"(?P<node>node [\w.-]+(?:: |\Z))?(?P<words>"
    + "|".join(
        (
            r"HTTP \d{3}, but the body does not contain the job's success_text",
            r"HTTP (?P<status>\d{3})\b",
            r"gRPC [A-Z_]+\b",
            rf"cannot (?:connect to|resolve) {_HOST}(?<!:)(?=: |\Z){_SYSTEM_ERROR}",
            rf"the TLS (?:certificate of {_HOST} is not trusted|handshake with {_HOST} failed){_SYSTEM_ERROR}",
            r"[\d.:a-f]+ is (?:link-local|a cloud metadata service|a loopback address|blocked by --deny-egress)",
            rf"(?:no response|no connection|no OAuth2 token|the response was not complete) within {_SECONDS}",
            r"the response (?:is not valid HTTP|ended before it was complete)",
            r"the connection was closed without a response|the server did not acknowledge the request",
            r"exit code \d+",
            rf"(?:killed after|did not start within) {_SECONDS}",
            r"killed(?: by SIG[A-Z0-9]+| because [a-z ]+[a-z](?=\Z| \d)|: it needed more than memory_mb \(\d+\))?",
            rf"the program cannot be started{_SYSTEM_ERROR}",
            r"\w+: container [\w-]+ exited with code \d+(?: \(\w+\))?",
            r"the (?:Job was not created|Job did not finish within the timeout|pod cannot start)",
            r"Kubernetes rejected the Job|DeadlineExceeded|BackoffLimitExceeded",
            r"[A-Za-z_][\w.]*(?:Error|Exception)(?=: |\Z)",  # The class of a task's exception.
            r"team [\w.-]+ has no secret [\w.-]+",
            r"not completed within timeout_s|no heartbeat in time|stopped on request|internal error|invalid target",
            *(cause.value for cause in LossCause),
        )
    )
    + ")?"
)


def includes_output(notification: Notification) -> bool:
    """Return whether the settings allow excerpts. A notification from an earlier release has only `is_whole_log`."""
    return notification.include_output or notification.is_whole_log


def without_excerpts(notification: Notification) -> Notification:
    """Return a notification whose reason and detail do not quote the target, unless its settings allow that."""
    is_from_scheduler = notification.event == "unhealthy" and notification.reason in _SCHEDULER_REASONS
    if includes_output(notification) or is_from_scheduler or notification.event == "overdue":
        return notification
    reason = notification.reason
    if reason is not None and reason.startswith(f"{UNAVAILABLE}: "):  # It repeats the detail of the last refusal.
        reason = ": ".join(filter(None, (UNAVAILABLE, own_words(reason.partition(": ")[2]))))
    return replace(notification, reason=reason, detail=own_words(notification.detail or ""))


def own_words(detail: str) -> str | None:
    """Return the start of an attempt's detail that is known to be Horae's, if any."""
    found = _OWN_WORDS.match(detail)
    assert found is not None, "every part is optional"
    phrase = f" {responses.get(int(found['status']), '')}" if found["status"] else ""
    standard_phrase = phrase if detail.startswith(found[0] + phrase) else ""
    return (found[0] + standard_phrase).rstrip(": ") or None
