"""The owners of tokens: the people and JWT subjects who created them, directly or through other tokens.

The ID of an owned API token is `ULID-KEY`, where the *owner key* is the start of the hash in the owner's caller ID.
Ownership thus outlasts the creating token and the audit log. The audit log supplies the owners' names, and the owners
of the tokens that release 0.5.0 created, whose IDs have no key.
"""

from __future__ import annotations

import asyncio
from itertools import islice

from node.interface.access import JWT_PREFIX, PERSON_PREFIX
from node.service.core.reads import Reads
from statemachine.model.records import LOGIN_ID_PREFIX, AuditEntry, Token

KEY_LENGTH = 13
"""The room that a ULID and a hyphen leave in a token ID."""
ENTRIES_PER_TURN = 1_000
_ULID_LENGTH = 26


class TokenOwners:
    """One node's index of token owners. Call `refresh` before a lookup."""

    def __init__(self, reads: Reads) -> None:
        self._reads = reads
        self._last_entry = 0
        self._names_by_key: dict[str, str] = {}
        self._keys_by_old_id: dict[str, str] = {}

    async def refresh(self, index: int = 0) -> None:
        """Read the audit entries that are new since the last call, at least up to the log index `index`."""
        while True:
            with self._reads.open_at(index) as (view, _):
                entries = list(islice(view.audit_entries_after(self._last_entry), ENTRIES_PER_TURN))
            for entry in entries:
                self._last_entry = entry.number
                if entry.verb == "create_token" and entry.code == "ok":
                    self._add(entry)
            if len(entries) < ENTRIES_PER_TURN:
                return
            await asyncio.sleep(0)

    def _add(self, entry: AuditEntry) -> None:
        if (key := self.key_of(entry.caller_id)) is None:
            return
        if entry.caller_id.startswith(PERSON_PREFIX):
            self._names_by_key[key] = entry.caller
        elif entry.caller_id.startswith(JWT_PREFIX):  # A person's JWT has the same key, but may lack their address.
            self._names_by_key.setdefault(key, entry.caller)
        if not entry.about.startswith(LOGIN_ID_PREFIX) and self.key_of(entry.about) is None:
            self._keys_by_old_id[entry.about] = key

    def key_of(self, caller_id: str) -> str | None:
        """Return the owner key of a person, a JWT subject or an API token, or None if the caller has no owner."""
        if caller_id.startswith((PERSON_PREFIX, JWT_PREFIX)):
            return caller_id.partition(":")[2][:KEY_LENGTH]
        ulid, _, key = caller_id.partition("-")
        return key if key and len(ulid) == _ULID_LENGTH else self._keys_by_old_id.get(caller_id)

    def name_of(self, token: Token) -> str | None:
        """Return the latest name of a token's owner, the owner key if the audit log has no name, or None."""
        key = self.key_of(token.person or token.token_id)
        return key and self._names_by_key.get(key, key)

    def is_owned_by(self, token: Token, owner: str) -> bool:
        """Return whether `owner` is the name of the token's owner. The prefix `sso:` is optional."""
        return self.name_of(token) in (owner, PERSON_PREFIX + owner)
