"""Match entries to the jobs of earlier imports, and create, update or delete jobs through the API."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from horae.cli.apply.diff import DesiredJob, read_desired
from horae.cli.apply.plans import KnownJobs, Plan, create_plans
from horae.cli.apply.report import COMPLETED, NEW_TEAM
from horae.cli.apply.teams import check_teams
from horae.cli.apply.writes import (
    TRIES_MAX,
    VERSION_CONFLICT,
    Chain,
    DryRun,
    errors_of,
    format_errors,
    is_conflict,
    with_finished_hint,
    write_chains,
)
from horae.cli.imports.entry import Imported, Outcome, Scope
from horae.cli.imports.merge import digest, digests_of, merge, stored_digests
from horae.cli.imports.options import ImportOptions
from horae.cli.support.api import for_each
from horae.cli.support.changes import (
    StepResult,
    changed_credentials,
    if_unchanged,
    rejection_of,
    send_steps,
    step,
    try_steps,
)
from horae.cli.support.effects import effects_of
from horae.cli.support.output import Json
from horae_sdk import AsyncClient, NoQuorum, Refused
from httpapi.formats.job_definition import NEW_SECRET, Change
from node.interface.errors import Invalid
from statemachine.model.job_spec import Notify
from statemachine.model.limits import NAME_LENGTH_MAX

SUFFIX_LENGTH = 6
MODIFIED = "the job was modified during the import; run the import again"
UPGRADE_REQUIRED = "urn:horae:error:upgrade-required"


def manifest_of(entry: Imported, name: str | None) -> dict[str, Any]:
    """Return the manifest of a valid entry, with its source. Raises Invalid."""
    assert entry.body is not None
    digests = digests_of(read_desired(entry.body, team=None, now_ms=0))
    source = {"name": entry.source, "keys": [entry.key, *entry.aliases], "digests": digests}
    return entry.body | {"name": name, "source": source}


def desired_job(entry: Imported, name: str | None) -> DesiredJob:
    """Return the validated `manifest_of` an entry. Raises Invalid."""
    if entry.desired is None or entry.desired.key[1] != name:
        # An existing job may have times in the past. Those of a new job are checked when it is created.
        entry.desired = read_desired(manifest_of(entry, name), team=None, now_ms=0)
    return entry.desired


def origin_key(origin: str, key: str) -> str:
    """Return the alias that records which file an entry was read from."""
    return digest([origin, key])


def _is_from(job: Json, origins: Iterable[str | None]) -> bool:
    key, *aliases = job["source"]["keys"]
    return any(origin_key(origin, key) in aliases for origin in origins if origin)


def name_duplicates(outcomes: Sequence[Outcome]) -> None:
    """Add a suffix to all new jobs that want the same name, so that their order does not matter."""
    new = [item for item in outcomes if item.job is None and item.result != "refused"]
    counts = Counter((item.team, item.name) for item in new)
    for item in new:
        if counts[item.team, item.name] > 1:
            item.name = _with_suffix(item, 0)


def _with_suffix(item: Outcome, number: int) -> str:
    entry = item.entry
    assert entry is not None and entry.body is not None
    suffix = digest([entry.source, entry.key, number])[:SUFFIX_LENGTH]
    return f"{entry.body['name'][: NAME_LENGTH_MAX - SUFFIX_LENGTH - 1]}-{suffix}"


def _stored_keys(entries: Sequence[Imported], jobs: Iterable[Json]) -> dict[str, list[str]]:
    """Return each job's keys by its ID, with the present keys of the entries in place of their former ones."""
    present: dict[tuple[str, str], str] = {}
    for entry in entries:
        pairs = zip(entry.former_keys, (entry.key, *entry.aliases), strict=False)
        present |= {(entry.source, former): key for former, key in pairs}
    present |= {(entry.source, key): key for entry in entries for key in (entry.key, *entry.aliases)}
    return {
        job["job_id"]: [present.get((job["source"]["name"], key), key) for key in job["source"]["keys"]] for job in jobs
    }


