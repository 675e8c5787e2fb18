"""What attempts and notifications are given in the place of references to secrets: opened at the node that makes them,
at the moment of their beginning, from the secrets of the job's own team.

What this node has applied is enough: a claim comes after all that was acknowledged before it was made."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Any, Protocol

from executor.base.interface import Outcome, OutputSink
from executor.base.masking import MaskedOutput, masked_paced
from executor.base.secret_refs import filled, needs_filling
from node.base.encryption import DecryptionError, NoClusterSecret, SecretCipher
from node.base.views import SecretsView
from statemachine.model.records import Secret


class SecretsSource(Protocol):
    def view(self) -> AbstractContextManager[SecretsView]:
        """A snapshot of the newest committed state of this node."""
        ...


class SecretMissing(Exception):
    """A secret that is referred to is not there, or does not open; the message is one line that says what to do."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Given:
    """A target with the values of its secrets, and those values."""

    target: Mapping[str, Any] = field(repr=False)
    values: tuple[str, ...] = field(default=(), repr=False)

    async def outcome(self, outcome: Outcome) -> Outcome:
        """The same, with no value in what it says."""
        if outcome.detail is None or not self.values:
            return outcome
        return replace(outcome, detail=await self.told(outcome.detail))

    @contextmanager
    def masking(self, output: OutputSink) -> Iterator[OutputSink]:
        """Yield a sink that masks the values before they reach `output`."""
        if not self.values:
            yield output
            return
        with closing(MaskedOutput(output, self.values)) as sink:
            yield sink

    async def told(self, text: str) -> str:
        """`text` without the values."""
        return await masked_paced(text, self.values)


class TargetSecrets:
    """Fills targets."""

    def __init__(self, source: SecretsSource, sealer: SecretCipher) -> None:
        self._source = source
        self._sealer = sealer

    def resolve(self, team: str, target: Mapping[str, Any]) -> Given:
        """The target as the executor gets it. Raises SecretMissing; ValueError for one that admission would refuse."""
        if not needs_filling(target):
            return Given(target=target)
        values: dict[str, str] = {}
        with self._source.view() as view:

            def value_of(name: str) -> str:
                if name not in values:
                    values[name] = self._opened(view.secret(team, name), team, name)
                return values[name]

            whole = filled(target, value_of)
        return Given(target=whole, values=tuple(values.values()))

    def values(self, team: str, target: Mapping[str, Any]) -> tuple[str, ...]:
        """Return the current values of the secrets that the target refers to, without those that are missing."""
        values: dict[str, str] = {}
        with self._source.view() as view, suppress(ValueError):  # too large to fill, so it was never sent

            def value_of(name: str) -> str:
                with suppress(SecretMissing):
                    values[name] = self._opened(view.secret(team, name), team, name)
                return values.get(name, "")

            filled(target, value_of)
        return tuple(values.values())

    def _opened(self, secret: Secret | None, team: str, name: str) -> str:
        if secret is None:
            raise SecretMissing(f"team {team} has no secret {name}: set it (`horae secret set {name} --team {team}`)")
        try:
            return self._sealer.decrypt(secret)
        except DecryptionError:
            raise SecretMissing(
                f"secret {name} of team {team} was set in a cluster with another secret: set it (`horae secret set`)"
            ) from None
        except NoClusterSecret:
            raise SecretMissing(f"this node has no cluster secret to open secret {name} of team {team} with") from None
