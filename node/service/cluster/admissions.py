"""The admission service: join tokens, and the ID and keys of a machine that presents one."""

from collections.abc import Callable, Collection, Mapping
from itertools import count

from node.base.access_keys import join_token, token_digest, token_matches
from node.base.clock import rfc3339
from node.base.config import ConfigError, split_address
from node.base.keyring import Keyring
from node.interface.errors import Conflict, FieldError, Invalid, Unauthorized, Unavailable
from node.interface.joining import Admission, Invitation, InviteRequest, JoinRequest, NodeFiles
from node.service.core.base import BaseService, Dependencies
from node.service.core.proposer import expect_ok
from raftlog.base.members import MEMBERS_MAX
from statemachine.model.records import Token
from statemachine.protocol.commands import CreateToken, UseJoinToken
from statemachine.queries.read_view import ReadView

_ANOTHER = "Run `horae cluster invite` on a member for another."


class Admissions(BaseService):
    """Join tokens and their use. `node_files` is None unless this node has the CA's key."""

    def __init__(self, deps: Dependencies, node_files: Callable[[], NodeFiles] | None) -> None:
        super().__init__(deps)
        self._node_files = node_files

    async def invite(self, request: InviteRequest) -> Invitation:
        """Create a join token. Raise Conflict."""
        self._files()
        secret = self._settled_keyring().cluster_secret.primary
        with await self._reads.open() as (view, _):
            status = self._deps.log.status
            sessions = [session for session in view.sessions() if session.live and session.node in status.members]
        sessions.sort(key=lambda session: session.node != status.node)
        token_id = self._deps.new_id()
        text = join_token(secret, token_id, status.cluster_id)
        now_ms = self._clock.wall_ms()
        expires_ms = now_ms + request.lifetime_s * 1000
        token = Token(
            token_id=token_id,
            name=f"join-{token_id}",
            role="join",
            digest=token_digest(text),
            expires_ms=expires_ms,
            joins_max=request.nodes,
        )
        reply = await self._proposer.propose(CreateToken(now_ms=now_ms, token=token))
        if reply.code == "tokens_limit":
            raise Conflict("The cluster has too many tokens. Revoke some first.")
        expect_ok(reply)
        return Invitation(
            token_id=token_id,
            token=text,
            nodes=request.nodes,
            expires_at=rfc3339(expires_ms),
            servers=[session.http for session in sessions],
        )

    async def admit(self, token_id: str, request: JoinRequest) -> Admission:
        """Use the join token once, and return the new node's files. A refusal does not use it."""
        _check_address(request.raft)
        files = self._files()
        keyring = self._settled_keyring()
        machine = token_digest(request.machine).hex()
        # Each failure means that another machine has taken the ID first, and only so many can be joining.
        for _ in range(MEMBERS_MAX):
            with await self._reads.open() as (view, _):
                self._check_token(view.token(token_id), keyring, machine)
                members = self._deps.log.status.members
                addresses = _addresses(view, self._deps.identity.raft_addresses, members)
                live = {session.node for session in view.sessions() if session.live}
            node = _choose_id(request, addresses, live, members)
            command = UseJoinToken(
                now_ms=self._clock.wall_ms(), token_id=token_id, node=node, raft=request.raft, machine=machine
            )
            reply = await self._proposer.propose(command)
            if reply.code in ("node_id_taken", "token_used_up", "unknown_token"):
                continue  # The next read finds the reason.
            expect_ok(reply)
            peers = {member: addresses[member] for member in members if addresses[member]}
            return Admission(
                cluster_id=self._deps.log.status.cluster_id,
                node=node,
                peers=peers | {node: request.raft},
                down=[member for member in members if member not in live and member != node],
                keyring=keyring.encode().decode(),
                files=files,
            )
        raise Conflict(f"Another machine has just joined as {node}. Choose another ID with --node.")

    def _files(self) -> NodeFiles:
        if self._node_files is None:
            raise Conflict(
                f"Node {self._deps.identity.node} has no tls_ca_key, so it cannot admit nodes. "
                "See docs/runbooks/members.md."
            )
        return self._node_files()

    def _settled_keyring(self) -> Keyring:
        """Return the keyring. During a rotation, a holder of the old secret could obtain the new one with a token."""
        keyring = self._deps.keys.keyring
        if keyring is None or len(keyring.cluster_secret.newest_first) > 1:
            raise Conflict("The cluster secret is being rotated. Finish `horae cluster keys rotate` first.")
        return keyring

    def _check_token(self, token: Token | None, keyring: Keyring, machine: str) -> None:
        if token is None or token.has_expired(self._clock.wall_ms()):
            raise Unauthorized("The join token has expired or been revoked.")
        text = join_token(keyring.cluster_secret.primary, token.token_id, self._deps.log.status.cluster_id)
        if not token_matches(text, token.digest):
            raise Unauthorized("The join token is from before a key rotation, a restore or a recovery.")
        if len(token.joined_besides(machine)) >= token.joins_max:
            users = ", ".join(f"{one.node} at {one.raft}" for one in token.joined)
            raise Conflict(f"The join token is used up: it has admitted {users}. {_ANOTHER}")


def _check_address(raft: str) -> None:
    try:
        split_address("raft", raft)
    except ConfigError:
        raise Invalid(errors=[FieldError(path="raft", message="must be HOST:PORT")]) from None


def _addresses(view: ReadView, configured: Mapping[str, str], members: Collection[str]) -> dict[str, str]:
    """Return the last known Raft address of every node ID that is in use, or "" if it has none."""
    addresses = {member: configured.get(member, "") for member in members}
    addresses |= {one.node: one.raft for token in view.tokens(None) for one in token.joined}
    return addresses | {session.node: session.raft for session in view.sessions()}


def _choose_id(
    request: JoinRequest, addresses: Mapping[str, str], live: Collection[str], members: Collection[str]
) -> str:
    """Return the ID of a joining machine. Raise Conflict or Unavailable.

    An ID passes only to a machine at the same address. Elsewhere, its holder could merely be cut off, and the two
    would then vote twice.
    """
    former = [node for node, address in addresses.items() if address == request.raft]
    if running := next((node for node in former if node in live), None):
        # The client retries this, because the session of a node that has just stopped lasts a few seconds.
        raise Unavailable(f"Node {running} is running at {request.raft}; nothing was changed.")
    if member := next((node for node in former if node in members), None):
        if request.node not in (None, member):
            raise Conflict(f"{request.raft} is the address of member {member}. Join as {member}, or remove it first.")
        return member
    if len(members) >= MEMBERS_MAX:
        raise Conflict(f"A cluster has at most {MEMBERS_MAX} members. For more capacity, use `horae worker`.")
    if request.node is None:
        unused = (node for number in count(1) if (node := f"n{number}") not in addresses)
        return former[0] if former else next(unused)
    if request.node in addresses and request.node not in former:
        raise Conflict(f"The ID {request.node} belongs to a node at another address. Choose another, or leave it out.")
    return request.node