def match(outcomes: Sequence[Outcome], jobs: Iterable[Json], stored_keys: Mapping[str, Sequence[str]]) -> list[Json]:
    """Give each entry the job of its team and source that has its key, and return the jobs without an entry.

    The remaining entries are matched by one alias after the other, but only if a single entry and job share it.
    """
    left = {job["job_id"]: job for job in jobs}
    entries = [(item, item.entry, (item.entry.key, *item.entry.aliases)) for item in outcomes if item.entry]
    for level in range(max((len(keys) for _, _, keys in entries), default=0)):
        groups: dict[tuple[str, ...], tuple[list[Outcome], list[Json]]] = defaultdict(lambda: ([], []))
        for item, entry, keys in entries:
            if item.job is None and level < len(keys):
                groups[item.team, entry.source, keys[level]][0].append(item)
        for job_id, job in left.items():
            if level < len(stored_keys[job_id]):
                groups[job["team"], job["source"]["name"], stored_keys[job_id][level]][1].append(job)
        for items, candidates in groups.values():
            # Several jobs have the same key if one was exported and copied. The oldest is the original.
            if items and candidates and (level == 0 or len(items) == len(candidates) == 1):
                items[0].job, items[0].name = candidates[0], candidates[0]["name"]
                for job in candidates:
                    del left[job["job_id"]]
    return list(left.values())


