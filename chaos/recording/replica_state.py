"""Read the state of a simulated or live node into history values."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping

from chaos.history.events import HOSTILE_TEAM, FinalState
from chaos.recording.archived import archived_runs, missing_files
from node.archive.folder import ArchiveFolder
from statemachine.dead.causes import is_summary
from statemachine.model.health import HEALTHS
from statemachine.model.limits import TIME_MS_MAX
from statemachine.model.records import FINAL_STATES, Job, Run, RunState, WaitsFor
from statemachine.queries.read_view import ReadView
from statemachine.store.job_health import INDEXED_HEALTHS

JOBS_MAX = 10_000
RUNS_PER_PAGE = 1000

Answers = dict[str, tuple[list[str], list[str]]]


def final_state(node: str, view: ReadView, job_ids: Iterable[str], folders: Mapping[str, ArchiveFolder]) -> FinalState:
    """Return a node's state. `job_ids` adds jobs that are no longer listed because they were deleted.

    `folders` holds the archive folder of every node, because a node may not have fetched the newest file yet.
    """
    known = _checked_jobs(view, job_ids)
    jobs: Mapping[str, Job] = {job_id: job for job_id in known if (job := view.job(job_id)) is not None}
    archived = archived_runs(view, [folders[node], *folders.values()])
    runs = {run_id: run for run_id, run in archived.items() if run.job_id in known}
    runs |= {run.run_id: run for job_id in known for run in runs_of(view, job_id)}
    dead = [run for run in runs.values() if run.state is RunState.DEAD and not is_summary(run)]
    return FinalState(
        node=node,
        applied_index=view.applied_index(),
        digest=view.digest(),
        jobs=jobs,
        next_ms={job_id: view.next_run_ms(job_id) for job_id in known},
        runs=runs,
        missing_files=missing_files(view, folders[node]),
        backfills={one.backfill_id: one for job_id in known for one in view.backfills_of(job_id)},
        held={team: view.team_use(team).held for team in sorted({job.team for job in jobs.values()})},
        hostile_jobs=[job.job_id for job in view.jobs(limit=JOBS_MAX) if job.team == HOSTILE_TEAM],
        dead_list={run.run_id: view.dead_list.is_listed(run) for run in dead},
        index_answers=_job_answers(view)
        | _dead_list_answers(view, jobs.values(), dead)
        | _group_answers(view, jobs, runs.values()),
        outbox=[(one.number, one.job_id, one.event, one.at_ms) for one in view.notifications_until(TIME_MS_MAX)],
    )


def _job_answers(view: ReadView) -> Answers:
    """List and count jobs by health and label, for each team and for all."""
    index, all_jobs, answers = view.job_index(), view.jobs(limit=None), Answers()
    healths = {job.job_id: view.job_health(job) for job in all_jobs}
    labels = sorted({label for job in all_jobs if job.team != HOSTILE_TEAM for label in job.labels.items()})
    for team in (None, *sorted({job.team for job in all_jobs})):
        jobs = [job for job in all_jobs if team in (None, job.team)]
        counts = Counter(healths[job.job_id] for job in jobs)
        answers[f"counts of {team}"] = [str(index.health_counts(team))], [str({one: counts[one] for one in HEALTHS})]
        for health in INDEXED_HEALTHS:
            found = [job_id for job_id, matches in index.matching(team, healths=[health]) if matches]
            answers[f"{health} jobs of {team}"] = found, [job.job_id for job in jobs if healths[job.job_id] == health]
        for label in labels:
            found = [job_id for job_id, matches in index.matching(team, [label]) if matches]
            answers[f"label {label} of {team}"] = found, [job.job_id for job in jobs if label in job.labels.items()]
    return answers


def _dead_list_answers(view: ReadView, jobs: Iterable[Job], dead: Iterable[Run]) -> Answers:
    """Count each job's listed runs."""
    listed = Counter(run.job_id for run in dead if view.dead_list.is_listed(run))
    return {
        f"dead runs of {job.job_id}": ([str(view.dead_list.count(job.team, job.job_id))], [str(listed[job.job_id])])
        for job in jobs
    }


def _group_answers(view: ReadView, jobs: Mapping[str, Job], runs: Iterable[Run]) -> Answers:
    """Count each concurrency group's attempts. The generous limits at the end of a test would hide a leaked place."""
    held = (run for run in runs if run.state in (RunState.CLAIMED, RunState.RUNNING) and run.job_id in jobs)
    counts = Counter((run.team, jobs[run.job_id].group) for run in held)
    return {
        f"attempts of group {group.name}": ([str(group.running)], [str(counts[group.team, group.name])])
        for group in view.groups()
    }


def _checked_jobs(view: ReadView, job_ids: Iterable[str]) -> list[str]:
    return sorted({*job_ids, *(job.job_id for job in view.jobs(limit=JOBS_MAX) if job.team != HOSTILE_TEAM)})


def runs_of(view: ReadView, job_id: str) -> list[Run]:
    """Return all runs of a job, newest first."""
    runs, next_key = view.runs_of_job(job_id, limit=RUNS_PER_PAGE)
    while next_key is not None:
        items, next_key = view.runs_of_job(job_id, limit=RUNS_PER_PAGE, before_key=next_key)
        runs += items
    return runs


def _unfinished(view: ReadView, job_ids: Iterable[str], released_before_ms: int) -> Iterator[Run]:
    """Yield the unfinished runs that were released before `released_before_ms`."""
    for job_id in _checked_jobs(view, job_ids):
        yield from (run for run in runs_of(view, job_id) if _is_unfinished(run, released_before_ms))


def _is_unfinished(run: Run | None, released_before_ms: int) -> bool:
    if run is None or run.waits_for is WaitsFor.RESUME:  # No client resumes a job after the faults.
        return False
    return run.state not in FINAL_STATES and run.release_ms < released_before_ms


class Backlog:
    """The unfinished work that a chaos test waits for. To keep polling cheap, it first rechecks the last run found."""

    def __init__(self) -> None:
        self._found: Run | None = None

    def is_drained(self, view: ReadView, job_ids: Iterable[str], released_before_ms: int) -> bool:
        """Return True if no backfill is active and every run released before `released_before_ms` has finished."""
        if any(view.active_backfills()):
            return False
        if self._found is None or not _is_unfinished(view.run(self._found.run_id), released_before_ms):
            self._found = next(_unfinished(view, job_ids, released_before_ms), None)
        return self._found is None
