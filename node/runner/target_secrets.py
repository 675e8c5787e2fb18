"""Resolve secret references in targets and notification receivers, using the secrets of the job's team.

Secrets are decrypted on the executing node, and read again when the attempt starts. A local read is sufficient, because
a claim is applied after every write that was acknowledged before it.
"""

from collections.abc import Callable, Mapping
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from typing import Any, Protocol
from weakref import WeakValueDictionary

import msgspec

from executor.base.credentials import credentials_in
from executor.base.interface import Outcome
from executor.base.masking import Masks, SecretValue, masked_paced
from executor.base.run_values import RunValues
from executor.base.secret_refs import expand, needs_expansion
from node.base.encryption import DecryptionError, MissingKey, SecretCipher
from node.interface.placeholders import path_of
from node.policy.sealing import DataKeys, describe_lost
from statemachine.model.records import Job, Notification, Secret
from statemachine.queries.read_view import ReadView
from statemachine.reader import StateReader


class SecretMissing(Exception):
    """A referenced secret does not exist or cannot be decrypted. The message says how to fix it."""


class ResolvedTarget(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A target with its secret references resolved, and the values to mask in its output."""

    target: Mapping[str, Any]
    names: tuple[str, ...] = ()
    masks: Masks
    """Its `values` are those of the secrets in `names`, and then the literal credentials."""

    def __repr__(self) -> str:
        return f"<ResolvedTarget with {self.names}>"

    @property
    def values(self) -> tuple[str, ...]:
        return self.masks.values

    async def mask_outcome(self, outcome: Outcome) -> Outcome:
        """Return the outcome with secret values masked in its detail."""
        if outcome.detail is None or not self.values:
            return outcome
        return replace(outcome, detail=await self.mask(outcome.detail))

    async def mask(self, text: str) -> str:
        """Return `text` with secret values masked."""
        return await masked_paced(text, self.values)


class SecretSource(Protocol):
    def secret_value(self, team: str, name: str) -> SecretValue:
        """Return the current value of a team's secret. Raises SecretMissing."""
        ...

    def opened(self, job: Job) -> Job:
        """Return a job with those of its sealed credentials that can be decrypted here."""
        ...


def resolve_target(
    target: Mapping[str, Any], value_of: Callable[[str], SecretValue], run: RunValues | None = None
) -> ResolvedTarget:
    """Substitute secrets and run values. Raises what `value_of` raises, or ValueError if the result is invalid."""
    values: dict[str, SecretValue] = {}

    def cached(name: str) -> str:
        if name not in values:
            values[name] = value_of(name)
        return values[name].text

    expanded = expand(target, cached, run)
    masks = Masks.of([*(one.text for one in values.values()), *credentials_in(target)])
    return ResolvedTarget(target=expanded, names=tuple(values), masks=masks)


class CachedSecrets:
    """Resolver that reads each secret once between two calls of `clear`, which is once for many attempts."""

    def __init__(self, source: SecretSource) -> None:
        self._source = source
        self._values: dict[tuple[str, str], SecretValue] = {}
        self._texts: dict[tuple[str, tuple[str, ...]], tuple[str, ...]] = {}

    def clear(self) -> None:
        self._values.clear()
        self._texts.clear()

    def resolve(self, job: Job, target: Mapping[str, Any], run: RunValues | None) -> ResolvedTarget:
        """Return the job's `target` with its credentials, secrets and `run`. Raises SecretMissing or ValueError."""
        if job.sealed:
            job = self._source.opened(job)
            if lost := [one for one in job.sealed if one.keys[0] == "target"]:
                raise SecretMissing(describe_lost(path_of(lost[0].keys)))
            target = msgspec.to_builtins(job.target)
        return resolve_target(target, partial(self._value, job.team), run)

    def is_current(self, team: str, resolved: ResolvedTarget) -> bool:
        """Return whether `resolve` would give the same result again."""
        texts = self._texts.get((team, resolved.names))
        if texts is None:
            try:
                texts = self._texts[team, resolved.names] = tuple(
                    self._value(team, name).text for name in resolved.names
                )
            except SecretMissing:
                return False
        return texts == resolved.masks.values[: len(texts)]

    def _value(self, team: str, name: str) -> SecretValue:
        if (team, name) not in self._values:
            self._values[team, name] = self._source.secret_value(team, name)
        return self._values[team, name]


class TargetSecrets:
    """Resolver of secret references."""

    def __init__(self, reader: StateReader, cipher: SecretCipher) -> None:
        self._reader = reader
        self._cipher = cipher
        self._decrypted: WeakValueDictionary[Secret, SecretValue] = WeakValueDictionary()
        """The values that are still in use."""

    def secret_value(self, team: str, name: str) -> SecretValue:
        with self._reader.read_view() as view:
            return self._decrypt(view.secret(team, name), team, name)

    def opened[Record: Job | Notification](self, record: Record, view: ReadView | None = None) -> Record:
        """Return a record with the credentials that this node can decrypt. The others stay in `sealed`."""
        if not record.sealed:
            return record
        with self._reader.read_view() if view is None else nullcontext(view) as current:
            return DataKeys(current, self._cipher).opened(record)

    def resolve(self, team: str, target: Mapping[str, Any]) -> ResolvedTarget:
        """Substitute the team's secrets into a target. Raises SecretMissing, or ValueError if the result is invalid."""
        if not needs_expansion(target):
            return ResolvedTarget(target=target, masks=Masks.of(()))
        with self._reader.read_view() as view:
            return resolve_target(target, lambda name: self._decrypt(view.secret(team, name), team, name))

    def referenced(self, view: ReadView, team: str, target: Mapping[str, Any]) -> tuple[dict[str, str], dict[str, str]]:
        """Return the values of the secrets that a target refers to, and the errors of the others, both by name."""
        values: dict[str, str] = {}
        errors: dict[str, str] = {}

        def value_of(name: str) -> str:
            try:
                values[name] = self._decrypt(view.secret(team, name), team, name).text
            except SecretMissing as error:
                errors[name] = str(error)
            return values.get(name, "")

        with suppress(ValueError):  # too large to fill, so it is never sent
            expand(target, value_of)
        return values, errors

    def values(self, job: Job) -> tuple[str, ...]:
        """Return the values to mask for a job: those of its target's secrets that exist, and its credentials."""
        with self._reader.read_view() as view:
            target = msgspec.to_builtins(self.opened(job, view).target)
            return *self.referenced(view, job.team, target)[0].values(), *credentials_in(target)

    def _decrypt(self, secret: Secret | None, team: str, name: str) -> SecretValue:
        if secret is None:
            raise SecretMissing(f"team {team} has no secret {name}; run `horae secret set {name} --team {team}`")
        if (known := self._decrypted.get(secret)) is not None:
            return known
        try:
            return self._decrypted.setdefault(secret, SecretValue.of(self._cipher.decrypt(secret)))
        except DecryptionError:
            raise SecretMissing(f"secret {name} of team {team} is corrupt; run `horae secret set` again") from None
        except MissingKey:
            raise SecretMissing(
                f"secret {name} of team {team} needs encryption key {secret.key}, which is not in this node's cluster "
                "secret file; restore that key, or run `horae secret set` again"
            ) from None
