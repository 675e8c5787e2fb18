"""Compare the job manifests with the cluster, and decide what to write."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

import msgspec
from msgspec.structs import replace

from horae.cli.apply.diff import DesiredJob, diff_job
from horae.cli.apply.file_set import FileSet
from horae.cli.apply.handover import Handover, OpenRuns
from horae.cli.apply.ownership import is_export, with_owner, with_remembered_state, without_repeated_state
from horae.cli.apply.results import Result
from horae.cli.apply.writes import (
    PAUSE_PATHS,
    Chain,
    DryRun,
    can_complete,
    check_no_placeholders,
    create_chain,
    is_half_created,
    remaining_work,
    update_chain,
    update_step,
    validation_chain,
    with_finished_hint,
)
from horae.cli.support.api import FORBIDDEN, for_each, if_found
from horae.cli.support.changes import rejection_of
from horae.cli.support.output import Json
from horae_sdk import AsyncClient, Refused, models
from httpapi.formats.job_definition import Change
from node.interface.errors import Invalid

POSITION = "previous_success_due_at"

type Key = tuple[str, str]
"""A job's team and name."""


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """The writes for one manifest. `result` and `changes` are reported if the chain is accepted."""

    chain: Chain
    result: Result
    changes: list[Change]
    kept: Sequence[Change] = ()
    only_remembers: bool = False
    """Whether the job gets a new version only to record the file's `state`."""


@dataclass(kw_only=True)
class KnownJobs:
    """The jobs of the cluster that manifests refer to."""

    jobs: dict[Key, models.JobResponse | None] = field(default_factory=dict)
    """The jobs that were looked up, with None for a name that is free."""
    _forbidden: dict[str, Refused] = field(default_factory=dict)

    def forget(self, desired: DesiredJob) -> None:
        for key in _keys_of(desired):
            self.jobs.pop(key, None)

    async def look_up(self, client: AsyncClient, manifests: Iterable[DesiredJob]) -> None:
        """Fetch the manifests' jobs, unless they are known. Raises ClientError."""
        names = defaultdict(list)
        for team, name in {key for desired in manifests for key in _keys_of(desired)} - self.jobs.keys():
            names[team].append(name)
        for team, wanted in names.items():
            try:
                found = {job["name"]: job for job in await client.get_jobs(sorted(wanted), team)}
            except Refused as rejected:
                if rejected.status != FORBIDDEN:
                    raise
                self._forbidden[team], found = rejected, {}
            self.jobs |= {(team, name): found.get(name) for name in wanted}

    def current(self, desired: DesiredJob) -> models.JobResponse | None:
        """Return the job that a manifest defines, under its name or its former one. Raises Invalid or Refused."""
        if rejected := self._forbidden.get(desired.key[0]):
            raise rejected.with_traceback(None)
        found = [job for key in _keys_of(desired) if (job := self.jobs[key])]
        if len(found) > 1:
            both = f"both {desired.renamed_from} and {desired.key[1]} exist"
            raise Invalid.of_field("renamed_from", f"{both}; delete one of these jobs, or remove this field")
        return found[0] if found else None


