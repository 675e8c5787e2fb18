"""The verdict on a random workload. All times are seconds, counted from the first tick."""

import math
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from bench.random_load.server import DRAWN_ERRORS, Request
from bench.random_load.workload import TICK_EVERY_S, Job

REJECTIONS = (429, 503)
OUTAGE_ANSWERS = (502, 503)
RECORDING_S = 1.0
"""The time for which a finished run may still count as overlapping, because its result is not yet committed."""
SESSION_METRICS = ("horae_member_sessions_ended", "horae_lease_expired_total")
_LAPSE = re.compile(r"session \d+ lapsed|no renewal was acknowledged")


@dataclass(kw_only=True, slots=True)
class Call:
    """One tick of one job: the requests that its host saw, and its run record."""

    requests: list[Request] = field(default_factory=list)
    state: str = "not recorded"
    finished_s: float = math.inf
    detail: str = ""

    def __str__(self) -> str:
        seen = ", ".join(f"{one.status or 'no response'} at {one.arrived_s:.2f} s" for one in self.requests[-6:])
        end = f" at {self.finished_s:.2f} s" if self.finished_s < math.inf else ""
        return f"{len(self.requests)} requests [{seen}]; {self.state}{end} {self.detail}"


def lateness(jobs: Sequence[Job], calls: Sequence[Sequence[Call]], bound_s: float) -> str:
    """Describe how long the finished calls took. A late call took several times as long as an ideal sender needs."""
    durations_s = [
        call.finished_s - job.start_s
        for job, ticks in zip(jobs, calls, strict=True)
        for call in ticks
        if call.finished_s < math.inf
    ]
    late_s = 3 * bound_s + 5
    late = sum(duration_s > late_s for duration_s in durations_s)
    return f"the longest call ended after {max(durations_s, default=0):.1f} s; {late:,} took over {late_s:.1f} s"


def check_log(log: str) -> Iterator[str]:
    """Yield a message if the log of a node or worker shows a lapse."""
    if lines := [line for line in log.splitlines() if _LAPSE.search(line)]:
        yield f"lease lapsed: {len(lines)} log lines such as {lines[0]}"


def check_metrics(metrics: Mapping[str, float]) -> Iterator[str]:
    """Yield a message for each value of SESSION_METRICS that is not 0."""
    yield from (f"lease lapsed: {name} is {value:g}" for name, value in metrics.items() if value > 0)
    yield from (f"leases unknown: n1 did not report {name}" for name, value in metrics.items() if math.isnan(value))


def check_calls(jobs: Sequence[Job], calls: Sequence[Sequence[Call]]) -> Iterator[str]:
    """Yield a message, with an example, for each check that fails on a host. `calls` is indexed by job and tick."""
    failed = defaultdict(list)
    for index, (job, ticks) in enumerate(zip(jobs, calls, strict=True)):
        overlapped = ticks[0].finished_s - job.start_s > TICK_EVERY_S - RECORDING_S
        for tick, call in enumerate(ticks):
            for check in _failed_checks(job, call, may_drop=overlapped and tick not in job.required_ticks):
                failed[check, job.host].append((call.finished_s, index, tick))
    for (check, host), found in sorted(failed.items()):
        _, index, tick = max(found)
        example = f"tick {tick} of job {index}: {calls[index][tick]}\n    {jobs[index]}"
        yield f"{check}: {len(found):,} calls to host {host}, such as {example}"


def _failed_checks(job: Job, call: Call, *, may_drop: bool) -> Iterator[str]:
    statuses = [request.status for request in call.requests]
    admitted = [status for status in statuses if status not in REJECTIONS]
    allowed = _requests_allowed(job, statuses)
    if len(admitted) > job.attempts or len(statuses) > allowed or 200 in statuses[:-1]:
        yield "repeated without cause"
    if call.state == "dead" and (len(statuses) < allowed or 200 in statuses):
        yield "died without cause"
    if call.state in ("skipped", "cancelled") and not may_drop:
        yield "dropped without cause"
    if call.state == "succeeded" and 200 not in statuses:
        yield "succeeded without delivery"
    if call.finished_s == math.inf:
        yield "lost"


def _requests_allowed(job: Job, statuses: Sequence[int | None]) -> float:
    """Return the number of the request whose failure uses up the job's retries, or inf if none does."""
    retries, outage_retries = job.retries, job.outage_retries
    for number, status in enumerate(statuses, 1):
        if status not in DRAWN_ERRORS + REJECTIONS or (status == 429 and not job.at_most_once):
            continue
        if retries:
            retries -= 1
        elif status in OUTAGE_ANSWERS and outage_retries:
            outage_retries -= 1
        else:
            return number
    return math.inf
