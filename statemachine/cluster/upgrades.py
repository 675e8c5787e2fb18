"""Set and raise the cluster version."""

from collections.abc import Collection, Iterable
from contextlib import suppress

from statemachine.model.records import Session
from statemachine.protocol.codec import Undecodable, decode_command
from statemachine.protocol.commands import OpenSession, PlainReply, RaiseVersion
from statemachine.store.apply_context import ApplyContext
from statemachine.store.tables import read_applied_index
from statemachine.store.version_history import read_version, write_version


def newest_versions(sessions: Iterable[Session], members: Collection[str]) -> dict[str, int]:
    """Return the newest cluster version of each node that an upgrade waits for: all members, and other live nodes.

    A member that is down counts with the version of its last session, or with 0 if it never had one.
    """
    reported = {session.node: session.version_max for session in sessions if session.live or session.node in members}
    return dict.fromkeys(members, 0) | reported


def raise_version(ctx: ApplyContext, command: RaiseVersion) -> PlainReply:
    """Raise the cluster version from the next entry on. Raise UnsupportedVersion if this build lacks that version.

    That happens on a node that was rolled back after it opened its session, or on a learner that was down.
    """
    if command.version <= read_version(ctx.transaction, ctx.tables):
        return PlainReply()
    sessions = (node_state.session for node_state in ctx.nodes.values())
    if min(newest_versions(sessions, command.members).values()) < command.version:
        return PlainReply(code="upgrade_required")
    index = read_applied_index(ctx.transaction, ctx.tables) + 1
    write_version(ctx.transaction, ctx.tables, command.version, index=index)
    return PlainReply()


def first_version(commands: Iterable[bytes]) -> int:
    """Return the version that encoded commands give to a new cluster, or 0 if none of them opens a session.

    It is the session's `version_min`, as in every earlier release, so builds that disagree halt instead of diverging.
    Until then the version is 0, and every command is rejected with `upgrade_required`.
    """
    for data in commands:
        with suppress(Undecodable):
            if isinstance(command := decode_command(data), OpenSession):
                return command.version_min
    return 0
