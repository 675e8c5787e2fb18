"""Reduce the error of a dead run to a cause that is the same for every run that fails in that way.

Causes come from a fixed vocabulary, so a target cannot create a group per run by putting ids into its errors. They are
part of the state: a change here needs a new cluster version.
"""

import re

from statemachine.model.records import NOT_RETRYABLE, SAMPLE_LENGTH_MAX, UNAVAILABLE, DeadRun, Run

OTHER = "other error"

_BY_REASON = {
    "timed_out": "timeout",
    "run_timeout": "run timeout",
    "lost": "attempt lost",
    "quarantined": "job quarantined",
    "no_matching_node": "no matching node",
    "node_unavailable": "node unavailable",
    "no_task_worker": "no worker",
}
_BY_DETAIL = [
    (re.compile(pattern, re.ASCII | re.DOTALL), cause)
    for pattern, cause in (
        (r"HTTP (\d{3})\b", r"HTTP \1"),
        (r"exit code (\d{1,3})\b", r"exit code \1"),
        (r"killed: it needed more than|.*\bOOMKilled\b", "out of memory"),
        (r".*\bexited with code (\d{1,3})\b", r"exit code \1"),
        (r"killed by (SIG(?:ABRT|BUS|FPE|HUP|ILL|INT|KILL|PIPE|QUIT|SEGV|TERM|XCPU|XFSZ))\b", r"killed by \1"),
        (r"killed by ", "killed by a signal"),
        (
            r"gRPC (ABORTED|ALREADY_EXISTS|CANCELLED|DATA_LOSS|FAILED_PRECONDITION|INTERNAL|INVALID_ARGUMENT|NOT_FOUND"
            r"|OUT_OF_RANGE|PERMISSION_DENIED|RESOURCE_EXHAUSTED|UNAUTHENTICATED|UNAVAILABLE|UNIMPLEMENTED|UNKNOWN)\b",
            r"gRPC \1",
        ),
        (r"cannot get an OAuth2 token|cannot sign the request|this node has no AWS", "cannot get credentials"),
        (r"team \S+ has no secret|secret \S+ of team", "secret unavailable"),
        (r"team \S+ may not ", "target not granted"),
        (r"invalid target", "invalid target"),
        (r"cannot get the image ", "image unavailable"),
        (r"cannot start a container of ", "container cannot start"),
        (r"the Job was not created", "Job refused"),
        (r"cannot resolve ", "DNS error"),
        (r"the TLS ", "TLS error"),
        (r"(?i).*connection refused", "connection refused"),
        (r"cannot connect to ", "cannot connect"),
        (r"the connection was closed|the response ended|.*onnection reset", "connection closed"),
        (r"the program cannot be started", "program cannot start"),
        (r"the pod cannot start|Kubernetes rejected the Job", "pod cannot start"),
        (r"internal error", "internal error"),
    )
]


def cause_of(run: Run) -> str:
    """Return the cause of a dead run, such as "HTTP 503", "exit code 2" or "timeout"."""
    if run.death is not None:
        return run.death.cause
    if is_summary(run):
        return "failed on nodes"
    if cause := _BY_REASON.get(str(run.reason).partition(":")[0]):
        return cause
    error = error_of(run).removeprefix(f"{UNAVAILABLE}: ")
    return next((match.expand(cause) for pattern, cause in _BY_DETAIL if (match := pattern.match(error))), OTHER)


def error_of(run: Run) -> str:
    """Return the detail of the attempt that ended the run, or else the run's reason."""
    last = run.attempts[-1] if run.attempts else None
    if last is not None and last.detail and str(run.reason).startswith(NOT_RETRYABLE):
        return f"{last.detail} ({run.reason})"
    return (last.detail if last is not None and last.outcome == run.reason else None) or str(run.reason)


def is_summary(run: Run) -> bool:
    """Return whether a dead run only repeats the failures of its node runs. The dead list has those instead."""
    return run.death is None and run.repeats_node_runs


def dead_run_of(run: Run) -> DeadRun:
    """Return the dead list's view of a dead run. One without a `death` is stamped with its end."""
    stamp = (run.finished_ms or 0) * 1000 if run.death is None else run.death.stamp
    error = error_of(run)[:SAMPLE_LENGTH_MAX]
    return DeadRun(run_id=run.run_id, team=run.team, cause=cause_of(run), stamp=stamp, error=error)
