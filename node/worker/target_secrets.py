"""Resolve secret references in targets and notification receivers, using the secrets of the job's team.

Secrets are decrypted on the executing node when the attempt starts. A local read is sufficient, because a claim is
applied after every write that was acknowledged before it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Any, Protocol

from executor.base.interface import Outcome, OutputSink
from executor.base.masking import MaskedOutput, masked_paced
from executor.base.secret_refs import expand, needs_expansion
from node.base.encryption import DecryptionError, MissingKey, SecretCipher
from statemachine.model.records import Secret
from statemachine.queries.read_view import ReadView
from statemachine.reader import StateReader


class SecretMissing(Exception):
    """A referenced secret does not exist or cannot be decrypted. The message says how to fix it."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ResolvedTarget:
    """A target with its secret references resolved, and the values to mask in its output."""

    target: Mapping[str, Any] = field(repr=False)
    values: tuple[str, ...] = field(default=(), repr=False)

    async def mask_outcome(self, outcome: Outcome) -> Outcome:
        """Return the outcome with secret values masked in its detail."""
        if outcome.detail is None or not self.values:
            return outcome
        return replace(outcome, detail=await self.mask(outcome.detail))

    @contextmanager
    def masking(self, output: OutputSink) -> Iterator[OutputSink]:
        """Yield a sink that masks the values before they reach `output`."""
        if not self.values:
            yield output
            return
        with closing(MaskedOutput(output, self.values)) as sink:
            yield sink

    async def mask(self, text: str) -> str:
        """Return `text` with secret values masked."""
        return await masked_paced(text, self.values)


class SecretResolver(Protocol):
    def resolve(self, team: str, target: Mapping[str, Any]) -> ResolvedTarget:
        """Substitute the team's secrets into a target. Raises SecretMissing, or ValueError if the result is invalid."""
        ...


def resolve_target(target: Mapping[str, Any], value_of: Callable[[str], str]) -> ResolvedTarget:
    """Substitute secrets into a target. Raises what `value_of` raises, or ValueError if the result is invalid."""
    values: dict[str, str] = {}

    def cached(name: str) -> str:
        if name not in values:
            values[name] = value_of(name)
        return values[name]

    return ResolvedTarget(target=expand(target, cached), values=tuple(values.values()))


class TargetSecrets:
    """Resolver of secret references."""

    def __init__(self, reader: StateReader, cipher: SecretCipher) -> None:
        self._reader = reader
        self._cipher = cipher

    def resolve(self, team: str, target: Mapping[str, Any]) -> ResolvedTarget:
        """Substitute the team's secrets into a target. Raises SecretMissing, or ValueError if the result is invalid."""
        if not needs_expansion(target):
            return ResolvedTarget(target=target)
        with self._reader.read_view() as view:
            return resolve_target(target, lambda name: self._decrypt(view.secret(team, name), team, name))

    def referenced(self, view: ReadView, team: str, target: Mapping[str, Any]) -> tuple[dict[str, str], dict[str, str]]:
        """Return the values of the secrets that a target refers to, and the errors of the others, both by name."""
        values: dict[str, str] = {}
        errors: dict[str, str] = {}

        def value_of(name: str) -> str:
            try:
                values[name] = self._decrypt(view.secret(team, name), team, name)
            except SecretMissing as error:
                errors[name] = str(error)
            return values.get(name, "")

        with suppress(ValueError):  # too large to fill, so it is never sent
            expand(target, value_of)
        return values, errors

    def values(self, team: str, target: Mapping[str, Any]) -> tuple[str, ...]:
        """Return the current values of the secrets that the target refers to, without those that are missing."""
        with self._reader.read_view() as view:
            return tuple(self.referenced(view, team, target)[0].values())

    def _decrypt(self, secret: Secret | None, team: str, name: str) -> str:
        if secret is None:
            raise SecretMissing(f"team {team} has no secret {name}; run `horae secret set {name} --team {team}`")
        try:
            return self._cipher.decrypt(secret)
        except DecryptionError:
            raise SecretMissing(f"secret {name} of team {team} is corrupt; run `horae secret set` again") from None
        except MissingKey:
            raise SecretMissing(
                f"secret {name} of team {team} needs encryption key {secret.key}, which is not in this node's cluster "
                "secret file; restore that key, or run `horae secret set` again"
            ) from None
