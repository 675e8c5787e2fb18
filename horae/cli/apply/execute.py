"""Apply a set of documents, in a dry run or for real. A rejected document does not stop the others."""

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from horae.cli.apply.diff import DesiredJob, read_desired
from horae.cli.apply.documents import JOB, TEAM, declared, duplicates, job_keys, key_of, kind_of, used_teams
from horae.cli.apply.file_set import FileSet
from horae.cli.apply.ownership import file_of
from horae.cli.apply.plans import Key, Plan, Planner, create_plans
from horae.cli.apply.prune import Leftovers, find_leftovers
from horae.cli.apply.resource_writes import apply_resources
from horae.cli.apply.results import Results
from horae.cli.apply.teams import check_teams
from horae.cli.apply.writes import TRIES_MAX, DryRun, is_conflict, with_finished_hint, write_chains
from horae.cli.support.changes import StepResult, changed_credentials, rejection_of
from horae.cli.support.effects import effects_of
from horae.cli.support.manifests import STANDARD_INPUT, Document, ManifestError
from horae.cli.support.output import PROGRESS_MIN_ITEMS, progress
from horae_sdk import AsyncClient, NoQuorum, models
from node.interface.errors import Invalid

NAMES_LOOKED_UP_MAX = 50
"""With more new jobs, it takes fewer requests to list all jobs of the files."""


