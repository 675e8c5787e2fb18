"""Findings for attempts that failed and runs that are dead."""

import math
import re
from collections.abc import Iterator
from dataclasses import replace

import msgspec

from executor.base.sandbox import SANDBOX_MARKER
from executor.base.secret_refs import secret_names
from executor.base.watchdog import STALLED_DETAIL
from executor.http.redirects import STATUSES as REDIRECT_STATUSES
from node.base.clock import instant
from node.explain.evidence import Evidence, duration, sentence
from node.explain.interruptions import interruptions_between
from node.interface.explanations import Finding, FindingCode
from node.interface.placeholders import path_of
from statemachine.model.job_spec import TIMEOUT_S_MAX
from statemachine.model.limits import DATA_KEY_TEAM
from statemachine.model.records import NOT_RETRYABLE, UNAVAILABLE, Attempt, AttemptOutcome, Job, Run
from statemachine.store.ready_queue import target_name

_VERBS = {
    AttemptOutcome.TIMED_OUT: "timed out",
    AttemptOutcome.FAILED: "failed",
    AttemptOutcome.UNREACHABLE: "could not reach the target",
}
_EGRESS_REMEDY = "Check that node's DNS, routes, firewall, proxy and egress rules."
_UNANSWERED = ("no response within ", "the response was not complete within ")
"""The details of HTTP calls that timed out after the request was sent."""
_STILL_WORKING = (
    " The request was sent and the target may still be working. Only a lock, such as a group with max_concurrent "
    "1, delays the next attempt for that."
)
_ASYNC_REMEDY = (
    "For long work, have the target answer 202 with the header `Horae-Completion: async`, and report its result "
    "later to a URL in the request's `Horae-Callback-Urls` header."
)
_GRANT_COMMAND = re.compile(r"; an admin can grant \w+ with `(horae team set [^`]+)`")
_DETAILS: tuple[tuple[re.Pattern[str], FindingCode, str], ...] = tuple(
    (re.compile(pattern), code, remedy)  # type: ignore[misc]
    for pattern, code, remedy in (
        (r"team \S+ has no secret ", "missing_secret", "Make sure that the secret exists."),
        (r"team \S+ may not use \S+ (targets|namespace)", "target_not_granted", "Make sure that the team may use it."),
        (re.escape(STALLED_DETAIL), "attempt_failed", "Have an admin search that node's log for the stall."),
        (r"cannot resolve ", "dns_error", "Correct the target's host name, or its DNS record."),
        (r"cannot connect to \S+ Connection refused", "connection_refused", "Start the service, or correct its port."),
        (r"cannot connect to ", "connection_error", "Check the route and the firewall between node and target."),
        (r"the connection was closed ", "attempt_failed", "Check the logs of the target and of any proxy before it."),
        (r"the TLS certificate ", "tls_error", "Renew the certificate, or give the job its CA with `--tls-ca-cert`."),
        (
            r"the TLS handshake ",
            "tls_error",
            "Check that the port serves TLS, and the client certificate.",
        ),
    )
)
"""The executors' descriptions of failures. tests/node/explain produces each with the real executor."""


