"""The token service: API tokens and authentication."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Annotated, Literal, Unpack

import msgspec

from node.base.access_keys import (
    SECRET_BYTES,
    ParsedToken,
    completion_key,
    is_cluster_token,
    new_token,
    parse_token,
    token_digest,
    token_matches,
    verify_completion_token,
)
from node.base.names import identifier_error, label_error, name_error
from node.cron.rfc3339 import parse_run_at
from node.cron.schedule import InvalidSchedule
from node.interface.access import CALLER, JWT_PREFIX, PERSON_PREFIX, Caller
from node.interface.errors import Conflict, FieldError, Invalid, NotFound, Unauthorized
from node.interface.paging import Consistency, Page, PageOptions
from node.service.core.base import BaseService, Dependencies
from node.service.core.proposer import expect_ok, in_slices, later_part, read_after_commit
from node.service.core.token_owners import BLOCKED_MINUTES, TokenOwners
from node.service.teams import TeamNames
from statemachine.model.fields import doc, limit_errors
from statemachine.model.limits import DAY_S, RUN_ON_MAX, TEAM_LENGTH_MAX, TIME_MS_MAX, TOKENS_MAX
from statemachine.model.records import (
    CLUSTER_KEY,
    LOGIN_ID_PREFIX,
    Token,
)
from statemachine.protocol.commands import CreateToken, RevokeToken
from statemachine.queries.read_view import ReadView

TOKEN_NAME_LENGTH_MAX = 100
LOGIN_S = 12 * 3600
"""Lifetime of a login token, and thus the longest time for which a person keeps a role that the provider removed."""

_OWNER_BLOCKED = f"An admin has revoked all of your tokens. You cannot create another for {BLOCKED_MINUTES} minutes."
_CLUSTER_CALLER = Caller(caller_id=CLUSTER_KEY, name=CLUSTER_KEY, role="admin")


class TokenRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to create an API token."""

    name: Annotated[str, doc("Unique name that identifies the token's holder.", "Name")]
    role: Annotated[
        Literal["viewer", "operator", "editor", "admin", "worker"],
        doc(
            "Each role includes the previous ones. `viewer` reads. `operator` pauses, resumes, runs, cancels, "
            "redrives and backfills. `editor` changes jobs, calendars and secrets. "
            "`admin` manages teams, tokens and the cluster. "
            "`worker` is separate: it only lets `horae worker` join.",
            "Role",
        ),
    ]
    team: Annotated[
        str | None, doc("The only team that the token can access, or null for cluster-wide access.", "Team")
    ] = None
    expires_at: Annotated[str | None, doc("Token expiry time, or null if it never expires.", "Expiry")] = None
    expires_in: Annotated[
        float | None,
        doc("Lifetime of the token, such as `90d`, instead of `expires_at`.", "Lifetime", ge=1, le=36_500 * DAY_S),
    ] = None
    tags: Annotated[
        dict[str, str],
        doc(
            "For a worker token: tags that its workers get. They then run only jobs whose `run_on` has all of them.",
            "Tags",
        ),
    ] = {}


@dataclass(frozen=True, kw_only=True, slots=True)
class TokenCreated:
    """A new token and its value, which is never stored."""

    token: Token
    text: str = field(repr=False)


