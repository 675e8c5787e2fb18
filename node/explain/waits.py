"""Findings for runs that wait, or that started late."""

import shlex
from collections.abc import Iterator
from dataclasses import replace
from itertools import islice

from node.base.clock import instant
from node.base.wording import plural
from node.explain.evidence import LATE_MS, Evidence, duration, place_of, sentence
from node.explain.interruptions import current_interruptions, interruptions_between
from node.interface.explanations import Finding, Severity
from node.policy.pending_reasons import current_wait, describe_wait, is_overdue_claim
from statemachine.dispatch.obstacles import format_tags
from statemachine.model.job_spec import outage_retries
from statemachine.model.records import (
    DISCONNECTED,
    FINAL_STATES,
    Destination,
    Job,
    Run,
    RunKind,
    RunState,
    Wait,
    WaitsFor,
    has_concurrency_limit,
)
from statemachine.model.targets import CALL_TYPES, GrpcTarget, HttpTarget
from statemachine.model.workers import WorkerSession
from statemachine.store.keys import kind_of_lane

HOLDERS_NAMED_MAX = 3
CLAIMS_READ_MAX = 100
"""The oldest claims of each member that are searched for a waiting call."""
_LACK_OF_SLOTS = ("slots_reserved", "no_free_slot")
_STATUS = "horae cluster status"
_STOP_EVERY_RUN = ("cluster_paused", "quarantined", "outage")
"""Unlike these, a job's pause stops only ticks that have not started."""
_QUEUES: dict[WaitsFor | bool, str] = {
    WaitsFor.RESUME: "its job to be resumed",
    WaitsFor.EARLIER_RUN: "an earlier run of its job",
    WaitsFor.GROUP: "its group",
    WaitsFor.DESTINATION: "its destination",
    WaitsFor.TASK_WORKER: "a task worker",
    WaitsFor.NODE: "a node",
}


def why_waiting(evidence: Evidence, run: Run) -> list[Finding]:
    """Explain a due run that is scheduled, queued or claimed."""
    found = [
        one
        for one in current_interruptions(evidence)
        if one.code in _STOP_EVERY_RUN or run.waits_for is WaitsFor.RESUME
    ]
    wait = current_wait(evidence.view, run)
    if wait is not None and wait.cause in _LACK_OF_SLOTS and (earlier := _waiting_call(evidence)) is not None:
        message = f"The run is queued behind calls to the same destination, which wait on node {earlier.node}."
        found.append(_paced_finding(evidence, run, message))
    elif wait is not None:
        finding = wait_finding(evidence, wait)
        if wait.cause == "destination_unavailable" and (known := evidence.view.destination_of(run)):
            finding = replace(finding, message=sentence(_destination_clause(run, known)))
            if run.waits_after_answer and run.outage_retries:
                finding = replace(finding, remedy=_outage_remedy(evidence.job, run))
        found.append(finding)
    elif run.waits_for is WaitsFor.NODE_RUNS:
        message = f"Team {run.team} has reached its limit on unfinished node runs."
        remedy = "The run continues when node runs of the team finish."
        found.append(Finding(code="node_run_limit", severity="warning", message=message, remedy=remedy))
    if found or evidence.now_ms - max(run.release_ms, run.claimed_ms or 0) < LATE_MS:
        return found
    if run.job_version != evidence.job.version and not run.retries and run.state is RunState.SCHEDULED:
        return []  # Its release skips it, or moves it to the new version.
    if is_overdue_claim(evidence.view, run) and _destination(evidence.job) is not None:
        return [_paced_finding(evidence, run, f"The run waits on node {run.node}, which has not reported a start.")]
    where = f"assigned to node {run.node}, which has not reported a start" if run.node else run.state.value
    message = f"The run is {where}. No quota, missing node or lack of slots accounts for the wait."
    return [_check_cluster(Finding(code="waiting", severity="warning", message=message, run_id=run.run_id))]


def _destination(job: Job | None) -> str | None:
    return job.target.destination() if job is not None and isinstance(job.target, HttpTarget | GrpcTarget) else None


