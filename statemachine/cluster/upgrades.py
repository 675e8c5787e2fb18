"""Set and raise the cluster version."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from statemachine.model.records import Session
from statemachine.protocol.commands import PlainReply, RaiseVersion
from statemachine.store.apply_context import ApplyContext
from statemachine.store.tables import read_applied_index
from statemachine.store.version_history import read_history, read_version, write_version


def newest_versions(sessions: Iterable[Session], members: Collection[str]) -> dict[str, int]:
    """Return the newest cluster version of each node that an upgrade waits for: all members, and other live nodes.

    A member that is down counts with the version of its last session, or with 0 if it never had one.
    """
    reported = {session.node: session.version_max for session in sessions if session.live or session.node in members}
    return dict.fromkeys(members, 0) | reported


def raise_version(ctx: ApplyContext, command: RaiseVersion) -> PlainReply:
    """Raise the cluster version from the next entry on. Raise UnsupportedVersion if this build lacks that version.

    That happens on a node that was rolled back after it opened its session, or on a worker that was down.
    """
    if command.version <= read_version(ctx.transaction, ctx.tables):
        return PlainReply()
    sessions = (node_state.session for node_state in ctx.nodes.values())
    if min(newest_versions(sessions, command.members).values()) < command.version:
        return PlainReply(code="upgrade_required")
    _write(ctx, command.version)
    return PlainReply()


def set_first_version(ctx: ApplyContext, version: int) -> None:
    """Store the version of a new cluster, so that it no longer depends on the build that reads the state."""
    if not read_history(ctx.transaction, ctx.tables):
        _write(ctx, version)


def _write(ctx: ApplyContext, version: int) -> None:
    write_version(ctx.transaction, ctx.tables, version, index=read_applied_index(ctx.transaction, ctx.tables) + 1)
