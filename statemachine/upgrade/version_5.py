"""Add the fields that cluster version 5 did not write, where they still matter."""

import msgspec
from msgspec.structs import replace

from statemachine.model.limits import IDEMPOTENCY_KEPT_MS
from statemachine.protocol.codec import decode_audit_entry, decode_job, decode_token, decoder_of, encode
from statemachine.store.apply_context import ApplyContext, read_clock_ms
from statemachine.store.checksums import Transaction
from statemachine.upgrade.batches import batches
from statemachine.upgrade.old_tables import OldTables

_OWNER_PREFIXES = ("sso:", "jwt:")
"""The starts of the caller IDs of people and of JWT subjects. A hash follows, which starts with the owner key."""
_OWNER_KEY_LENGTH = 13
_ULID_LENGTH = 26
"""A token's ID is a ULID. Since release 0.6.0, a hyphen and the owner key follow."""


class _Deletion(msgspec.Struct, gc=False):
    """The fields of a Job that its deletion sets. Decoding only these is faster."""

    deleted_ms: int | None = None
    is_completed: bool | None = None


_decode_deletion = decoder_of(_Deletion)


def convert(old: OldTables, state: Transaction) -> None:
    _mark_completed_jobs(state)
    _add_token_owners(state)


def _mark_completed_jobs(state: Transaction) -> None:
    """Infer which jobs `after_completion` has deleted. Only a request with a valid idempotency key can ask."""
    tables = state.tables
    since_ms = ApplyContext(state, tables, "").age_cutoff_ms(IDEMPOTENCY_KEPT_MS, read_clock_ms(state, tables) or 0)
    for rows in batches(state, tables.job_archive):
        for key, value in rows:
            deletion = _decode_deletion(value)
            if deletion.is_completed is not None or deletion.deleted_ms is None or deletion.deleted_ms < since_ms:
                continue
            job = decode_job(value)
            was_due = (job.run_at_ms or 0) <= deletion.deleted_ms
            had_next_tick = job.stopped_ms is not None and job.first_due_ms is not None
            if job.after_completion == "delete" and was_due and not had_next_tick:
                state.put(key, encode(replace(job, is_completed=True)), db=tables.job_archive)


def _add_token_owners(state: Transaction) -> None:
    """Find the owners of the API tokens whose IDs have no owner key. Only the audit log knows who created them."""
    tables, owner_keys = state.tables, dict[str, str]()
    for _, value in state.cursor(db=tables.audit):
        entry = decode_audit_entry(value)
        if entry.verb != "create_token" or entry.code != "ok" or "-" in entry.about:  # A login token has a hyphen too.
            continue
        if entry.caller_id.startswith(_OWNER_PREFIXES):
            owner_keys[entry.about] = entry.caller_id.partition(":")[2][:_OWNER_KEY_LENGTH]
        elif owner_key := entry.caller_id[_ULID_LENGTH + 1 :] or owner_keys.get(entry.caller_id):
            owner_keys[entry.about] = owner_key
    for token_id, owner_key in owner_keys.items():
        if (token := state.read(token_id.encode(), tables.tokens, decode_token)) is not None:
            state.put(token_id.encode(), encode(replace(token, owner_key=owner_key)), db=tables.tokens)