@dataclass
class Applier:
    """With `adopts`, the files become the owner of the existing jobs that they define. Methods raise ClientError."""

    documents: Sequence[Document]
    files: FileSet
    team: str | None
    adopts: bool
    new_teams: set[str] = field(default_factory=set)
    """The teams that the documents use, and that neither existed nor are declared."""

    def __post_init__(self) -> None:
        self.results = Results(self.documents)
        self.is_dry_run = False
        self._planner = Planner(files=self.files, adopts=self.adopts)
        self._manifests: dict[int, DesiredJob] = {}
        self._resources: list[int] = []
        self._prunes = False
        self._plans: dict[int, Plan] = {}

    async def read(self, client: AsyncClient) -> None:
        """Validate the documents. This comes before the other methods."""
        documents, repeated = self.documents, duplicates(self.documents)
        teams = {name for _, name in declared(documents, TEAM)}
        self.new_teams, misspelled = await check_teams(client, used_teams(documents), teams)
        for number, document in enumerate(documents):
            with self.results.rejections(number):
                if error := repeated.get(number) or misspelled.get((key_of(document) or [""])[0]):
                    raise error
                if kind_of(document) == JOB:
                    # The server checks for times in the past.
                    self._manifests[number] = read_desired(document.body, team=self.team, now_ms=0)
                else:
                    self._resources.append(number)

    async def find_leftovers(
        self, client: AsyncClient, elsewhere: Collection[Key | None], labels: Sequence[str]
    ) -> Leftovers:
        """Return the jobs that have left the files and are not defined `elsewhere`. Raises ManifestError."""
        self._prunes = True
        jobs = await self._listed(client)
        self._planner.jobs |= {(job["team"], job["name"]): job for job in jobs}
        return self._leftovers(jobs, elsewhere, labels)

    async def _hand_over(self, client: AsyncClient) -> None:
        """Plan the jobs that move to another team again, because the old ones have run on since the dry run."""
        formers = {}
        for number, desired in self._manifests.items():
            if former := self._planner.predecessor(desired):
                formers[former["job_id"]] = former
                self._plans.pop(number, None)
        await self._planner.read_handovers(client, list(formers.values()))

    async def _find_predecessors(self, client: AsyncClient) -> None:
        """Find the jobs that new ones replace in another team. Without --prune, nothing else needs the leftovers."""
        await self._planner.look_up(client, self._manifests.values())
        new = [desired for desired in self._manifests.values() if self._planner.jobs[desired.key] is None]
        names = {name for desired in new for name in (desired.key[1], desired.renamed_from) if name}
        if len(names) > NAMES_LOOKED_UP_MAX:
            jobs = await self._listed(client)
        else:
            jobs = [job for name in sorted(names) for job in await self._listed(client, name)]
        with suppress(ManifestError):
            self._leftovers(jobs, (), ())

    async def _listed(self, client: AsyncClient, name: str | None = None) -> list[models.JobResponse]:
        return [job for source in self.files.names async for job in client.all_jobs(source=source, name=name)]

    def _leftovers(
        self, jobs: Sequence[models.JobResponse], elsewhere: Collection[Key | None], labels: Sequence[str]
    ) -> Leftovers:
        defined = {*job_keys(self.documents), *elsewhere}
        found = find_leftovers(jobs, self.files, self.documents, defined=defined, team=self.team, labels=labels)
        counts = Counter(job["name"] for job in found.doomed)
        self._planner.leaving = {job["name"]: job for job in found.doomed if counts[job["name"]] == 1}
        return found

    async def run(self, client: AsyncClient, dry_run: DryRun | None) -> None:
        """Apply the teams, calendars and groups, then the jobs. The results replace those of an earlier dry run."""
        self.is_dry_run = dry_run is not None
        for number in (*self._resources, *self._manifests):
            self.results.pop(number, None)
        await apply_resources(client, self._resources, self.results, dry_run)
        if self._prunes:
            await self._hand_over(client)
        else:
            await self._find_predecessors(client)
        waiting = list(self._manifests)
        with progress("validating" if dry_run else "applying", len(waiting), min_total=PROGRESS_MIN_ITEMS) as advance:
            for _ in range(TRIES_MAX):
                await self._plan(client, [number for number in waiting if number not in self._plans], dry_run)
                await self._write(client, [number for number in waiting if number in self._plans], dry_run, advance)
                waiting = [number for number in waiting if number not in self.results]
        for number in waiting:
            self.results.refuse(number, Invalid.of_field("", "the job keeps being modified concurrently; try again"))

    async def _plan(self, client: AsyncClient, numbers: Sequence[int], dry_run: DryRun | None) -> None:
        """Give each manifest a plan, or record why it has none."""
        planner, new_jobs = self._planner, {}
        await planner.look_up(client, [self._manifests[number] for number in numbers])
        for number in numbers:
            given, file = self._manifests[number], self.documents[number].file
            with self.results.rejections(number):
                if current := planner.current(given):
                    self._plans[number] = planner.update_plan(given, file, current)
                else:
                    new_jobs[number] = planner.new_job(given, file)
        for number, plan in (await create_plans(client, new_jobs, dry_run or DryRun())).items():
            if isinstance(plan, Plan):
                self._plans[number] = plan
            else:
                self.results.refuse(number, plan)

    async def _write(
        self, client: AsyncClient, numbers: Sequence[int], dry_run: DryRun | None, advance: Callable[..., None]
    ) -> None:
        """Carry out plans. A plan whose job has changed since it was read is dropped, and gets no result."""
        busy = []
        for number in numbers:
            if self._plans[number].chain.steps:
                busy.append(number)
            else:
                self._accept(number, {})
        advance(len(numbers) - len(busy))
        async for place, result in write_chains(client, [self._plans[number].chain for number in busy], dry_run):
            number = busy[place]
            plan, rejected = self._plans[number], rejection_of(result)
            is_new = plan.chain.current is None
            if isinstance(rejected, NoQuorum):
                continue  # It is raised after the other results of its request.
            if rejected is not None and is_conflict(rejected, is_new=is_new):
                self._planner.forget(self._manifests[number])
                del self._plans[number]
                continue
            with self.results.rejections(number, plan.changes):
                if rejected is not None:
                    raise with_finished_hint(rejected) if is_new else rejected
                if is_new and dry_run is not None:
                    await dry_run.count_new_job(client, plan.chain.desired)
                self._accept(number, result)
            advance()

    def _accept(self, number: int, response: StepResult) -> None:
        plan = self._plans[number]
        before: Mapping[str, object] = plan.chain.current or {}
        version = response.get("version", before.get("version"))
        # Only the server can see that a credential has changed.
        credentials = changed_credentials(response)
        has_changed = plan.result == "unchanged" and not plan.only_remembers and version != before["version"]
        result = "updated" if has_changed or credentials else plan.result
        former = self._planner.predecessor(self._manifests[number])
        self.results.record(
            number,
            result,
            job_id=response.get("job_id", before.get("job_id")),
            version=version,
            changes=[*plan.changes, *credentials],
            kept=plan.kept,
            effective=response.get("effective", True),
            effects=effects_of(response) if result == "updated" else {},
            warnings=response.get("warnings", ()),
            replaces=None if former is None or result != "created" else f"{former['team']}/{former['name']}",
        )

    def former_sources(self) -> Counter[str | None]:
        """Return the number of adopted jobs by the name of their former source."""
        names = Counter[str | None]()
        for plan in self._plans.values():
            current, record = plan.chain.current, file_of(plan.chain.desired.definition["source"])
            if current is None or record is None or plan.result != "updated":
                continue
            former = file_of(current["source"])
            if former is None and current["source"] is None:
                names[None] += 1
            elif former is not None and former["name"] != record["name"]:
                names[former["name"]] += 1
        return names

    def other_owners(self) -> Counter[str]:
        """Return the number of jobs that another set of files can still prune, by a description of their file."""
        owners = Counter[str]()
        for number, plan in self._plans.items():
            record = file_of((plan.chain.current or {}).get("source"))
            is_export = self._manifests[number].definition["source"] is not None  # It names its owner itself.
            if not record or self.adopts or is_export or record["keys"][0] == STANDARD_INPUT:
                continue
            if not self.files.includes(record, self.documents[number].file):
                owners[f"{record['keys'][0]} in {record['name']}"] += 1
        return owners
