"""The owners of tokens: the people and JWT subjects who created them, directly or through other tokens.

The ID of an owned API token is `ULID-KEY`, where the *owner key* is the start of the hash in the owner's caller ID.
Ownership thus outlasts the creating token and the audit log. The audit log supplies the owners' names.
"""

import asyncio
from collections.abc import Iterable
from itertools import islice

from node.interface.access import JWT_PREFIX, PERSON_PREFIX
from node.service.core.reads import Reads
from statemachine.access.audit_actions import STARTED, verb_in
from statemachine.model.records import AuditEntry, Token

KEY_LENGTH = 13
"""The room that a ULID and a hyphen leave in a token ID."""
ENTRIES_PER_TURN = 1_000
BLOCKED_MINUTES = 5
"""How long an owner cannot create API tokens once their removal starts. It must outlast the revocations."""
_ULID_LENGTH = 26


def _key_in(caller_id: str) -> str | None:
    if caller_id.startswith((PERSON_PREFIX, JWT_PREFIX)):
        return caller_id.partition(":")[2][:KEY_LENGTH]
    ulid, _, key = caller_id.partition("-")
    return key if key and len(ulid) == _ULID_LENGTH else None


def _key_of_token(token: Token) -> str | None:
    return token.owner_key or _key_in(token.person or token.token_id)


class TokenOwners:
    """One node's index of token owners. Call `refresh` before a lookup."""

    def __init__(self, reads: Reads) -> None:
        self._reads = reads
        self._last_entry = 0
        self._names_by_key: dict[str, str] = {}
        self._used_names: set[tuple[str, str]] = set()
        self._blocked_until_ms: dict[str, int] = {}

    async def refresh(self, index: int = 0) -> None:
        """Read the audit entries that are new since the last call, at least up to the log index `index`."""
        while True:
            with self._reads.open_at(index) as (view, _):
                entries = list(islice(view.audit_entries_after(self._last_entry), ENTRIES_PER_TURN))
            for entry in entries:
                self._last_entry = entry.number
                if verb_in(entry) == "create_token" and entry.code == "ok":
                    self._add(entry)
                elif entry.verb == "revoke_owner" and entry.code in (STARTED, "ok"):
                    self._blocked_until_ms[entry.about] = entry.at_ms + BLOCKED_MINUTES * 60_000
            if len(entries) < ENTRIES_PER_TURN:
                return
            await asyncio.sleep(0)

    def _add(self, entry: AuditEntry) -> None:
        if not entry.caller_id.startswith((PERSON_PREFIX, JWT_PREFIX)):
            return
        key = str(_key_in(entry.caller_id))
        self._used_names.add((key, entry.caller.lower()))
        if entry.caller_id.startswith(PERSON_PREFIX):
            self._names_by_key[key] = entry.caller
        else:  # A person's JWT has the same key, but may lack their address.
            self._names_by_key.setdefault(key, entry.caller)

    def key_of(self, caller_id: str) -> str | None:
        """Return the owner key of a person, a JWT subject or an API token, or None if the caller has no owner."""
        with self._reads.open_at(0) as (view, _):
            token = view.token(caller_id)
        return _key_in(caller_id) if token is None else _key_of_token(token)

    def name_of(self, token: Token) -> str | None:
        """Return the latest name of a token's owner, the owner key if the audit log has no name, or None."""
        key = _key_of_token(token)
        return key and self._names_by_key.get(key, key)

    def find(self, tokens: Iterable[Token], owner: str) -> dict[str, list[Token]]:
        """Return, by owner key, the tokens of the owner with this key, or else of all who have ever had this name.

        Some providers let people choose their address, so a new name must not hide an owner. Case is ignored, and the
        prefixes `sso:` and `jwt:` are optional.
        """
        owned: dict[str, list[Token]] = {}
        for token in tokens:
            if key := _key_of_token(token):
                owned.setdefault(key, []).append(token)
        if owner in owned:
            return {owner: owned[owner]}
        names = [prefix + owner.lower() for prefix in ("", PERSON_PREFIX, JWT_PREFIX)]
        return {key: own for key, own in owned.items() if any((key, name) in self._used_names for name in names)}

    def is_blocked(self, key: str, now_ms: int) -> bool:
        """Return whether the removal of this owner started in the last BLOCKED_MINUTES."""
        return now_ms < self._blocked_until_ms.get(key, 0)