def _waiting_call(evidence: Evidence) -> Run | None:
    """Return a call of the job's team and destination that waits on a member. Its claim counts as a slot meanwhile."""
    view, job = evidence.view, evidence.job
    if (destination := _destination(job)) is None:
        return None
    for session in view.sessions():
        for run_id, _ in islice(view.claims_of(session.node, session.incarnation), CLAIMS_READ_MAX):
            run = view.run(run_id)
            is_waiting = run is not None and run.team == job.team and is_overdue_claim(view, run)
            if run is not None and is_waiting and _destination(view.job(run.job_id)) == destination:
                return run
    return None


def _paced_finding(evidence: Evidence, run: Run, message: str) -> Finding:
    pace = f"A node sends calls only as fast as {_destination(evidence.job)} answers them and its slots allow."
    return Finding(
        code="waiting",
        severity="warning",
        message=f"{message} {pace}",
        remedy="Check the capacity of that service. If it has room, raise `--slots`, or check the load of the nodes.",
        commands=["horae doctor"],
        run_id=run.run_id,
    )


def first_start_ms(run: Run) -> int | None:
    """Return when the first attempt started, or None if none has or its record is no longer kept."""
    if run.attempts and run.attempts[0].attempt > 1:
        return None
    starts = [attempt.started_ms for attempt in run.attempts] + [run.started_ms]
    return next((start_ms for start_ms in starts if start_ms is not None), None)


def why_late(evidence: Evidence, run: Run, until_ms: int) -> list[Finding]:
    """Explain why a run had not started before `until_ms`, from what was recorded meanwhile."""
    ready_ms = ready_at_ms(evidence, run)
    found = [] if run.kind is not RunKind.SCHEDULED else list(jitter(evidence, ready_ms - run.due_ms))
    if until_ms - ready_ms < LATE_MS:
        return found
    causes = interruptions_between(evidence, ready_ms, until_ms)
    if run.kind is not RunKind.SCHEDULED:
        causes = [one for one in causes if one.code in _STOP_EVERY_RUN]
    waits = [wait for wait in run.waits if wait.cause not in _LACK_OF_SLOTS or _waiting_call(evidence) is None]
    causes += [wait_finding(evidence, wait, is_past=True) for wait in waits]
    causes += _other_delays(evidence, run, ready_ms, until_ms)
    if not causes and run.state is not RunState.SKIPPED and not run.attempts[1:] and first_start_ms(run) is not None:
        message = "No pause, outage, overlap, quota or lack of nodes was recorded while it waited."
        causes.append(_check_cluster(Finding(code="started_late", severity="warning", message=message)))
    return causes + found


def ready_at_ms(evidence: Evidence, run: Run) -> int:
    """Return when a run was first allowed to start. `release_ms` moves when it is unparked or redriven."""
    if run.kind is RunKind.SCHEDULED or run.kind is RunKind.NODE:
        has_moved = run.retries or run.exclusive or run.waits or run.kind is RunKind.NODE
        return min(run.release_ms, run.jitter_until_ms or evidence.due_ms(run.due_ms)) if has_moved else run.release_ms
    return run.created_ms


def jitter(evidence: Evidence, jitter_ms: int) -> Iterator[Finding]:
    if jitter_ms >= 1000 and evidence.job.jitter_s:
        yield Finding(
            code="jitter",
            severity="info",
            message=f"The job's jitter delays each run by {duration(jitter_ms)}.",
            remedy="To start exactly at the tick, remove the jitter.",
            commands=[evidence.command("update", "--jitter 0")],
        )


def _other_delays(evidence: Evidence, run: Run, ready_ms: int, until_ms: int) -> Iterator[Finding]:
    if run.kind is RunKind.SCHEDULED and run.created_ms - ready_ms >= LATE_MS:
        how = ", to catch up on missed ticks" if run.catch_up else ""
        message = f"The run was created only at {instant(run.created_ms)}, {duration(run.created_ms - ready_ms)} late"
        yield Finding(code="fired_late", severity="warning", message=f"{message}{how}.")
    if run.redelivered and not any(attempt.outcome in ("lost", "unreachable") for attempt in run.attempts):
        message = "The node that held the run was lost before it started, so the run was assigned again."
        yield _check_cluster(Finding(code="node_lost", severity="warning", message=message))
    if (
        run.attempt == 1
        and run.claimed_ms
        and run.started_ms
        and until_ms - max(run.claimed_ms, run.release_ms) >= LATE_MS
    ):
        message = f"Node {run.node} had the run from {instant(run.claimed_ms)}, but did not start it at once."
        yield _check_node(evidence, run, Finding(code="started_late", severity="warning", message=message))


