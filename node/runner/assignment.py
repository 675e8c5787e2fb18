"""Combine a claim with its job definition to build the assignment for an executor."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Protocol

import msgspec
from msgspec.structs import replace

from executor.base.interface import Assignment, Executor, Prepared, Remote
from executor.base.run_values import RunValues
from node.base.access_keys import completion_token
from node.base.clock import rfc3339
from node.base.config import NodeConfig
from node.cron.schedule import InvalidSchedule
from node.policy.timeline import schedule_of
from node.runner.concurrency_limit import ConcurrencyLimit
from node.runner.shared_targets import SharedTargets
from node.runner.target_secrets import CachedSecrets, ResolvedTarget
from node.runner.timers import ClaimKey
from node.runner.view import RunnerView
from statemachine.model.job_spec import Notify, concurrency_limit
from statemachine.model.limits import TIME_MS_MAX
from statemachine.model.records import Job, RunKind
from statemachine.model.targets import CALL_TYPES
from statemachine.protocol.events import RunClaimed
from statemachine.store.keys import parse_run_id, run_id_of

TIMEOUT_S_MIN = 0.001
"""Timeout of an attempt whose run deadline has already passed."""
OVERHEAD_BYTES = 2_400
"""Memory of the Python objects of a definition and an attempt, without their texts."""

FlowKey = tuple[str, str, str | None]
"""A team, a target type and a destination."""

_pack = msgspec.msgpack.Encoder().encode


class Definition(msgspec.Struct, kw_only=True, gc=False):
    """The version of a job that one claim runs, with its target converted to builtin types."""

    job: Job
    target: Mapping[str, Any]
    needs_secrets: bool = True
    """False if the target is known to have no credentials, secret references or run values."""
    run_values: RunValues | None = None
    """Set if the target has run values."""
    resolved: ResolvedTarget | None = None
    """The target with the secrets as they were when it was read. Check that they are current before using it."""
    prepared: Prepared | None = None
    """The executor's work for the job's own args and for `resolved`, if any."""
    size_bytes: int = 0
    """Estimated memory."""
    destination: str | None = None
    """The host and port of a target type that makes calls."""

    def __repr__(self) -> str:
        return f"<Definition of {self.job.job_id}>"  # The target may hold a secret.

    @property
    def kind(self) -> str:
        return str(self.target["type"])


class ClaimedAttempt(msgspec.Struct, kw_only=True, eq=False, gc=False):
    """A claim together with everything needed to start its attempt."""

    claim: RunClaimed
    definition: Definition
    args: bytes
    api_urls: tuple[str, ...] = ()
    """Base URLs at which targets reach the API, as of the time when the claim became due."""
    completion_token: str | None = None
    """Credential for asynchronous completion."""
    weight: int = 1
    """The team's weight when the claim became due."""
    arrived_due: bool = False
    """True if the claim was not made ahead of time."""
    queued_ms: int = 0
    """Wall time since which the attempt has waited for a slot on this node."""
    drift_fraction: float = 0.0
    """Fraction by which the lease is shortened, in case this node's clock runs slower than the leader's."""
    remote: Remote | None = None
    """Set before the start of an attempt that a RemoteExecutor runs."""
    notify: Notify | None = None
    """The job's notification settings, or its team's if it has none."""
    limit: ConcurrencyLimit | None = None
    """The limit of its destination, once it is due."""
    # The remaining fields are derived from the claim and the definition.
    key: ClaimKey = ClaimKey("", 0)
    team: str = ""
    kind: str = ""
    flow: FlowKey = ("", "", None)
    start_by_ms: int | None = None
    """The start deadline or the end of the group's start window, whichever is first."""
    _tick_gap_ms: int | None = None
    _template: Assignment | None = None

    def __post_init__(self) -> None:
        self.key = ClaimKey(self.claim.run_id, self.claim.token)
        self.team = self.definition.job.team
        self.kind = self.definition.kind
        self.flow = self.team, self.kind, self.definition.destination
        self.start_by_ms = self.claim.start_by_ms
        if (turn := self.claim.turn) is not None and turn.until_ms is not None:
            self.start_by_ms = min(turn.until_ms, self.start_by_ms or turn.until_ms)

    def __repr__(self) -> str:
        return f"<ClaimedAttempt {self.claim.run_id} attempt {self.claim.attempt}>"  # Several fields are secret.

    @property
    def log_fields(self) -> dict[str, object]:
        """Structured logging fields for this attempt."""
        return {"run_id": self.claim.run_id, "job_id": self.claim.job_id, "attempt": self.claim.attempt}

    @property
    def is_call_under_lock(self) -> bool:
        """Whether this is an HTTP or gRPC call under a concurrency limit of one, of its group or its job."""
        job, turn = self.definition.job, self.claim.turn
        is_locked = concurrency_limit(job, job.overlap_policy) == 1 or (turn is not None and turn.is_lock)
        return is_locked and self.kind in CALL_TYPES

    @property
    def tolerates_loss(self) -> bool:
        """Whether a call that gets no answer only uses up a retry."""
        claim = self.claim
        return claim.attempt < claim.attempts_max and not (claim.commit_start or self.is_call_under_lock)

    def tick_gap_ms(self) -> int:
        """Return the time from this run's tick to the job's next, or TIME_MS_MAX if it has none. Cached."""
        if self._tick_gap_ms is None:
            job, due_ms = self.definition.job, self.claim.due_ms
            try:
                next_ms = schedule_of(job).next(due_ms)
            except InvalidSchedule:  # such as a time zone that this machine lacks
                next_ms = due_ms
            self._tick_gap_ms = TIME_MS_MAX if next_ms is None else next_ms - due_ms
        return self._tick_gap_ms

    def assignment(self, started_ms: int, traceparent: str | None = None) -> Assignment:
        """Return the executor's input. The timeout is the attempt timeout or the run's remaining time, if shorter."""
        template, end_by_ms = self._template or self.prepare(), self.claim.end_by_ms
        if end_by_ms is not None:
            left_s = max((end_by_ms - started_ms) / 1000, TIMEOUT_S_MIN)
            template = replace(template, timeout_s=min(template.timeout_s, left_s))
        return replace(
            template, started_ms=started_ms, api_urls=self.api_urls, traceparent=traceparent, remote=self.remote
        )

    def prepare(self) -> Assignment:
        """Build and keep the part of the assignment that is known before the start."""
        job = self.definition.job
        self._template = Assignment(
            run_id=self.claim.run_id,
            job_id=self.claim.job_id,
            attempt=self.claim.attempt,
            fence_token=self.claim.token,
            due_at=rfc3339(self.claim.due_ms),
            target=self.definition.target,
            args=self.args,
            timeout_s=job.timeout_s,
            started_ms=0,
            completion_token=self.completion_token,
            may_redeliver=not self.claim.commit_start,
            tolerates_loss=self.tolerates_loss,
            lease_s=job.lease_s * (1 - self.drift_fraction),
            kill_grace_s=job.kill_grace_s,
            prepared=self.definition.prepared if self.args is job.args else None,
        )
        return self._template