class Tokens(BaseService):
    """API tokens and authentication."""

    _required: tuple[int | None, bool] = (None, False)
    """The commit at which the replica was last asked whether tokens are required, and its answer."""

    def __init__(self, deps: Dependencies) -> None:
        super().__init__(deps)
        self._owners = TokenOwners(deps.reads)

    async def owners(self) -> TokenOwners:
        """Return the owners of the tokens on this node. The first call reads the whole audit log."""
        await self._owners.refresh()
        return self._owners

    async def create(self, request: TokenRequest) -> TokenCreated:
        """Create a token that belongs to the caller's owner, if any. Raise Invalid or Conflict."""
        caller = CALLER.get()
        owner_key = None if caller is None else (await self.owners()).key_of(caller.caller_id)
        now_ms = self._clock.wall_ms()
        if owner_key and self._owners.is_blocked(owner_key, now_ms):
            raise Conflict(_OWNER_BLOCKED)
        token_id = self._deps.new_id() + (f"-{owner_key}" if owner_key else "")
        text = self._new_text(token_id)
        token = Token(
            token_id=token_id,
            name=request.name,
            role=request.role,
            team=request.team,
            tags=request.tags,
            digest=token_digest(text),
            created_ms=now_ms,
            expires_ms=_validated_expiry_ms(request, now_ms),
        )
        if token.team is not None:
            await TeamNames(self._reads).check(token.team)
        reply = await self._proposer.propose(CreateToken(now_ms=now_ms, token=token))
        if reply.code == "token_name_taken":
            error = FieldError(path="name", message="another token of this team has this name")
            raise Conflict(
                "Another token of this team has this name. Revoke it, or choose another name.", errors=[error]
            )
        if reply.code == "tokens_limit":
            raise Conflict(f"The team has used its share of the cluster's {TOKENS_MAX} tokens. Revoke some first.")
        expect_ok(reply)
        if owner_key:  # A removal that started meanwhile may have listed the owner's tokens before this one existed.
            await read_after_commit("The token was created", self._update_owners())
            if self._owners.is_blocked(owner_key, now_ms):
                await self._proposer.propose(RevokeToken(now_ms=now_ms, token_id=token_id))
                raise Conflict(_OWNER_BLOCKED)
        return TokenCreated(token=token, text=text)

    def _new_text(self, token_id: str) -> str:
        return new_token(token_id, self._deps.random_bytes(SECRET_BYTES), self._deps.log.status.cluster_id)

    async def _update_owners(self, consistency: Consistency = "linearizable") -> None:
        await self._owners.refresh(await self._reads.read_index(consistency))

    async def _owned_by(self, owner: str, consistency: Consistency = "linearizable") -> dict[str, Sequence[Token]]:
        await self._update_owners(consistency)
        with self._reads.open_at(0) as (view, _):
            return dict(self._owners.find(view.tokens(None), owner))

    async def create_login(self, person: Caller) -> TokenCreated:
        """Create the login token of a person whom the identity provider has authenticated. Raise Conflict."""
        now_ms, token_id = self._clock.wall_ms(), LOGIN_ID_PREFIX + self._deps.new_id()
        text = self._new_text(token_id)
        token = Token(
            token_id=token_id,
            name=person.name,
            role="viewer",
            person=person.caller_id,
            roles=dict(person.roles),
            digest=token_digest(text),
            created_ms=now_ms,
            expires_ms=now_ms + LOGIN_S * 1000,
        )
        previous = CALLER.set(person)
        try:
            reply = await self._proposer.propose(CreateToken(now_ms=now_ms, token=token))
        finally:
            CALLER.reset(previous)
        if reply.code == "tokens_limit":
            raise Conflict(f"Sessions have used their share of the cluster's {TOKENS_MAX} tokens. Revoke some first.")
        expect_ok(reply)
        return TokenCreated(token=token, text=text)

    async def list(
        self, *, team: str | None = None, owner: str | None = None, **page: Unpack[PageOptions]
    ) -> Page[Token]:
        """List tokens, including expired ones, oldest first. `owner` is a name such as `alice@example.com`."""
        found = {} if owner is None else await self._owned_by(owner, page.get("consistency", "linearizable"))
        owned = {token.token_id for tokens in found.values() for token in tokens}

        def items_after(view: ReadView, after: str | None) -> Iterator[Token]:
            return (
                token
                for token in view.tokens(after)
                if team in (None, token.team) and (owner is None or token.token_id in owned)
            )

        return await self._reads.page("tokens", items_after, lambda token: token.token_id, page)

    async def revoke(self, token_id: str, *, team: str | None = None) -> None:
        """Revoke a token. Raise NotFound if it does not exist, or if `team` is given and does not own it.

        Each node rejects the token as soon as it applies the change, normally within milliseconds.
        """
        reply = await self._proposer.propose(RevokeToken(now_ms=self._clock.wall_ms(), token_id=token_id, team=team))
        if reply.code == "unknown_token":
            raise NotFound.of("token with the ID", token_id)
        expect_ok(reply)

    async def revoke_owner(self, owner: str) -> Sequence[Token]:
        """Revoke and return all tokens of an owner, given by name or key.

        Raise NotFound if there are none, and Conflict if the name is ambiguous or the caller belongs to that owner.
        """
        if not (found := await self._owned_by(owner)):
            raise NotFound(f"No token belongs to {owner}. `horae token list` shows the owners.")
        if len(found) > 1:
            choices = ", ".join(f"{key} (now {self._owners.name_of(own[0])})" for key, own in found.items())
            raise Conflict(f"Several accounts have used the name {owner}. Set owner to one of these keys: {choices}.")
        [key] = found
        if (caller := CALLER.get()) is not None and self._owners.key_of(caller.caller_id) == key:
            raise Conflict(f"Your own token belongs to {owner}. Use another admin's, or `horae token bootstrap`.")

        async def revoke(token: Token) -> None:
            with suppress(NotFound):
                await self.revoke(token.token_id)

        # The first entry blocks the owner on every node. They could otherwise create tokens faster than they lose them.
        async with self._proposer.audited("revoke_owner", key):
            with later_part(is_later=True):
                tokens = (await self._owned_by(key)).get(key, ())
                await in_slices(revoke, tokens)
        return tokens

    async def are_required(self) -> bool:
        """Return whether the cluster requires tokens. Raise Unavailable if this node has never caught up."""
        reader = self._reads.reader
        commit_id = None if reader.closed else reader.commit_id()
        if commit_id is None or commit_id != self._required[0]:
            with self._reads.open_at(0) as (view, _):
                self._required = commit_id, view.requires_tokens()
        required = self._required[1]
        # An empty or outdated replica lacks the flag, so trust its absence only after this node has caught up once.
        if required or self._reads.has_caught_up:
            return required
        with await self._reads.open() as (view, _):
            return view.requires_tokens()

    async def authenticate(self, text: str) -> Caller:
        """Return a token's caller. Raise Unauthorized, or Unavailable for an unknown token when there is no quorum."""
        now_ms = self._clock.wall_ms()
        if self._is_cluster_token(text, now_ms):
            return _CLUSTER_CALLER
        parsed = parse_token(text)
        token = None if parsed is None else await self.find(parsed.token_id)
        if token is None or not token_matches(text, token.digest):
            with self._reads.open_at(0) as (view, _):
                jump = view.clock_jump()
            # An operator who has to accept a clock jump creates the bootstrap token with a clock that has jumped.
            if jump is not None and self._is_cluster_token(text, now_ms + jump.offset_ms):
                return _CLUSTER_CALLER
            raise Unauthorized(self._why_invalid(parsed))
        if token.has_expired(now_ms):
            raise Unauthorized(f"The token {token.name} has expired.")
        name = token.name
        if token.person is not None:
            return Caller.with_roles(
                token.roles, caller_id=token.person, name=name, expires_ms=token.expires_ms, login_id=token.token_id
            )
        if ":" in name and (name.lower().startswith((PERSON_PREFIX, JWT_PREFIX)) or not name.isascii()):
            name = f"token:{name}"  # The audit log must not show it as a person, even through look-alike letters.
        return Caller(
            caller_id=token.token_id, name=name, role=token.role, team=token.team, expires_ms=token.expires_ms
        )

    def _why_invalid(self, parsed: ParsedToken | None) -> str:
        issuer = None if parsed is None else parsed.cluster_id
        own = self._deps.log.status.cluster_id
        if issuer in (None, own):
            return "The token is invalid or has been revoked."
        return f"The token is invalid here: it was issued by cluster {issuer}, and this is cluster {own}."

    def _is_cluster_token(self, text: str, now_ms: int) -> bool:
        return any(is_cluster_token(secret, text, now_ms / 1000) for secret in self._deps.keys.cluster_secrets())

    def verify_completion_token(self, run_id: str, text: str) -> int | None:
        """Return the fencing token of the attempt that a completion token was issued for, or None if it is invalid."""
        return verify_completion_token(self._completion_keys(run_id), run_id, text)

    def _completion_keys(self, run_id: str) -> Iterator[bytes]:
        """Yield the keys that are valid for a run. Attempts in progress keep their tokens through a rotation."""
        keyring = self._deps.keys.keyring
        if keyring is None:
            return
        yield from map(completion_key, keyring.cluster_secret.newest_first)
        with self._reads.open_at(0) as (view, _):
            run = view.run(run_id)
        if run is not None:
            yield from (old.key for old in keyring.retired_completion_keys if run.created_ms <= old.until_ms)

    async def find(self, token_id: str) -> Token | None:
        """Look a token up locally. On a miss, read linearizably: another node may have just created it."""
        with self._reads.open_at(0) as (view, _):
            token = view.token(token_id)
        if token is not None:
            return token
        with await self._reads.open() as (view, _):
            return view.token(token_id)