@dataclass(kw_only=True)
class Reconciler:
    """The requests of one import. The methods record results in the outcomes, and raise ClientError."""

    client: AsyncClient
    options: ImportOptions

    def __post_init__(self) -> None:
        self._dry_run = DryRun() if self.options.dry_run else None

    async def apply(self, outcomes: list[Outcome], scope: Scope) -> None:
        """Create or update the job of each valid entry, and append an outcome for each job that has no entry."""
        entries = [item.entry for item in outcomes if item.entry is not None]
        complete = {*scope.sources, *(entry.source for entry in entries if entry.update_error is None)}
        jobs: dict[str, Json] = {}
        for source in sorted({*scope.sources, *(entry.source for entry in entries)}):
            jobs |= {job["job_id"]: job async for job in self.client.all_jobs(source=source)}
        stored_keys = _stored_keys(entries, jobs.values())
        left = match(outcomes, [job for job in jobs.values() if not _is_of_other_machine(job, scope)], stored_keys)
        name_duplicates(outcomes)
        self._warn_about_other_teams(outcomes, left, stored_keys)
        new_teams, misspelled = await check_teams(self.client, Counter(item.team for item in outcomes))
        for item in (item for item in outcomes if item.team in misspelled):
            item.result, item.errors = "refused", error_lines(misspelled[item.team])
        valid = [item for item in outcomes if item.result != "refused"]
        teams = {item.team for item in outcomes} | ({scope.team} if scope.sources else set())
        keys = {(entry.source, entry.key) for entry in entries}
        shared = {entry.source for entry in entries} - complete
        origins = {entry.origin for entry in entries}
        outcomes += [
            Outcome(entry=None, team=job["team"], name=job["name"], result="disappeared", job=job)
            for job in left
            if job["team"] in teams
            and (job["source"]["name"] not in shared or _is_from(job, origins))
            and (job["source"]["name"], stored_keys[job["job_id"]][0]) not in keys
            and not (job["source"]["name"] in scope.unread or _is_from(job, scope.unread))
        ]
        await self._save(valid)
        for item in valid:
            if item.entry and item.result == "created" and item.team in new_teams:
                new_teams.remove(item.team)
                item.entry.notes.append(NEW_TEAM.format(item.team))

    async def prune(self, outcomes: Sequence[Outcome]) -> None:
        """Delete the jobs, unless they have changed since they were read."""
        jobs = [item.job or {} for item in outcomes]
        steps = [if_unchanged(step("delete_job", job), job) for job in jobs]
        if self.options.dry_run:
            for item, result in zip(outcomes, await try_steps(self.client, steps), strict=True):
                _record_deletion(item, result)
            return
        remaining = iter(outcomes)
        async for result in send_steps(self.client, steps):
            _record_deletion(next(remaining), result)

    def _warn_about_other_teams(
        self, outcomes: Sequence[Outcome], jobs: Sequence[Json], stored_keys: Mapping[str, Sequence[str]]
    ) -> None:
        by_key = {(job["source"]["name"], stored_keys[job["job_id"]][0]): job for job in jobs}
        for item in outcomes:
            if item.entry and item.job is None and (job := by_key.get((item.entry.source, item.entry.key))):
                item.entry.notes.append(f"also imported as {job['team']}/{job['name']}; both jobs will run")

    async def _save(self, outcomes: Sequence[Outcome]) -> None:
        """Create or update the jobs. An outcome that is still `not_tried` after its write is planned again."""
        waiting = outcomes
        for _ in range(TRIES_MAX):
            plans = self._update_plans([item for item in waiting if item.job is not None])
            plans |= await self._create_plans([item for item in waiting if item.job is None])
            await self._write(plans)
            waiting = [item for item in waiting if item.result == "not_tried"]
        for item in waiting:
            item.result, item.errors = "refused", [MODIFIED]

    async def _create_plans(self, outcomes: Sequence[Outcome]) -> dict[Outcome, Plan]:
        """Return the plans of new jobs. An outcome that needs none gets its result."""
        named = await self._find_free_names(outcomes)
        items, plans = list(named), {}
        found = await create_plans(self.client, dict(enumerate(named.values())), self._dry_run or DryRun())
        for number, plan in sorted(found.items()):
            item = items[number]
            if not isinstance(plan, Plan):
                _reject(item, plan)
            elif plan.result == "completed":
                _entry_of(item).notes.append(f"not created again: {COMPLETED}")
                item.result = "completed"
            else:
                plans[item] = plan
        return plans

    async def _find_free_names(self, outcomes: Sequence[Outcome]) -> dict[Outcome, DesiredJob]:
        """Return the manifests of new jobs, with a suffix for each name that another job has."""
        known, manifests = KnownJobs(), dict[Outcome, DesiredJob]()
        unchecked, number = outcomes, 0
        while unchecked:
            wanted, unchecked = {item: desired_job(_entry_of(item), item.name) for item in unchecked}, []
            await known.look_up(self.client, wanted.values())
            for item, desired in wanted.items():
                try:
                    taken = known.current(desired)
                except Refused as rejected:
                    _reject(item, rejected)
                    continue
                if taken is None:
                    manifests[item] = desired
                elif digest(taken["source"]) == digest(desired.definition["source"]):
                    item.job, item.result = taken, "unchanged"  # A concurrent import created it.
                else:
                    _entry_of(item).notes.append(_name_note(taken, desired))
                    item.name = _with_suffix(item, number)
                    unchecked.append(item)
            number += 1
        return {item: manifests[item] for item in outcomes if item in manifests}

    def _update_plans(self, outcomes: Sequence[Outcome]) -> dict[Outcome, Plan]:
        """Return the plans of existing jobs. An outcome that needs none gets its result."""
        plans = {}
        for item in outcomes:
            try:
                plan = self._update_plan(item)
            except Invalid as invalid:
                _reject(item, invalid)
                continue
            if plan is not None and plan.chain.steps:
                plans[item] = plan
            elif plan is not None:
                _accept(item, plan, {})
        return plans

    def _update_plan(self, item: Outcome) -> Plan | None:
        """Return the plan of an existing job, or record why it must not be updated. Raises Invalid."""
        entry, job = _entry_of(item), item.job
        assert job is not None
        desired = desired_job(entry, item.name)
        source = desired.request["source"]
        may_update = entry.update_error is None or _is_from(job, [entry.origin])
        if not may_update and source["digests"] != stored_digests(desired, job):
            item.result, item.errors = "refused", [f"differs from job {item.name}; {entry.update_error}"]
            return None
        merged = merge(desired, job, on_conflict=self.options.on_conflict)
        item.kept, item.conflicts = merged.kept, merged.conflicts
        if merged.conflicts:
            item.result = "conflict"
            return None
        if desired.has_secret and not may_update:
            # An unrelated input can differ in nothing but a credential.
            merged.patch = {}
            entry.notes.append(f"its credentials were not compared with those of {item.name}; {entry.update_error}")
        steps = []
        is_moved = entry.key != job["source"]["keys"][0] or (may_update and source["keys"] != job["source"]["keys"])
        if merged.patch or source["digests"] != job["source"]["digests"] or is_moved:
            digests = dict.fromkeys(job["source"]["digests"]) | source["digests"]
            steps.append(step("patch_job", job, merged.patch | {"source": source | {"digests": digests}}))
        if merged.resumes:
            steps.append(step("resume_job", job))
        return Plan(chain=Chain(desired, job, steps), result="updated", changes=merged.changes)

    async def _write(self, plans: Mapping[Outcome, Plan]) -> None:
        """Carry out plans. A new job whose name was taken meanwhile gets no result."""
        items, with_secrets = list(plans), []
        async for place, result in write_chains(self.client, [plan.chain for plan in plans.values()], self._dry_run):
            item = items[place]
            chain = plans[item].chain
            if (rejected := await self._rejection(chain, result)) is not None:
                _reject(item, rejected)
            elif "problem" not in result:
                _accept(item, plans[item], result)
                if chain.current and chain.desired.has_secret and result.get("version", 0) > chain.current["version"]:
                    with_secrets.append((item, chain.current))
        await for_each(with_secrets, lambda pair: self._add_changed_credentials(*pair))

    async def _rejection(self, chain: Chain, result: StepResult) -> Invalid | Refused | None:
        """Return the error to report for a chain's result, if there is one."""
        rejected = rejection_of(result)
        if chain.current is not None:
            return rejected
        if rejected is not None:
            return None if is_conflict(rejected, is_new=True) else with_finished_hint(rejected)
        try:
            if self._dry_run is not None:
                await self._dry_run.count_new_job(self.client, chain.desired)
        except (Invalid, Refused) as error:
            return error
        return None

    async def _add_changed_credentials(self, item: Outcome, before: Json) -> None:
        """Ask the server which credentials an update has replaced, because only it can compare them."""
        assert item.job is not None
        versions = {"from_version": before["version"], "to_version": item.job["version"]}
        found = await self.client.diff_job(before["job_id"], **versions)
        if credentials := [Change(**change) for change in found["changes"] if change.get("new") == NEW_SECRET]:
            item.changes, item.result = [*item.changes, *credentials], "updated"


