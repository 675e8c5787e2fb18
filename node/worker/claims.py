"""The worker's copy of its own claims, read by the runner in place of the replicated state."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext

from executor.base.masking import SecretValue
from node.base.worker_protocol import Assigned, Update
from node.runner.assignment import with_other_members
from node.runner.target_secrets import SecretMissing
from statemachine.model.records import Backfill, ClusterPause, Job, Run, Scheduling, Session, Team

_RUNNING, _PAUSED = Scheduling(), Scheduling(pause=ClusterPause(since_ms=0))


class _Shared[K, V]:
    """Values that are kept only while a claim refers to them. The latest claim has the current value."""

    def __init__(self) -> None:
        self._entries: dict[K, tuple[V, int]] = {}

    def get(self, key: K) -> V | None:
        return entry[0] if (entry := self._entries.get(key)) else None

    def count(self, key: K, value: V, change: int) -> None:
        known, claims = self._entries.pop(key, (value, 0))
        if claims + change:
            self._entries[key] = value if change > 0 else known, claims + change


class Claims:
    """The claims of one worker. Implements RunnerSource, RunnerView, SecretSource and Callbacks."""

    def __init__(self) -> None:
        self._api_url, self._is_shared_url = "", False
        self.other_members: Sequence[str] = ()
        """The API addresses (HOST:PORT) of the members to which the worker is not connected."""
        self.incarnation = 0
        """The latest session for which all claims have arrived."""
        self._version = 0
        self._is_paused = False
        self._claims: dict[str, Assigned] = {}
        self._by_job: dict[str, dict[str, Assigned]] = {}
        """Claims by job ID and run ID, the most recently received last."""
        self._unconfirmed: set[str] = set()
        self._teams: _Shared[str, Team] = _Shared()
        self._backfills: _Shared[str, Backfill] = _Shared()
        self._secrets: _Shared[tuple[str, str], SecretValue | SecretMissing] = _Shared()

    def on_connected(self, api_url: str, *, is_shared: bool = False) -> None:
        """Expect all claims again. Those that do not arrive have ended."""
        self._api_url, self._is_shared_url = api_url, is_shared
        self._unconfirmed = set(self._claims)

    def apply(self, update: Update) -> Sequence[str]:
        """Apply an update, and return the run IDs of the claims that have ended."""
        self._version += 1
        self._is_paused = update.paused
        assigned = {claim.run.run_id: claim for claim in update.assigned}
        self._unconfirmed.difference_update(assigned)
        removed = [run_id for run_id in update.removed if run_id not in assigned]
        if update.complete:
            self.incarnation = update.incarnation
            removed += sorted(self._unconfirmed)
            self._unconfirmed = set()
        for run_id in (*removed, *assigned):
            self._remove(run_id)
        for run_id, claim in assigned.items():
            self._claims[run_id] = self._by_job.setdefault(claim.job.job_id, {})[run_id] = claim
            self._share(claim, 1)
        return removed

    def _remove(self, run_id: str) -> None:
        if (claim := self._claims.pop(run_id, None)) is not None:
            self._share(claim, -1)
            del self._by_job[claim.job.job_id][run_id]
            if not self._by_job[claim.job.job_id]:
                del self._by_job[claim.job.job_id]

    def _share(self, claim: Assigned, change: int) -> None:
        """Add (+1) or remove (-1) what the claim has in common with others."""
        team = claim.job.team
        self._teams.count(team, Team(team=team, weight=claim.weight), change)
        if claim.backfill is not None:
            self._backfills.count(claim.backfill.backfill_id, claim.backfill, change)
        for name, value in claim.secrets.items():
            self._secrets.count((team, name), SecretValue.of(value), change)
        for name, error in claim.secret_errors.items():
            self._secrets.count((team, name), SecretMissing(error), change)

    def _latest(self, job_id: str, version: int | None) -> Assigned | None:
        claims = reversed(self._by_job.get(job_id, {}).values())
        return next((claim for claim in claims if version in (None, claim.job.version)), None)

    # RunnerView

    def read_view(self) -> AbstractContextManager[Claims]:
        return nullcontext(self)

    def commit_id(self) -> int:
        return self._version

    def applied_index(self) -> int:
        """Return the number of updates so far, which orders events and reads as a log index does."""
        return self._version

    def claims_of(self, node: str, incarnation: int) -> Iterator[tuple[str, int]]:
        return iter([(run.run_id, run.token) for run in self._runs(incarnation)])

    def stops_of(self, node: str, incarnation: int) -> Iterator[tuple[str, int]]:
        return iter([(run.run_id, run.token) for run in self._runs(incarnation) if run.stop is not None])

    def _runs(self, incarnation: int) -> Iterator[Run]:
        return (claim.run for claim in self._claims.values() if claim.run.session == incarnation)

    def run(self, run_id: str) -> Run | None:
        return claim.run if (claim := self._claims.get(run_id)) else None

    def job(self, job_id: str) -> Job | None:
        return claim.job if (claim := self._latest(job_id, None)) else None

    def job_version(self, job_id: str, version: int) -> Job | None:
        return claim.job if (claim := self._latest(job_id, version)) else None

    def superseded_by(self, run: Run) -> int | None:
        return claim.superseded_by if (claim := self._claims.get(run.run_id)) else None

    def missing_grant(self, job: Job) -> str | None:
        return claim.denial if (claim := self._latest(job.job_id, job.version)) else None

    def backfill(self, backfill_id: str) -> Backfill | None:
        return self._backfills.get(backfill_id)

    def node_run_args(self, run_id: str) -> bytes | None:
        """Return the args that the gateway has copied from the run's parent."""
        run = self.run(run_id)
        return None if run is None else run.args

    def team(self, team: str) -> Team | None:
        return self._teams.get(team)

    def scheduling(self) -> Scheduling:
        return _PAUSED if self._is_paused else _RUNNING

    def session(self, node: str) -> Session | None:
        return None

    def sessions(self) -> Sequence[Session]:
        return ()

    def owned_buckets(self, node: str) -> Mapping[int, int]:
        return {}

    # Credentials

    def api_urls(self, view: object) -> tuple[str, ...]:
        return with_other_members(self._api_url, () if self._is_shared_url else self.other_members)

    def completion_token(self, run_id: str, fence_token: int) -> str | None:
        claim = self._claims.get(run_id)
        return claim.completion_token if claim is not None and claim.run.token == fence_token else None

    def opened(self, job: Job) -> Job:
        """Return the job as it is. The gateway has opened what it could, and a worker has no key."""
        return job

    def secret_value(self, team: str, name: str) -> SecretValue:
        value = self._secrets.get((team, name)) or SecretMissing(f"this worker has not received the secret {name}")
        if isinstance(value, SecretMissing):
            raise SecretMissing(str(value))
        return value
