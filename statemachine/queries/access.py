"""What can be asked of the state about who may do what."""

from __future__ import annotations

from collections.abc import Iterator

from statemachine.access.grants import missing_grant, requires_tokens
from statemachine.model.limits import INT_MAX, SECRET_NAME_LENGTH_MAX, TEAM_LENGTH_MAX, TOKEN_ID_LENGTH_MAX
from statemachine.model.records import AuditEntry, Job, Secret, Token
from statemachine.protocol.codec import decode_audit_entry, decode_secret, decode_token
from statemachine.queries.teams import TeamQueries
from statemachine.store.keys import SEPARATOR, U64, secret_key, team_prefix


class AccessQueries(TeamQueries):
    """A part of Snapshot, whose docstring says how long it is good for."""

    def requires_tokens(self) -> bool:
        """Return whether every node must authenticate its callers."""
        return requires_tokens(self._transaction, self._tables)

    def missing_grant(self, job: Job) -> str | None:
        """Return an error message if the job's team may not use its target type, else None."""
        return missing_grant(self._transaction, self._tables, job)

    def token(self, token_id: str) -> Token | None:
        """Return a token, even if it has expired. None if it is unknown or revoked."""
        if not 1 <= len(token_id) <= TOKEN_ID_LENGTH_MAX:
            return None
        value = self._get(self._tables.tokens, token_id.encode())
        return None if value is None else decode_token(value)

    def tokens(self, after: str | None = None) -> Iterator[Token]:
        """Yield tokens in order of id, starting after `after`."""
        start = b"" if after is None else after[:TOKEN_ID_LENGTH_MAX].encode() + SEPARATOR
        for _, value in self._scan_prefix(self._tables.tokens, b"", start):
            yield decode_token(value)

    def secret(self, team: str, name: str) -> Secret | None:
        """Return a team's secret, still encrypted."""
        if not (1 <= len(team) <= TEAM_LENGTH_MAX and 1 <= len(name) <= SECRET_NAME_LENGTH_MAX):
            return None
        value = self._get(self._tables.secrets, secret_key(team, name))
        return None if value is None else decode_secret(value)

    def secrets(self, team: str | None = None, after: tuple[str, str] | None = None) -> Iterator[Secret]:
        """Yield the secrets of one team or of all, in order of (team, name), starting after `after`."""
        prefix = b"" if team is None else team_prefix(team[:TEAM_LENGTH_MAX])
        start = b""
        if after is not None:
            start = secret_key(after[0][:TEAM_LENGTH_MAX], after[1][:SECRET_NAME_LENGTH_MAX]) + SEPARATOR
        for _, value in self._scan_prefix(self._tables.secrets, prefix, start):
            yield decode_secret(value)

    def audit_entries(self, before: int = INT_MAX) -> Iterator[AuditEntry]:
        """Yield audit entries numbered below `before`, newest first."""
        cursor = self._transaction.cursor(db=self._tables.audit)
        found = cursor.prev() if cursor.set_range(U64.pack(before)) else cursor.last()
        while found:
            yield decode_audit_entry(cursor.value())
            found = cursor.prev()