def _entry_of(item: Outcome) -> Imported:
    assert item.entry is not None
    return item.entry


def _accept(item: Outcome, plan: Plan, result: StepResult) -> None:
    current = plan.chain.current
    item.changes = [*plan.changes, *changed_credentials(result)]
    item.job = {**(current or {}), **result} or None
    item.result = "created" if current is None else "updated" if item.changes else "unchanged"


def _reject(item: Outcome, rejected: Invalid | Refused) -> None:
    """Record a rejection. Like cron on a machine without mail, a job still runs if the nodes cannot send any."""
    if isinstance(rejected, NoQuorum):
        return  # It is raised after the other results of its request.
    entry = _entry_of(item)
    assert entry.body is not None
    notify = entry.body.get("notify") or {}
    if not (notify.get("to") and all(error.path.startswith("notify.to[") for error in errors_of(rejected))):
        item.result, item.errors = "refused", error_lines(rejected)
        return
    entry.notes.append(f"imported without notify.to, until you import it again: {error_lines(rejected)[0]}")
    del entry.body["notify"]
    entry.desired = None
    if notify.get("url"):
        events = notify.get("on", Notify().on)
        entry.body["notify"] = notify | {"to": [], "on": [name for name in events if name != "output"]}


def _record_deletion(item: Outcome, result: StepResult) -> None:
    rejected = rejection_of(result)
    if rejected is None:
        item.result, item.job = "pruned", {**(item.job or {}), **effects_of(result)}
    elif not isinstance(rejected, NoQuorum):
        item.result, item.errors = "refused", error_lines(rejected)


def _is_of_other_machine(job: Json, scope: Scope) -> bool:
    imported = {path: value for path, value in job["source"]["digests"].items() if path.startswith("run_on.")}
    wanted = {f"run_on.{name}": digest(value) for name, value in scope.run_on.items()}
    return bool(imported and wanted) and imported != wanted


def _name_note(job: Json, desired: DesiredJob) -> str:
    origin = "was not imported" if job["source"] is None else f"comes from {job['source']['name']}"
    note = f"the name {job['name']} is taken by a job that {origin}, which stays as it is"
    return f"{note}. It does the same work, and both jobs will run" if _is_same_work(job, desired) else note


def _is_same_work(job: Json, desired: DesiredJob) -> bool:
    ours, theirs = (one["target"].get("argv", one["target"]) for one in (desired.definition, job))
    return digest(ours) == digest(theirs)


def error_lines(rejected: Invalid | Refused) -> list[str]:
    """Return one message for each field that the client or the server rejected."""
    if isinstance(rejected, Refused) and rejected.status == VERSION_CONFLICT:
        return [MODIFIED]
    if isinstance(rejected, Refused) and rejected.problem.get("type") == UPGRADE_REQUIRED:
        return [rejected.detail]  # Unlike the field error, it has the remedy.
    return format_errors(rejected)