def _check_node(evidence: Evidence, run: Run, finding: Finding) -> Finding:
    """Add the remedy for a wait on a node. A node's limit for a destination is not replicated, so it is no evidence."""
    finding = _check_cluster(finding)
    destination = _destination(evidence.job)
    if run.node is None or destination is None:
        return finding
    hint = f"A node sends calls only as fast as {destination} answers them, so check its capacity too."
    return replace(finding, remedy=f"{finding.remedy} {hint}")


def _check_cluster(finding: Finding) -> Finding:
    remedy = "Check that the nodes are healthy and not overloaded."
    return replace(finding, remedy=remedy, commands=["horae doctor"])


def _destination_clause(run: Run, known: Destination) -> str:
    """Describe the run's own refusal if it had an answer, or else the outage that it shares with other runs."""
    wait = run.destination_wait
    assert wait is not None
    if run.waits_after_answer:
        when = f"at {instant(wait.next_ms)} at the earliest" if run.waits_for is WaitsFor.DESTINATION else "now"
        return f"{known.name} has refused the run, which is tried again {when}: {run.refusal_detail}"
    waiting = plural(known.waiting, "run waits", "runs wait")
    # Each outage restarts the destination's own time, so an older wait shows that it has answered meanwhile.
    state = "intermittently unavailable" if wait.since_ms < known.since_ms else "unavailable"
    since = instant(min(known.since_ms, wait.since_ms))
    return f"{known.name} has been {state} since {since}, and {waiting}: {run.refusal_detail or known.error}"


def _outage_remedy(job: Job, run: Run) -> str:
    """Return the remedy for a run whose `outage_retries` end its wait, usually long before a day has passed."""
    return (
        f"Bring the service back, or correct the job's address. The run is at {run.outage_retries} of its "
        f"{outage_retries(job)} outage_retries. To let it wait longer, raise that field."
    )


def wait_finding(evidence: Evidence, wait: Wait, *, is_past: bool = False) -> Finding:
    """Explain an obstacle that exists now, or that was recorded while a run waited."""
    if wait.cause == "overlap":
        return overlap_finding(evidence, wait.about)
    clause = describe_wait(wait, evidence.job.team)
    remedy, commands = _remedy(evidence, wait)
    if is_past:
        if wait.cause in _LACK_OF_SLOTS and (destination := _destination(evidence.job)) is not None:
            remedy = f"Check the capacity of {destination} first, because calls that wait for it hold slots. {remedy}"
        message = f"Recorded at {instant(wait.at_ms)}: {clause}."
        if wait.cause == "no_matching_node" and wait.about != format_tags(evidence.job.run_on):
            return Finding(code=wait.cause, severity="warning", message=f"{message} Its run_on has changed since.")
        return Finding(code=wait.cause, severity="warning", message=message, remedy=f"If it recurs: {remedy}")
    if wait.cause == "group_concurrency" and evidence.holders:
        return _holders_finding(evidence, clause, commands)
    needs_change = wait.cause in (
        "no_matching_node",
        "target_type_disabled",
        "destination_unavailable",
        "no_task_worker",
    )
    severity: Severity = "error" if needs_change else "warning"
    return Finding(code=wait.cause, severity=severity, message=sentence(clause), remedy=remedy, commands=commands)


def _holders_finding(evidence: Evidence, clause: str, commands: list[str]) -> Finding:
    """Name the runs that fill a group: first those whose node is down, then the oldest."""
    holders = sorted(evidence.holders, key=lambda run: (not _is_disconnected(run), run.claimed_ms or 0))
    sentences, first = [sentence(clause)], holders[0]
    for run in holders[:HOLDERS_NAMED_MAX]:
        name = job.name if (job := evidence.view.job(run.job_id)) else run.job_id
        sentences.append(f"It is held by run {run.run_id} of job {name}, which {_activity(evidence, run)}.")
    remedy, release = _release(first)
    return Finding(
        code="group_concurrency",
        severity="warning",
        message=" ".join(sentences),
        remedy=remedy,
        commands=[*release, *commands],
        run_id=first.run_id,
    )