def _validated_expiry_ms(request: TokenRequest, now_ms: int) -> int | None:
    """Validate a request and return its expiry time. Raise Invalid with all errors."""
    messages = {
        "name": name_error(request.name, TOKEN_NAME_LENGTH_MAX),
        "team": None if request.team is None else identifier_error(request.team, TEAM_LENGTH_MAX),
    }
    if request.tags and request.role != "worker":
        messages["tags"] = "applies only to the role worker"
    elif len(request.tags) > RUN_ON_MAX:
        messages["tags"] = f"has more than {RUN_ON_MAX} tags"
    else:
        messages["tags"] = next(filter(None, (label_error(*tag) for tag in request.tags.items())), None)
    expires_ms = None
    messages |= dict(limit_errors(request))
    if request.expires_in is not None and request.expires_at is not None:
        messages["expires_in"] = "cannot be combined with expires_at; remove one of them"
    elif request.expires_in is not None and "expires_in" not in messages:
        expires_ms = now_ms + round(request.expires_in * 1000)
    elif request.expires_at is not None:
        try:
            expires_ms = parse_run_at(request.expires_at, "UTC", field="expires_at")
            if expires_ms <= now_ms:
                messages["expires_at"] = "is in the past; use a future time, or null for no expiry"
            elif expires_ms > TIME_MS_MAX:
                messages["expires_at"] = "is too far in the future; use null for no expiry"
        except InvalidSchedule as error:
            messages["expires_at"] = error.message
    if errors := [FieldError(path=path, message=message) for path, message in messages.items() if message is not None]:
        raise Invalid(errors=errors)
    return expires_ms