class Callbacks(Protocol):
    """The addresses and the credential with which a target completes an attempt asynchronously."""

    def api_urls(self, view: RunnerView) -> tuple[str, ...]: ...

    def completion_token(self, run_id: str, fence_token: int) -> str | None: ...


@dataclass(frozen=True, slots=True)
class MemberCallbacks:
    """The `Callbacks` of a member, which signs completion tokens with the cluster secret."""

    config: NodeConfig
    members: Callable[[], Iterable[str]]
    """Returns the ids of the cluster's members."""

    def other_addresses(self, view: RunnerView) -> tuple[str, ...]:
        """Return the API addresses (HOST:PORT) of the other members, live ones first, or none behind a proxy."""
        others = () if self.config.public_url else (one for one in self.members() if one != self.config.node)
        sessions = sorted(filter(None, map(view.session, others)), key=lambda session: not session.live)
        return tuple(session.http for session in sessions)

    def api_urls(self, view: RunnerView) -> tuple[str, ...]:
        return with_other_members(self.config.api_url, () if self.config.callback_url else self.other_addresses(view))

    def completion_token(self, run_id: str, fence_token: int) -> str | None:
        keyring = self.config.keys.keyring
        return None if keyring is None else completion_token(keyring.cluster_secret.primary, run_id, fence_token)