def _is_disconnected(run: Run) -> bool:
    """Return whether a run's attempt stays with a node that has no session."""
    return run.state is RunState.RUNNING and run.attempt_lease is not None and run.session == DISCONNECTED


def _release(blocker: Run) -> tuple[str, list[str]]:
    """Return the remedy for an unfinished run that holds another one up."""
    if blocker.ending is not None:
        remedy = (
            "Set lease_s to the longest time that the target goes on working without its caller. For long work, raise "
            "timeout_s and any proxy's timeout, or have the target answer 202 and set heartbeat_s. If you know that "
            "the work has stopped, report that to free the lock now."
        )
        return remedy, [f"horae run complete {blocker.run_id} --fence-token {blocker.token} --outcome failed"]
    if blocker.destination_wait is not None:
        return "The runs continue in order when the destination answers.", []
    if _is_disconnected(blocker) and not blocker.is_remote:
        remedy = f"Restart node {blocker.node}, or wait for the lease. If its machine is off, an admin can purge it."
        return remedy, [f"horae cluster purge {blocker.node}"]
    return "Wait for that run, or cancel it if it is stuck.", [f"horae run cancel {blocker.run_id}"]


def unconfirmed_finding(evidence: Evidence, run: Run) -> Finding:
    """Explain a run that is running only to keep its lock."""
    message, (remedy, commands) = f"The run {_activity(evidence, run)}.", _release(run)
    return Finding(
        code="unconfirmed", severity="warning", message=message, remedy=remedy, commands=commands, run_id=run.run_id
    )


def _remedy(evidence: Evidence, wait: Wait) -> tuple[str, list[str]]:
    job = evidence.job
    running = f"horae run list --state running --team {job.team}"
    match wait.cause:
        case "no_matching_node" if wait.about:
            tags = " ".join(f"--tag {shlex.quote(f'{name}={value}')}" for name, value in sorted(job.run_on.items()))
            remedy = f"Start a node or cluster worker with `{tags or '--tag'}`. Or, if any node will do, remove run_on."
            return remedy, [evidence.command("update", "--unset run_on")]
        case "target_type_disabled":
            return f"Start a node or cluster worker that runs {wait.target_type} targets.", [_STATUS]
        case "team_quota":
            remedy = "Wait for the team's runs to finish, or have an admin raise the limit."
            return remedy, [f"horae team set {job.team} --max-concurrent {max(2 * wait.used, wait.used + 1)}"]
        case "destination_unavailable":
            remedy = "Bring the service back, or correct the job's address."
            if job.run_at_ms is None and job.misfire_policy != "catch_up":
                remedy += " Older ticks are skipped after misfire_grace_s, unless misfire_policy is catch_up."
            return f"{remedy} If the service limits its rate, put the jobs in a group with max_per_s.", []
        case "no_task_worker":
            remedy = (
                "Start a task worker that has this task and takes its queue, in the same team and HORAE_ENVIRONMENT."
            )
            return f"{remedy} If one is running, check the task's name.", []
        case "task_workers_busy":
            return (
                "Check that the application's task workers are running. Add more, or raise their concurrency.",
                [running],
            )
        case "task_paused":
            return "Resume the task with `horae task resume`.", []
        case "task_concurrency":
            return "Wait for the runs ahead of it, or raise the task's max_concurrent in a new release.", [running]
        case "group_paused":
            return "Resume the group.", [f"horae group resume {wait.about} --team {job.team}"]
        case "group_concurrency" | "group_rate":
            remedy = "Wait for the runs ahead of it, or raise the group's limit."
            return remedy, [f"horae group show {wait.about} --team {job.team}"]
        case "nodes_draining":
            return "Have an admin end the drain.", [f"horae cluster drain {wait.about.partition(',')[0]} --undo"]
        case "nodes_unavailable" if not wait.about:
            return "Start another cluster worker, or have an admin check their states.", ["horae cluster workers"]
        case "slow_target":
            return "Fix the target or raise the job's timeout. Attempts that succeed in time lift the limit.", [running]
        case "slots_reserved" | "no_free_slot":
            return "Cancel runs that are stuck, or add capacity with `horae worker` or a higher `--slots`.", [running]
        case _:
            return "Restart or repair the node.", [_STATUS]


