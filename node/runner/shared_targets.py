"""Prepare a target once for all the jobs of a team that have it. Their args and the paths of their URLs may differ.

A shared target holds nothing but what each of those jobs would get by itself. It has no grant and no egress decision:
the runner checks the first when an attempt starts, and the executor the second when it connects.
"""

import sys
from collections import OrderedDict
from collections.abc import Hashable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from typing import Any

import msgspec
from msgspec.structs import replace

from executor.base import watchdog
from executor.base.credentials import credential_spans, credentials_in
from executor.base.interface import Executor, Prepared, PreparingExecutor
from executor.base.run_values import RunValues
from executor.http.request import NO_ARGS
from executor.http.urls import split_literal_path
from node.runner.target_secrets import CachedSecrets, ResolvedTarget, SecretMissing
from statemachine.model.records import Job
from statemachine.model.targets import CALL_TYPES, HttpTarget, Target

CACHED_BYTES_MAX = 128 * 1024 * 1024
"""Memory of the cached targets: about 70,000 plain ones."""
OVERHEAD_BYTES = 1_400
"""Memory of the Python objects of a target, without their texts."""
SECRET_OVERHEAD_BYTES = 400
KEPT_MS = 90_000
"""Time for which an unused target, and so its secrets, stays in memory. Enough for a job that runs every minute."""
EXPIRED_MAX = 4_096
"""Targets that are dropped at once: about 10 ms of work."""
_SOME_ARGS = b"{}"

_pack = msgspec.msgpack.Encoder().encode


@dataclass(kw_only=True, slots=True)
class SharedTarget:
    """A target in builtin types, without the path that `SharedTargets.find` returns beside it."""

    target: Mapping[str, Any] = field(repr=False)
    destination: str | None
    """The host and port of a target type that makes calls."""
    needs_secrets: bool
    """False if the target has no credentials, secret references or run values."""
    resolved: ResolvedTarget | None = None
    prepared: Prepared | None = field(default=None, repr=False)
    size_bytes: int
    """Estimated memory."""
    is_cached: bool = False
    """True if that counts towards CACHED_BYTES_MAX."""
    used_ms: int = 0


class SharedTargets:
    """The targets that are in use, least recently used first."""

    def __init__(self, secrets: CachedSecrets, executors: Mapping[str, Executor]) -> None:
        self._secrets = secrets
        self._preparing = {kind: one for kind, one in executors.items() if isinstance(one, PreparingExecutor)}
        self._cached: OrderedDict[Hashable, SharedTarget] = OrderedDict()
        self._cached_bytes = 0

    def find(self, job: Job, run_id: str, run_values: RunValues | None, used_ms: int) -> tuple[SharedTarget, str]:
        """Return a job's target with the current secrets, and the path that its URL lacks, or ""."""
        target, path = _split(job)
        # Whether there are args can decide whether a request has a body.
        args = NO_ARGS if job.args == NO_ARGS else _SOME_ARGS
        text = _pack((target, job.sealed))  # The target has only placeholders for the sealed credentials.
        key = job.team, text, args, run_values
        shared = self._cached.get(key)
        if shared is not None and self._is_current(job.team, shared):
            self._cached.move_to_end(key)
        else:
            self._drop(key)
            self.expire(used_ms, 2)  # Old targets leave faster than new ones arrive.
            job = replace(job, target=target)
            shared = _convert(job, text)
            with suppress(watchdog.Stalled):  # An attempt that is not prepared does this work itself.
                if not watchdog.pause_s(job.team):
                    watchdog.call(job.team, run_id, self._prepare, shared, job, args, run_values)
                    if run_values is None:
                        self._keep(key, shared)
        shared.used_ms = used_ms
        return shared, path

    def expire(self, now_ms: int, count: int = EXPIRED_MAX) -> None:
        """Drop up to `count` of the targets that have not been used for KEPT_MS."""
        for key, shared in list(islice(self._cached.items(), count)):
            if shared.used_ms <= now_ms - KEPT_MS:
                self._drop(key)

    def _is_current(self, team: str, shared: SharedTarget) -> bool:
        if shared.resolved is None:
            return not shared.needs_secrets
        return self._secrets.is_current(team, shared.resolved)

    def _keep(self, key: Hashable, shared: SharedTarget) -> None:
        """Cache a target if there is room. Evicting would leave no hit if a few more of them take turns than fit."""
        if self._cached_bytes + shared.size_bytes <= CACHED_BYTES_MAX:
            self._cached[key], shared.is_cached = shared, True
            self._cached_bytes += shared.size_bytes

    def _drop(self, key: Hashable) -> None:
        if (shared := self._cached.pop(key, None)) is not None:
            self._cached_bytes -= shared.size_bytes

    def _prepare(self, shared: SharedTarget, job: Job, args: bytes, run_values: RunValues | None) -> None:
        target = shared.target
        if shared.needs_secrets:
            try:
                shared.resolved = self._secrets.resolve(job, target, run_values)
            except SecretMissing, ValueError:  # The attempt reports it, unless it is corrected by then.
                return
            target = shared.resolved.target
            shared.size_bytes += 3 * len(_pack(target)) + SECRET_OVERHEAD_BYTES * len(shared.resolved.names)
        if (executor := self._preparing.get(target["type"])) is not None:
            shared.prepared = executor.prepare(target, args)


def _split(job: Job) -> tuple[Target, str]:
    """Take the path off a job's URL, unless something has to be inserted into it, escaped or masked."""
    target = job.target
    if not isinstance(target, HttpTarget) or credential_spans(target.url):
        return target, ""
    if job.sealed and any(one.keys == ("target", "url") for one in job.sealed):
        return target, ""
    origin, path = split_literal_path(target.url)
    return replace(target, url=origin), path


def _convert(job: Job, text: bytes) -> SharedTarget:
    target = msgspec.to_builtins(job.target)
    return SharedTarget(
        target=target,
        destination=sys.intern(job.target.canonical_destination() or "") if job.target_type in CALL_TYPES else None,
        needs_secrets=bool(job.sealed) or b"${" in text or bool(credentials_in(target)),
        size_bytes=OVERHEAD_BYTES + 3 * len(text),
    )
