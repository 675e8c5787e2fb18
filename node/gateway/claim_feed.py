"""Replicate one worker's claims to it. This is the only cluster state that a worker receives."""

from collections.abc import Iterable, Set
from itertools import islice
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from executor.base import watchdog
from node.base.worker_protocol import Assigned, Update
from node.runner.assignment import Callbacks
from node.runner.target_secrets import TargetSecrets
from statemachine.model.records import DISCONNECTED, Run, RunKind, RunState, Session, Token
from statemachine.model.workers import WorkerSession, may_hold
from statemachine.queries.read_view import ReadView
from statemachine.store.keys import parse_run_id

UPDATE_CLAIMS_MAX = 64
"""Claims per update. Small, so that responses to renewals do not wait behind a burst of large jobs."""
_REFERENCE = b"${secret:"
"""Searching the encoded target for this is much cheaper than expanding it."""
_encode = msgspec.msgpack.Encoder().encode


class _Sent(NamedTuple):
    token: int
    session: int | None
    job_id: str
    is_stopping: bool


class ClaimFeed:
    """The difference between a worker's claims in the state and those sent on one connection. Performs no I/O.

    Events only mark claims as changed. What is sent is always read from the state.
    """

    def __init__(self, node: str, token: Token, *, secrets: TargetSecrets, callbacks: Callbacks) -> None:
        self._node = node
        self._token = token
        self._secrets = secrets
        self._callbacks = callbacks
        self._sent: dict[str, _Sent] = {}
        self._changed: dict[str, None] = {}
        self._removed: list[str] = []
        self._incarnation = 0
        self._status: tuple[int, bool, bool] | None = None
        """The last complete update's incarnation, liveness and pause."""

    @property
    def has_changes(self) -> bool:
        return bool(self._changed)

    def mark_runs(self, run_ids: Iterable[str]) -> None:
        self._changed.update(dict.fromkeys(run_ids))

    def mark_held(self, run_id: str) -> None:
        if run_id in self._sent:
            self._changed[run_id] = None

    def mark_jobs(self, job_ids: Set[str]) -> None:
        self.mark_runs(run_id for run_id, sent in self._sent.items() if sent.job_id in job_ids)

    def reconcile(self, view: ReadView) -> None:
        """Find the claims that have ended, and the changes whose events were lost."""
        session = self._own(view.session(self._node))
        claims: dict[str, tuple[int, int]] = {}
        if session is not None and session.teams:  # It holds claims.
            # Started attempts of an earlier session are adopted in batches, and the worker must keep them meanwhile.
            has_earlier = session.claims > session.held_due + session.held_ahead
            earlier = (DISCONNECTED, session.incarnation - 1) if has_earlier else ()
            for incarnation in (*earlier, session.incarnation):
                claims.update((key, (token, incarnation)) for key, token in view.claims_of(self._node, incarnation))
            stops = view.stops_of(self._node, session.incarnation)
            self.mark_runs(key for key, _ in stops if key in self._sent and not self._sent[key].is_stopping)
        self.mark_runs(key for key, claim in claims.items() if self._sent.get(key, ())[:2] != claim)
        for run_id in [run_id for run_id in self._sent if run_id not in claims]:
            self._remove(run_id)

    def next_update(self, view: ReadView) -> Update | None:
        """Return the next changes to send, or None if the worker is up to date."""
        session = view.session(self._node)
        incarnation, live = (0, False) if session is None else (session.incarnation, session.live)
        status = (incarnation, live, view.scheduling().pause is not None)
        if incarnation != self._incarnation:
            self._incarnation = incarnation
            self.reconcile(view)
        assigned = []
        for run_id in list(islice(self._changed, UPDATE_CLAIMS_MAX)):
            del self._changed[run_id]
            run = view.run(run_id)
            if run is not None and run_id not in self._sent and watchdog.pause_s(run.team):
                continue  # `reconcile` finds it again.
            if run is not None and self._own(session) is not None and (claim := self._assign(view, run)) is not None:
                self._sent[run_id] = _Sent(run.token, run.session, run.job_id, run.stop is not None)
                assigned.append(claim)
            elif run_id in self._sent:
                self._remove(run_id)
        if not assigned and not self._removed and status == self._status:
            return None
        removed, self._removed, complete = self._removed, [], not self._changed
        if complete:
            self._status = status
        return Update(
            assigned=assigned,
            removed=removed,
            paused=status[2],
            complete=complete,
            incarnation=incarnation,
            live=live,
            cluster_version=view.cluster_version(),
        )

    def _own(self, session: Session | None) -> WorkerSession | None:
        """Return the session if it was opened with this connection's token."""
        return session if isinstance(session, WorkerSession) and session.token_id == self._token.token_id else None

    def _remove(self, run_id: str) -> None:
        del self._sent[run_id]
        self._removed.append(run_id)

    def _assign(self, view: ReadView, run: Run) -> Assigned | None:
        """Return the run's claim, or None if this worker does not hold it."""
        is_held = run.node == self._node and run.session is not None and run.state in _HELD
        latest = view.job(run.job_id) if is_held and may_hold(self._token, run) else None
        if latest is None:
            return None
        job = latest if latest.version == run.job_version else view.job_version(run.job_id, run.job_version) or latest
        team, key = view.team(run.team), parse_run_id(run.run_id) if run.kind is RunKind.BACKFILL else None
        denial = view.missing_grant(job)
        if job.sealed and denial is None and job.version == run.job_version:
            job = self._secrets.opened(job, view)
        needs_secrets = denial is None and job.version == run.job_version and _REFERENCE in _encode(job.target)
        secrets: dict[str, str] = {}
        errors: dict[str, str] = {}
        try:
            if needs_secrets:
                target = msgspec.to_builtins(job.target)
                secrets, errors = watchdog.call(job.team, run.run_id, self._secrets.referenced, view, job.team, target)
        except watchdog.Stalled as stalled:
            denial = str(stalled)
        return Assigned(
            run=replace(run, args=view.node_run_args(run.run_id)) if run.kind is RunKind.NODE else run,
            job=replace(job, notify=None),  # It may hold a signing key that only the leader needs.
            weight=1 if team is None else team.weight,
            backfill=None if key is None else view.backfill(key.nonce),
            superseded_by=view.superseded_by(run),
            denial=denial,
            secrets=secrets,
            secret_errors=errors,
            completion_token=self._callbacks.completion_token(run.run_id, run.token),
        )


_HELD = (RunState.CLAIMED, RunState.RUNNING)