def overlap_finding(evidence: Evidence, blocker_id: str, *, is_skipped: bool = False) -> Finding:
    """Explain that another run of the job held a run up, or made it skip."""
    job, blocker = evidence.job, evidence.run(blocker_id)
    subject = "another run of the job" if not blocker_id else f"run {blocker_id}"
    message = f"It overlapped with {subject}{'' if blocker is None else f', which {_activity(evidence, blocker)}'}."
    if job.overlap_policy == "allow" and job.misfire_policy == "catch_up":
        message += " The job's misfire_policy is catch_up."
    elif has_concurrency_limit(job):
        message += f" The job's overlap_policy is {job.overlap_policy}."
    if blocker is not None and blocker.state not in FINAL_STATES:
        remedy, commands = _release(blocker)
    elif is_skipped and job.overlap_policy == "skip":
        remedy = "To run such a tick afterwards instead of skipping it, change the policy."
        commands = [evidence.command("update", "--overlap-policy queue_one")]
    elif not has_concurrency_limit(job):
        remedy, commands = None, []
    else:
        remedy = "If the job's runs may overlap, allow more of them at once."
        commands = [evidence.command("update", f"--max-concurrent {(job.max_concurrent or 1) + 1}")]
    return Finding(
        code="overlap", severity="warning", message=message, remedy=remedy, commands=commands, run_id=blocker_id or None
    )


def _activity(evidence: Evidence, run: Run) -> str:
    """Return what a run does or did, such as "has been running on node n1 since …"."""
    start_ms = first_start_ms(run)
    if run.state in FINAL_STATES and run.finished_ms is not None:
        if start_ms is None:
            return f"ended at {instant(run.finished_ms)} without starting"
        return f"ran on {place_of(run)} from {instant(start_ms)} to {instant(run.finished_ms)}"
    if run.waits_for is WaitsFor.BACKOFF and run.retry_at_ms is not None:
        return f"failed and is retried at {instant(run.retry_at_ms)}"
    if run.lease is not None and run.ending is not None:
        attempt = run.ending.attempt
        return (
            f"keeps its lock until {instant(run.lease.until_ms)}, because the target may still be working on "
            f"attempt {attempt.attempt} ({attempt.detail or attempt.outcome})"
        )
    if run.waits_for in _QUEUES:
        return f"waits for {_QUEUES[run.waits_for]}"
    if run.started_ms is None:
        return f"is about to start on node {run.node}" if run.state is RunState.CLAIMED else "has not started yet"
    if _is_disconnected(run):
        started = f"started on node {run.node} at {instant(run.started_ms)}"
        return f"{started}. That node is down, and {_lease_end(evidence, run)}"
    running_for = duration(evidence.now_ms - run.started_ms)
    return f"has been running on {place_of(run)} since {instant(run.started_ms)} ({running_for})"


def _lease_end(evidence: Evidence, run: Run) -> str:
    """Say when a disconnected run frees its lock. It is an estimate, because the leader times leases in memory."""
    session = evidence.view.session(str(run.node))
    if run.is_remote or run.attempt_lease is None or session is None:
        return "the run waits for another node to take it over"
    length_ms = run.attempt_lease.length_ms
    end_ms = (session.renewed_ms if isinstance(session, WorkerSession) else session.wall_ms) + length_ms
    is_restarted = end_ms < evidence.now_ms  # A new leader starts the lease again.
    if is_restarted:
        end_ms = evidence.now_ms + length_ms
    if kind_of_lane(run.lane) in CALL_TYPES:  # Its target gets a lease after that of its node, and its whole timeout.
        job = evidence.view.job_version(run.job_id, run.job_version)
        timeout_ms = 0 if job is None else round(job.timeout_s * 1000)
        end_ms = max(end_ms + length_ms, (run.started_ms or 0) + timeout_ms)
    if is_restarted:
        return f"the run's lease ends within {duration(end_ms - evidence.now_ms)}"
    return f"the run's lease ends at about {instant(end_ms)}"