def with_other_members(api_url: str, addresses: Iterable[str]) -> tuple[str, ...]:
    """Return one member's base URL, followed by those of the members at `addresses`, which use the same scheme."""
    scheme = api_url.partition("://")[0]
    return api_url, *(f"{scheme}://{address}" for address in addresses)


class AttemptBuilder:
    """Builder of attempts from claims."""

    def __init__(
        self,
        callbacks: Callbacks,
        secrets: CachedSecrets,
        *,
        executors: Mapping[str, Executor] | None = None,
        drift_fraction: float = 0.0,
    ) -> None:
        self.targets = SharedTargets(secrets, executors or {})
        self._drift_fraction = drift_fraction
        self._callbacks = callbacks

    def build(self, view: RunnerView, claim: RunClaimed) -> ClaimedAttempt | None:
        """Return the attempt for a claim, or None if its job version is no longer stored."""
        job = view.job_version(claim.job_id, claim.job_version)
        if job is None:
            return None
        definition = self._define(job, claim)
        if job.target.survives_restart and not claim.commit_start:  # The run's target type has changed.
            claim = replace(claim, commit_start=True)
        args = _args_override(view, claim) or job.args
        return ClaimedAttempt(
            claim=claim,
            definition=definition,
            args=args,
            completion_token=self._completion_token(definition, claim),
            drift_fraction=self._drift_fraction,
        )

    def build_started(self, view: RunnerView, claim: RunClaimed, kind: str) -> ClaimedAttempt:
        """Return a started attempt for attaching. If it outlived its job version, the latest sets its retry delay."""
        job = view.job_version(claim.job_id, claim.job_version) or view.job(claim.job_id)
        assert job is not None, "a job's record outlives its runs"
        definition = Definition(job=job, target={"type": kind})
        return ClaimedAttempt(claim=claim, definition=definition, args=job.args)

    def _completion_token(self, definition: Definition, claim: RunClaimed) -> str | None:
        """Return a completion token for HTTP targets, the only type that can complete asynchronously."""
        return self._callbacks.completion_token(claim.run_id, claim.token) if definition.kind == "http" else None

    def _define(self, job: Job, claim: RunClaimed) -> Definition:
        run_values = _run_values(claim) if job.has_run_values else None
        shared, path = self.targets.find(job, claim.run_id, run_values, claim.release_ms)
        resolved, prepared = shared.resolved, shared.prepared
        return Definition(
            job=job,
            target=_with_path(shared.target, path),
            needs_secrets=shared.needs_secrets,
            run_values=run_values,
            resolved=resolved and replace(resolved, target=_with_path(resolved.target, path)),
            prepared=prepared and prepared.varied(path, job.args),
            size_bytes=OVERHEAD_BYTES + len(_pack(job)) + (0 if shared.is_cached else shared.size_bytes),
            destination=shared.destination,
        )


def _with_path(target: Mapping[str, Any], path: str) -> Mapping[str, Any]:
    return {**target, "url": target["url"] + path} if path else target


def _run_values(claim: RunClaimed) -> RunValues:
    return RunValues(
        id=claim.run_id,
        attempt=str(claim.attempt),
        due_at=rfc3339(claim.due_ms),
        previous_success_due_at=rfc3339(claim.previous_success_ms or 0),
        fence_token=str(claim.token),
    )


def _args_override(view: RunnerView, claim: RunClaimed) -> bytes | None:
    """Return the args override of a manual or backfill run. Scheduled runs have none and cost no read."""
    if claim.run_id == run_id_of(claim.job_id, claim.due_ms):
        return None
    key = parse_run_id(claim.run_id)
    if key is not None and key.kind is RunKind.NODE:
        return view.node_run_args(claim.run_id)
    owner = view.backfill(key.nonce) if key is not None and key.kind is RunKind.BACKFILL else view.run(claim.run_id)
    return None if owner is None else owner.args
