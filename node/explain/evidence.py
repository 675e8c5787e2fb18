"""The state that an explanation is built from, and the wording that all findings share."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property

from node.cron.schedule import Schedule
from node.interface.explanations import SEVERITIES, Finding, Severity
from node.policy.excluded_days import ExcludedDays, excluded_days
from node.policy.make_up import MakeUp, job_command
from node.policy.plans import excluded_days_of, make_plan, next_tick_to_run, planned_due_ms
from node.policy.timeline import schedule_of
from statemachine.model.limits import LAST_TICKS_MAX
from statemachine.model.records import FINAL_STATES, Job, Run
from statemachine.queries.read_view import ReadView

LATE_MS = 5_000
"""A shorter delay needs no explanation."""
_UNITS_S = (("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1))


@dataclass(frozen=True, kw_only=True)
class Evidence:
    """A job and a view of the state."""

    view: ReadView
    job: Job
    now_ms: int
    sees_all_teams: bool
    archived: Mapping[str, Run] = frozendict()
    """Runs that the explanation may name, and that are no longer in the view."""
    holders: Sequence[Run] = ()
    """Some of the runs that fill the concurrency group for which a run of the job waits."""
    make_ups: Mapping[str, MakeUp] = frozendict()
    """The runs that have made up for each skipped or cancelled run, by its ID."""

    def run(self, run_id: str) -> Run | None:
        return self.view.run(run_id) or self.archived.get(run_id)

    @cached_property
    def schedule(self) -> Schedule:
        return schedule_of(self.job)

    @cached_property
    def excluded(self) -> ExcludedDays | None:
        return excluded_days_of(self.view, self.job)

    @cached_property
    def next_tick_ms(self) -> int | None:
        """The next tick that is to run. It is in the past if it is overdue."""
        return next_tick_to_run(self.view, self.job)

    @cached_property
    def has_work_left(self) -> bool:
        """Whether a tick is still to come or a recent run is unfinished, so that a manual run could repeat its work."""
        recent = self.view.runs_of_job(self.job.job_id, limit=LAST_TICKS_MAX).items
        return any(run.state not in FINAL_STATES for run in recent) or not self.view.is_finished(self.job)

    def due_ms(self, tick_ms: int) -> int:
        return planned_due_ms(self.view, self.job, tick_ms)

    def is_to_be_excluded(self, tick_ms: int) -> bool:
        """Return whether a calendar excludes an unfired tick. One that the job got after the tick does not."""
        excluded = make_plan(self.view, self.job).excluded
        return excluded is not None and excluded.excluded_until(tick_ms) is not None

    def calendars_excluding(self, tick_ms: int) -> list[str]:
        """Return the names of the job's calendars that now exclude a tick."""
        calendars = filter(None, map(self.view.calendar, self.job.exclude_calendars))
        return [one.name for one in calendars if excluded_days((one,), self.job.tz).excluded_until(tick_ms) is not None]

    def command(self, verb: str, options: str = "") -> str:
        """Return a `horae job` command for this job."""
        return job_command(self.job, verb, options)


def ranked(findings: Iterable[Finding]) -> list[Finding]:
    """Return the first finding of each code, most severe first."""
    first: dict[str, Finding] = {}
    for finding in findings:
        first.setdefault(finding.code, finding)
    return sorted(first.values(), key=lambda finding: -SEVERITIES.index(finding.severity))


def worst(findings: Iterable[Finding], at_least: Severity = "ok") -> Severity:
    severities: list[Severity] = [at_least, *(finding.severity for finding in findings)]
    return max(severities, key=SEVERITIES.index)


def duration(ms: float) -> str:
    """Format a duration with up to two units, such as "0.4s" or "4m10s", the form that options accept."""
    if ms < 10_000:
        return f"{round(max(ms, 0) / 1000, 1 if ms >= 100 else 3):g}s"
    parts: list[str] = []
    left_s = round(ms / 1000)
    for name, unit_s in _UNITS_S:
        count, left_s = divmod(left_s, unit_s)
        if count or parts:
            parts.append(f"{count}{name}")
    return "".join(part for part in parts[:2] if not part.startswith("0"))


def sentence(clause: str) -> str:
    return f"{clause[:1].upper()}{clause[1:].rstrip('.')}."


def place_of(run: Run) -> str:
    """Return where the run's last attempt ran, such as "node n1"."""
    return f"node {run.node}" if run.pull is None else f"task worker {run.pull.worker}"
