"""Restore a cluster whose secret file is lost: give up what only its keys can decrypt, and list it."""

from collections.abc import Collection, Iterator
from itertools import chain
from pathlib import Path

import msgspec

from node.interface.placeholders import path_of
from raftlog.offline import open_stopped
from statemachine.machine import Machine
from statemachine.model.limits import DATA_KEY_TEAM
from statemachine.model.records import Job, Team
from statemachine.queries.read_view import ReadView


class LostSecret(msgspec.Struct, frozen=True, kw_only=True):
    team: str
    name: str


class LostCredentials(msgspec.Struct, frozen=True, kw_only=True):
    """The literal credentials of a job or, if `job` is None, of a team's settings."""

    team: str
    job: str | None
    fields: list[str]


class Lost(msgspec.Struct, frozen=True, kw_only=True):
    """The values that must be set again."""

    secrets: list[LostSecret] = []
    credentials: list[LostCredentials] = []


def forget_secrets(data_dir: Path, *, kept_keys: Collection[str] = ()) -> Lost:
    """Delete a restored directory's secrets, except those under the fingerprints `kept_keys`. Raise StoreUnusable.

    A ciphertext that stayed would be reported as a missing key for ever, and block every rotation.
    """
    with open_stopped(data_dir) as store:
        machine = Machine(store.environment)
        with machine.begin() as state:
            view = ReadView(state, state.tables)
            secrets = [one for one in view.secrets_and_data_keys(None, None) if one.key not in kept_keys]
            data_keys = {one.name for one in secrets if one.team == DATA_KEY_TEAM}
            credentials = list(_sealed_with(view, data_keys)) if data_keys else []
        if secrets:
            with store.changing_restored(f"without keys {sorted({one.key for one in secrets})}") as transaction:
                machine.forget_secrets(transaction, secrets)
    named = [LostSecret(team=one.team, name=one.name) for one in secrets if one.team != DATA_KEY_TEAM]
    return Lost(secrets=named, credentials=credentials)


def _sealed_with(view: ReadView, data_keys: Collection[str]) -> Iterator[LostCredentials]:
    teams = filter(None, map(view.team, view.team_names()))
    records: Iterator[Team | Job] = chain(teams, view.jobs_after())
    for record in records:
        if fields := [path_of(one.keys) for one in record.sealed if one.data_key in data_keys]:
            yield LostCredentials(team=record.team, job=record.name if type(record) is Job else None, fields=fields)