def why_dead(evidence: Evidence, run: Run) -> list[Finding]:
    """Explain a dead run. The last finding has the command that redrives it."""
    code, _, detail = (run.reason or "").partition(": ")
    found = [] if not run.attempts else [attempt_finding(evidence, run, run.attempts[-1])]
    if others := msgspec.structs.replace(run, attempts=run.attempts[:-1]).unreachable_attempts:
        nodes = ", ".join(sorted({attempt.node for attempt in others}))
        found[0] = replace(found[0], message=f"{found[0].message} Before that, {nodes} could not reach the target.")
    if code == "run_timeout":
        # The run timeout also cuts the last attempt short, so a higher attempt timeout would not help.
        found = [replace(one, remedy=None, commands=()) if one.code == "timeout" else one for one in found]
        found.append(_run_timeout(evidence, run))
    elif code == NOT_RETRYABLE:
        remedy = "To retry such failures, change that list." if "no_retry_codes" in detail else None
        message = f"The run was not retried, because {detail}."
        found.append(Finding(code="not_retryable", severity="error", message=message, remedy=remedy))
    elif code == UNAVAILABLE:
        message = sentence(f"its destination still refused it after a day, its deadline or the next tick: {detail}")
        found.append(Finding(code="destination_unavailable", severity="error", message=message))
    elif code == "no_task_worker":
        remedy = "Start a task worker of a release that has the task."
        found.append(Finding(code="no_task_worker", severity="error", message=sentence(detail), remedy=remedy))
    elif code == "quarantined":
        at_ms = run.finished_ms or run.due_ms
        periods = [one for one in interruptions_between(evidence, at_ms, at_ms) if one.code == "quarantined"]
        found += periods[:1] or [Finding(code="quarantined", severity="error", message="The job was in quarantine.")]
    elif code in ("node_unavailable", "no_matching_node"):
        remedy = "Bring the node back, or correct the job's run_on."
        kind: FindingCode = "node_unavailable" if code == "node_unavailable" else "no_matching_node"
        found.append(Finding(code=kind, severity="error", message=sentence(detail), remedy=remedy))
    elif run.fan_out is not None:
        message, remedy = f"The run failed {detail}.", "Fix the cause on those nodes."
        found.append(Finding(code="node_runs_failed", severity="error", message=message, remedy=remedy))
    if not found or evidence.job.deleted_ms is not None:
        return found
    last = found[-1]
    remedy = f"{last.remedy} Then redrive the run." if last.remedy else "Redrive the run."
    commands = [*last.commands, f"horae run redrive {run.run_id}"]
    return [*found[:-1], replace(last, severity="error", remedy=remedy, commands=commands)]


def _run_timeout(evidence: Evidence, run: Run) -> Finding:
    limit_s = evidence.job.run_timeout_s
    return Finding(
        code="run_timeout",
        severity="error",
        message=f"The run and its retries did not fit into run_timeout_s{_limit(evidence, run, 'run_timeout_s')}.",
        remedy=None if limit_s is None else "Raise the limit.",
        commands=[] if limit_s is None else [evidence.command("update", f"--run-timeout {_doubled(limit_s)}")],
    )


def _limit(evidence: Evidence, run: Run, setting: str) -> str:
    """Return a setting of the run's own job version in parentheses, or "" if that version is gone."""
    limit_s = getattr(evidence.view.job_version(run.job_id, run.job_version), setting, None)
    return "" if limit_s is None else f" ({duration(limit_s * 1000)})"


def _doubled(seconds: float) -> str:
    return f"{min(math.ceil(2 * seconds), int(TIMEOUT_S_MAX))}s"


def attempt_finding(evidence: Evidence, run: Run, attempt: Attempt) -> Finding:
    """Explain an attempt that did not succeed."""
    detail = attempt.detail or ("no details" if attempt.status is None else f"status {attempt.status}")
    verb = _VERBS.get(attempt.outcome)
    when = "" if attempt.finished_ms is None else f" at {instant(attempt.finished_ms)}"
    where = f"node {attempt.node}" if run.pull is None else "a task worker"
    what = f"Attempt {attempt.attempt} {verb or f'was {attempt.outcome}'} on {where}{when}"
    code, remedy, commands = _diagnose(evidence, run, attempt)
    if attempt.outcome is AttemptOutcome.LOST:
        detail = detail.partition(": ")[2] or detail
    message = f"{what}: {detail.rstrip('.')}."
    is_unanswered = (code == "timeout" and detail.startswith(_UNANSWERED)) or attempt.status == 504
    if is_unanswered and _job_of(evidence, run).target_type == "http":
        message, remedy = message + _STILL_WORKING, f"{remedy} {_ASYNC_REMEDY}"
    return Finding(
        code=code,
        severity="error",
        message=message,
        remedy=remedy,
        commands=commands,
        run_id=run.run_id,
        attempt=attempt.attempt if attempt.log_bytes else None,
    )


def _job_of(evidence: Evidence, run: Run) -> Job:
    return evidence.view.job_version(run.job_id, run.job_version) or evidence.job


