"""Seal the credentials in the API's commands, before they reach the Raft log (node/policy/sealing.py)."""

from collections.abc import Callable, Mapping, Sequence

from msgspec.structs import replace

from node.base.encryption import DataKey, DecryptionError, MissingKey, SecretCipher
from node.base.keyring import KeyStore
from node.interface.errors import Unavailable
from node.interface.placeholders import Credential
from node.policy.sealing import (
    DataKeys,
    data_key_name,
    new_data_key,
    plain_credentials,
    sealed_digest,
    sealed_record,
)
from node.service.core.paging import in_turns
from node.service.core.reads import Reads
from node.session.key_check import uses_removed_key
from statemachine.access.sealing import SEALING_VERSION
from statemachine.model.limits import DATA_KEY_TEAM
from statemachine.model.records import IdempotencyEntry, Job, Team
from statemachine.protocol.commands import AddDataKey, Command, CreateJobs, PutJob, PutTeam, RegisterRelease
from statemachine.queries.read_view import ReadView

COMMANDS_WITH_CREDENTIALS = frozenset({PutJob, PutTeam, CreateJobs, RegisterRelease})
_BATCH_FIELDS: Mapping[type, str] = {CreateJobs: "creates", RegisterRelease: "changes"}
NO_DATA_KEY = (
    "Nothing was changed: this node cannot encrypt credentials, because its cluster secret file is not the current "
    "one. Use another node, or copy that file to it."
)

type Found = Mapping[int, Sequence[Credential]]
"""The plain credentials of a command, by the number of the part that has them."""


async def find_credentials(command: Command) -> Found:
    """Return the credentials that one of COMMANDS_WITH_CREDENTIALS has in plain text."""
    found = {}
    searched, credentials = None, list[Credential]()
    async for number, part in in_turns(enumerate(_parts(command))):
        if type(part) is PutJob:
            # Jobs that were admitted together share these objects (`Admitted`).
            searchable = id(part.job.target), id(part.job.notify), part.job.sealed
            if searchable != searched:
                searched, credentials = searchable, plain_credentials(part.job)
            found[number] = credentials
        elif type(part) is PutTeam:
            found[number] = plain_credentials(part.team)
    return {number: credentials for number, credentials in found.items() if credentials}


def _parts(command: Command) -> Sequence[Command]:
    field = _BATCH_FIELDS.get(type(command))
    return (command,) if field is None else getattr(command, field)


class Sealer:
    """This node's access to the data keys."""

    def __init__(self, reads: Reads, keys: KeyStore, random_bytes: Callable[[int], bytes]) -> None:
        self._reads = reads
        self._keys = keys
        self._cipher = SecretCipher(keys)
        self._random_bytes = random_bytes

    async def is_available(self) -> bool:
        """Return whether the cluster seals credentials. Only a current replica may say no. Raise Unavailable."""
        with self._reads.open_at(0) as (view, _):
            if view.cluster_version() >= SEALING_VERSION:
                return True
        with await self._reads.open() as (view, _):
            return view.cluster_version() >= SEALING_VERSION

    @property
    def key_name(self) -> str | None:
        """The name of the data key for new credentials, or None if this node has no cluster secret."""
        keyring = self._keys.keyring
        return None if keyring is None else data_key_name(keyring)

    def missing_key(self, name: str, now_ms: int) -> AddDataKey | None:
        """Return the command that adds a data key, unless it exists. Raise Unavailable."""
        with self._reads.open_at(0) as (view, _):
            if uses_removed_key(view, self._keys):
                raise Unavailable(NO_DATA_KEY)
            exists = view.secret(DATA_KEY_TEAM, name) is not None
        return None if exists else new_data_key(name, self._cipher, self._random_bytes, now_ms)

    async def seal(self, command: Command, found: Found, key_name: str) -> Command:
        """Return the command with these credentials sealed. Raise Unavailable."""
        key, parts = self._key(key_name), list(_parts(command))
        async for number, credentials in in_turns(found.items()):
            parts[number] = self._sealed_put(parts[number], credentials, key)
        field = _BATCH_FIELDS.get(type(command))
        return parts[0] if field is None else replace(command, **{field: tuple(parts)})

    def _key(self, name: str) -> DataKey:
        with self._reads.open_at(0) as (view, _):
            try:
                return DataKeys(view, self._cipher).get(name)
            except MissingKey, DecryptionError:
                raise Unavailable(NO_DATA_KEY) from None

    def _sealed_put(self, put: Command, credentials: Sequence[Credential], key: DataKey) -> Command:
        with self._reads.open_at(0) as (view, _):
            keys = DataKeys(view, self._cipher)
            if type(put) is PutTeam:
                kept = keys.ciphertexts(view.team(put.team.team))
                return replace(put, team=sealed_record(put.team, credentials, key, kept))
            assert type(put) is PutJob
            job = sealed_record(put.job, credentials, key, keys.ciphertexts(view.job(put.job.job_id)))
            if put.idempotency_key is None:
                return replace(put, job=job)
            # A repeated request needs the stored digest, which may be from before a rotation or the upgrade.
            first = view.idempotency_entry(job.team, put.idempotency_key)
            if first is not None and keys.opened_digest(job.team, first.digest) == put.body_digest:
                return replace(put, job=job, body_digest=first.digest)
        return replace(put, job=job, body_digest=sealed_digest(job.team, put.body_digest, key))

    def opened_entry(self, view: ReadView, team: str, entry: IdempotencyEntry) -> IdempotencyEntry:
        """Return the record of an idempotency key with the digest that its request has."""
        return replace(entry, digest=DataKeys(view, self._cipher).opened_digest(team, entry.digest))

    def opened[Record: Job | Team](self, record: Record) -> Record:
        """Return a stored record with the credentials that this node can decrypt."""
        if not record.sealed:
            return record
        with self._reads.open_at(0) as (view, _):
            return DataKeys(view, self._cipher).opened(record)