@dataclass(kw_only=True)
class Planner(KnownJobs):
    """The plans for the manifests of files. With `adopts`, the files become the owner of existing jobs."""

    files: FileSet
    adopts: bool
    leaving: Mapping[str, models.JobResponse] = field(default_factory=dict)
    """The jobs that will be pruned, by name. A new job of that name in another team continues their work."""
    _handovers: dict[str, Handover] = field(default_factory=dict)
    """The present work of the jobs that are about to be pruned, by job ID."""

    def update_plan(self, given: DesiredJob, file: str, current: models.JobResponse) -> Plan:
        """Raises Invalid."""
        _check_position_is_not_lost(given, current)
        owned = with_owner(given, file, current, self.files, adopts=self.adopts)
        differences = diff_job(owned, current)
        desired = without_repeated_state(owned, current)
        if is_half_created(current) and (inherited := self._with_former_pause(owned, given)) is not owned:
            owned = desired = inherited
            differences = diff_job(owned, current)
        kept = [] if desired is owned else [change for change in differences if change.path in PAUSE_PATHS]
        changes = [change for change in differences if change not in kept]
        if owned.state is None and current["paused_at"] is not None:
            kept = [Change(path="state", old="paused")]
        recorded = self._with_remembered_state(desired, given, current)
        chain = update_chain(desired, current, changes)
        steps = list(chain.steps)
        ends_with_update = bool(steps) and steps[-1]["operation"] == "update_job"
        if recorded is not desired:
            # The state is remembered last, so that the next apply repeats a pause or resume that fails.
            steps = [
                *(steps[:-1] if ends_with_update else steps),
                update_step(recorded, current if ends_with_update else desired.definition),
            ]
        # An operator may only pause and resume. A job with a credential is always written, even for a viewer's diff.
        is_optional = not changes or (recorded is not desired and not ends_with_update)
        chain = replace(chain, steps=steps, is_last_optional=is_optional)
        result: Result = "updated" if changes else "unchanged"
        only_remembers = recorded is not desired and not changes
        return Plan(chain=chain, result=result, changes=changes, kept=kept, only_remembers=only_remembers)

    def new_job(self, given: DesiredJob, file: str) -> DesiredJob:
        """Return the manifest of a new job with its source, and with the progress of a job that it replaces."""
        owned = with_owner(given, file, None, self.files, adopts=self.adopts)
        desired = self._with_remembered_state(owned, given, None)
        if former := self.predecessor(given):
            # Without --prune, the former job stays, and does its unfinished work itself.
            handover = self._handovers.get(former["job_id"]) or Handover(job=former)
            desired = replace(desired, request=handover.progress() | desired.request)
        return self._with_former_pause(desired, given)

    async def read_handovers(self, client: AsyncClient, formers: Sequence[Json]) -> None:
        """Read what the `formers` have done by now. Raises ClientError."""
        jobs, runs = list[Json](), OpenRuns()

        async def read(former: Json) -> None:
            jobs.append(await if_found(client.job(former["job_id"])) or former)

        await for_each(formers, read)
        await runs.read_jobs(client, jobs)
        self._handovers = {job["job_id"]: runs.handover(job, is_final=True) for job in jobs}

    def predecessor(self, given: DesiredJob) -> models.JobResponse | None:
        """Return the job of another team that has left the files, and has the name or former name of this one."""
        return self.leaving.get(given.renamed_from or "") or self.leaving.get(given.key[1])

    def _with_former_pause(self, desired: DesiredJob, given: DesiredJob) -> DesiredJob:
        former = self.predecessor(given)
        if former is None or former["paused_at"] is None or without_repeated_state(given, former).state == "active":
            return desired
        reason, until = former["pause_reason"], former.get("paused_until")
        return replace(desired, state="paused", pause_reason=reason, paused_until=until)

    def _with_remembered_state(self, desired: DesiredJob, given: DesiredJob, current: Json | None) -> DesiredJob:
        """An export is a copy, so its `state` says nothing about the file that owns the job."""
        return desired if is_export(given) and not self.adopts else with_remembered_state(desired, given, current)


def _check_position_is_not_lost(given: DesiredJob, current: models.JobResponse) -> None:
    """Raise Invalid if an export meets a job that would start from 1970, because an update sets no position."""
    if POSITION in given.request and not current.get(POSITION):
        message = "applies only to a new job, and this one has no position yet; delete it first, or remove this field"
        raise Invalid.of_field(POSITION, message)


def _keys_of(desired: DesiredJob) -> Collection[Key]:
    team, name = desired.key
    return {(team, name), (team, desired.renamed_from or name)}


async def create_plans(
    client: AsyncClient, new_jobs: Mapping[int, DesiredJob], dry_run: DryRun
) -> dict[int, Plan | Invalid | Refused]:
    """Return the plans of new jobs, without the work that deleted jobs of their names have done."""
    finite = {number: desired for number, desired in new_jobs.items() if can_complete(desired)}
    finite |= await _with_former_progress(client, finite, dry_run)
    plans: dict[int, Plan | Invalid | Refused] = {
        number: _create_plan(desired) for number, desired in new_jobs.items() if number not in finite
    }
    numbers = list(finite)
    async for place, result in dry_run.try_chains(client, [validation_chain(finite[number]) for number in numbers]):
        number = numbers[place]
        if rejected := rejection_of(result):
            plans[number] = with_finished_hint(rejected)
        elif (remaining := remaining_work(finite[number], result["job"])) is None:
            plans[number] = Plan(chain=Chain(finite[number], None, ()), result="completed", changes=[])
        else:
            # A job that completed under its former name is created without a tick. The cluster then remembers the new
            # name too, so that removing `renamed_from` does not repeat the work.
            has_completed = "finished" in finite[number].request and "finished" not in new_jobs[number].request
            plans[number] = _create_plan(remaining, "completed" if has_completed else "created")
    return plans


def _create_plan(desired: DesiredJob, result: Result = "created") -> Plan | Invalid:
    try:
        check_no_placeholders(desired)
    except Invalid as error:
        return error
    changes = diff_job(desired, None) if result == "created" else []
    return Plan(chain=create_chain(desired), result=result, changes=changes)


async def _with_former_progress(
    client: AsyncClient, jobs: Mapping[int, DesiredJob], dry_run: DryRun
) -> dict[int, DesiredJob]:
    """Return the renamed ones of the new jobs, with the work that was done under their former names."""
    renamed = [(number, desired) for number, desired in jobs.items() if desired.renamed_from]
    formers = [replace(one, request=one.request | {"name": one.renamed_from, "finished": True}) for _, one in renamed]
    updated = {}
    async for place, result in dry_run.try_chains(client, list(map(validation_chain, formers))):
        if "job" in result:  # An error that also applies to the new name is reported for that.
            number, desired = renamed[place]
            done = {"runs_used": result["job"].get("runs_used"), "finished": bool(result["job"].get("completed_at"))}
            updated[number] = replace(desired, request=desired.request | {k: v for k, v in done.items() if v})
    return updated