def _diagnose(evidence: Evidence, run: Run, attempt: Attempt) -> tuple[FindingCode, str | None, list[str]]:
    job = _job_of(evidence, run)
    if attempt.outcome is AttemptOutcome.LOST:
        code: FindingCode = "connection_error" if str(attempt.detail).startswith("stale_connection") else "node_lost"
        return code, "Check whether the attempt did its work, because its result is unknown.", []
    has_waited = run.destination_wait or any(wait.cause == "destination_unavailable" for wait in run.waits)
    if attempt.outcome is AttemptOutcome.UNREACHABLE and not has_waited:
        return "target_unreachable", _EGRESS_REMEDY, []
    if attempt.outcome is AttemptOutcome.CANCELLED:
        return "cancelled", None, []
    if attempt.outcome is AttemptOutcome.TIMED_OUT:
        if evidence.job.timeout_s > job.timeout_s:
            return "timeout", f"The timeout has since been raised to {duration(evidence.job.timeout_s * 1000)}.", []
        command = evidence.command("update", f"--timeout {_doubled(job.timeout_s)}")
        return "timeout", "Find out why the target is slow, or raise the timeout.", [command]
    if attempt.status is not None and job.target_type == "http" and attempt.token is None:
        return "http_status", _http_remedy(attempt.status), []
    if job.target_type == "command" and SANDBOX_MARKER in (attempt.detail or ""):
        return "sandbox", f"Relax the sandbox on node {attempt.node} as the error says, or change the command.", []
    if attempt.status is not None and job.target.has_exit_code:
        return "exit_code", "Fix the error that the log shows.", []
    for pattern, code, remedy in _DETAILS:
        if pattern.match(attempt.detail or ""):
            # The commands come from the current state, because a target can choose the text of a detail.
            fixes = [command for one in missing_requirements(evidence) if one.code == code for command in one.commands]
            return code, remedy, fixes
    return "attempt_failed", "Fix the error.", []


def _http_remedy(status: int) -> str:
    if status in (401, 403):
        return "Check the credentials in the job's target."
    if status == 504:
        return "A proxy stopped waiting for the target; raise its timeout."
    if status == 429:
        return "The target refused the call. Put its jobs in a group with max_concurrent or max_per_s."
    if status >= 500:
        return "The target reported a problem of its own; fix it there."
    if status in REDIRECT_STATUSES:
        return "Put the final address in url, or add the status to success_codes if it only points to a result."
    return "Check the job's URL, method, body, success_codes and success_text."


def unreachable_nodes(evidence: Evidence) -> Iterator[Finding]:
    """Name the nodes that the job's runs avoid, because they cannot reach its target."""
    name = target_name(evidence.job)
    if entries := [one for one in evidence.view.unreachable(evidence.job.team, evidence.now_ms) if one.target == name]:
        last, more = entries[0], f" Nor did {len(entries) - 1} more." if entries[1:] else ""
        message = (
            f"Node {last.node} did not reach {name} at {instant(last.last_ms)}, but {last.reached_by} did: "
            f"{last.error}.{more} Runs go to other nodes."
        )
        yield Finding(code="target_unreachable", severity="warning", message=message, remedy=_EGRESS_REMEDY)


def missing_requirements(evidence: Evidence) -> Iterator[Finding]:
    """Explain the missing secrets and grants that would fail the job's next attempt."""
    job = evidence.job
    names = sorted(secret_names(msgspec.to_builtins(job.target)))
    if missing := [name for name in names if evidence.view.secret(job.team, name) is None]:
        yield Finding(
            code="missing_secret",
            severity="error",
            message=f"The target refers to secrets that team {job.team} does not have: {', '.join(missing)}.",
            remedy="Create them.",
            commands=[f"horae secret set {name} --team {job.team}" for name in missing],
        )
    lost = (one for one in job.sealed if evidence.view.secret(DATA_KEY_TEAM, one.data_key) is None)
    if paths := [path_of(one.keys) for one in lost]:
        yield Finding(
            code="missing_secret",
            severity="error",
            message=f"The cluster was restored without the key to the credentials in {', '.join(paths)}.",
            remedy="Save the job with their values again.",
        )
    if denial := evidence.view.missing_grant(job):
        yield Finding(
            code="target_not_granted",
            severity="error",
            message=sentence(_GRANT_COMMAND.sub("", denial)),
            remedy="Have an admin grant it, unless the access was revoked on purpose.",
            commands=[command.replace("*", r"\*") for command in _GRANT_COMMAND.findall(denial)],
        )
