"""An in-memory source of secrets."""

from collections.abc import Iterator
from contextlib import contextmanager

from statemachine.model.records import Secret


class FakeSecrets:
    """A fake StateReader that is also its own view."""

    def __init__(self, *secrets: Secret) -> None:
        self.stored = {(secret.team, secret.name): secret for secret in secrets}

    @contextmanager
    def read_view(self) -> Iterator[FakeSecrets]:
        yield self

    def secret(self, team: str, name: str) -> Secret | None:
        return self.stored.get((team, name))
