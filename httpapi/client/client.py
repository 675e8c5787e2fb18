"""A client of the API for Python programs, and what the `horae` command uses.

    async with Client("http://127.0.0.1:8101,http://127.0.0.1:8102") as client:
        job = await client.create_job({"name": "hello", "schedule": "@every 5s", "target": {"type": "noop"}})
        async for run in client.all_runs(job["job_id"]):
            print(run["state"], run["due_at"])

Answers are the API's JSON as plain values. Failures are `client_errors`: Refused carries the problem document, NoQuorum
and Unreachable say that no node could answer. Every write may be repeated: creations get an idempotency key when the
caller gives none, so a lost answer never makes two.
"""

from __future__ import annotations

import asyncio
import secrets
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from typing import Any
from urllib.parse import quote

import msgspec

from httpapi.client.errors import BadAddress, BadHeader, ClientError, NoQuorum, Refused, Unreachable
from httpapi.client.transport import Transport, parse_addresses
from httpapi.wire.operations import NDJSON
from httpapi.wire.sse import Event, piece_of, read_events
from node.interface import LIST_LIMIT_MAX, Consistency, LogPiece, ResumeFrom

Json = dict[str, Any]


class Calls:
    """Base of the parts of Client; each call may raise a ClientError."""

    _transport: Transport

    async def _json(self, method: str, path: str, **request: Any) -> Json:
        answer = await self._transport.send(method, path, **request)
        try:
            body = msgspec.json.decode(answer.body)
        except msgspec.DecodeError:
            body = None
        if not isinstance(body, dict):
            raise Unreachable([f"{self._transport.address}: what answers there is not Horae"], definite=method == "GET")
        return body


def path_of(kind: str, name: str, rest: str = "") -> str:
    """/v1/KIND/NAME and what follows; a name may have any characters."""
    return f"/v1/{kind}/{quote(name, safe='')}{rest}"


def query_of(**parameters: str | int | None) -> list[tuple[str, str]]:
    """Those that are not None."""
    return [(name, str(value)) for name, value in parameters.items() if value is not None]


def if_match(version: int | None) -> dict[str, str]:
    """The header for a change of what still has this version; None: whatever it has."""
    return {} if version is None else {"If-Match": f'"{version}"'}


async def items_of(page_at: Callable[[str | None], Awaitable[Json]]) -> AsyncIterator[Json]:
    """The items of a list, page after page. `page_at` asks for the one at a cursor; None: the first."""
    cursor: str | None = None
    while True:
        page = await page_at(cursor)
        for item in page["items"]:
            yield item
        cursor = page["next_cursor"]
        if cursor is None:
            return


class AuditCalls(Calls):
    """A part of Client; each may raise a ClientError. `since` and `until` are RFC 3339 times with an offset."""

    async def audit(
        self,
        *,
        team: str | None = None,
        caller: str | None = None,
        verb: str | None = None,
        about: str | None = None,
        since: str | None = None,
        until: str | None = None,
        limit: int | None = None,
        cursor: str | None = None,
    ) -> Json:
        """One page of changes, newest first: items and next_cursor. `caller` is an id, `about` an id or a name."""
        query = query_of(team=team, caller=caller, verb=verb, about=about, to=until, limit=limit, cursor=cursor)
        query += [("from", since)] if since is not None else []
        return await self._json("GET", "/v1/audit", query=query)

    def all_audit(self, **filters: str | None) -> AsyncIterator[Json]:
        """Every change that `audit` finds, page after page."""
        return items_of(lambda cursor: self.audit(limit=LIST_LIMIT_MAX, cursor=cursor, **filters))


class BackfillCalls(Calls):
    """A part of Client; each may raise a ClientError. Times are RFC 3339 with an offset."""

    async def plan_backfill(self, job_id: str, *, from_: str, to: str) -> Json:
        """What a backfill would run: count, first_at, last_at."""
        body = {"from": from_, "to": to, "dry_run": True}
        return await self._json("POST", path_of("jobs", job_id, ":backfill"), body=body)

    async def backfill_job(
        self,
        job_id: str,
        *,
        from_: str,
        to: str,
        args: Any = None,
        overlap_policy: str | None = None,
        idempotency_key: str | None = None,
    ) -> Json:
        """Run a job for its ticks from `from_` to before `to`; answers the backfill, which goes on by itself."""
        headers = {"Idempotency-Key": idempotency_key or secrets.token_hex(16)}
        body = {"from": from_, "to": to, "args": args, "overlap_policy": overlap_policy}
        return await self._json("POST", path_of("jobs", job_id, ":backfill"), headers=headers, body=body)

    async def backfills(self, job_id: str, *, limit: int | None = None, cursor: str | None = None) -> Json:
        """One page of a job's backfills, oldest first: items and next_cursor."""
        path = path_of("jobs", job_id, "/backfills")
        return await self._json("GET", path, query=query_of(limit=limit, cursor=cursor))

    async def cancel_backfill(self, backfill_id: str, *, reason: str | None = None) -> Json:
        """Make no further runs of a backfill, and end those that are not over."""
        path = path_of("backfills", backfill_id, ":cancel")
        return await self._json("POST", path, body={"reason": reason})


class BatchCalls(Calls):
    """A part of Client; each may raise a ClientError."""

    async def create_jobs(
        self, drafts: Sequence[Mapping[str, Any] | bytes], *, idempotency_key: str | None = None
    ) -> list[Json]:
        """Create many jobs in one request, 10,000 and 32 MiB at most; answers a verdict for each, in order: `line`
        (from 1), `status`, and what `create_job` answers, or the `problem` of one that was refused. Drafts that are
        bytes are sent as they are, a line each; blank ones have no verdict. The same key and drafts again make no
        second ones."""
        lines = [draft if isinstance(draft, bytes) else msgspec.json.encode(draft) for draft in drafts]
        headers = {"Content-Type": NDJSON, "Idempotency-Key": idempotency_key or secrets.token_hex(16)}
        answer = await self._transport.send("POST", "/v1/jobs:batch", headers=headers, content=b"\n".join(lines))
        try:
            return [dict(msgspec.json.decode(line)) for line in answer.body.splitlines() if line]
        except (msgspec.DecodeError, TypeError, ValueError):
            raise Unreachable(["what answers there is not Horae, or it broke off"], definite=False) from None


class CalendarCalls(Calls):
    """A part of Client; each may raise a ClientError."""

    async def calendar(self, name: str) -> Json:
        return await self._json("GET", path_of("calendars", name))

    async def calendars(self, *, limit: int | None = None, cursor: str | None = None) -> Json:
        """One page, in order of name: items and next_cursor."""
        return await self._json("GET", "/v1/calendars", query=query_of(limit=limit, cursor=cursor))

    def all_calendars(self) -> AsyncIterator[Json]:
        """Every calendar, page after page."""
        return items_of(lambda cursor: self.calendars(limit=LIST_LIMIT_MAX, cursor=cursor))

    async def put_calendar(
        self, name: str, days: Sequence[str], *, tz: str | None = None, version: int | None = None
    ) -> Json:
        """Set the days of a calendar; with `version`, only if it still has that one (0: there is none yet)."""
        body = {"days": list(days), "tz": tz}
        return await self._json("PUT", path_of("calendars", name), headers=if_match(version), body=body)

    async def delete_calendar(self, name: str, *, version: int | None = None) -> None:
        await self._transport.send("DELETE", path_of("calendars", name), headers=if_match(version))


class ClusterCalls(Calls):
    """A part of Client; each may raise a ClientError."""

    async def cluster(self, *, consistency: str | None = None) -> Json:
        return await self._json("GET", "/v1/cluster", query=query_of(consistency=consistency))

    async def transfer_leadership(self, *, to: str | None = None) -> Json:
        """Hand the leadership to that node, or to the one that has most of the log; answers the leader after it."""
        return await self._json("POST", "/v1/cluster:transfer", body={} if to is None else {"to": to})

    async def drain(self, *, node: str | None = None, undo: bool = False) -> Json:
        """Let a node (the one that answers, if none is named) take no more claims and buckets, or again; answers it."""
        return await self._json("POST", "/v1/cluster:drain", body={"node": node, "undo": undo})

    async def add_member(self, node: str, *, raft: str) -> Json:
        """Give a vote to a node that runs, listens on `raft` and has caught up; answers the `members` then."""
        return await self._json("POST", "/v1/cluster/members", body={"node": node, "raft": raft})

    async def remove_member(self, node: str) -> Json:
        """Take the vote from a node, dead or alive; answers the `members` then."""
        return await self._json("DELETE", "/v1/cluster/members", query=query_of(node=node))

    def backup(self) -> AsyncIterator[bytes]:
        """The bytes of a backup (`horae cluster backup`)."""
        return self._transport.stream("/v1/cluster/snapshot")


class ListingCalls(Calls):
    """A part of Client; each may raise a ClientError. `filters`: team, name, q, label, state, target, sort,
    consistency; those that are None count for nothing."""

    async def jobs(self, *, limit: int | None = None, cursor: str | None = None, **filters: str | None) -> Json:
        """One page: items and next_cursor."""
        return await self._json("GET", "/v1/jobs", query=query_of(limit=limit, cursor=cursor, **filters))

    def all_jobs(self, **filters: str | None) -> AsyncIterator[Json]:
        """Every job, page after page."""
        return items_of(lambda cursor: self.jobs(limit=LIST_LIMIT_MAX, cursor=cursor, **filters))


class SecretCalls(Calls):
    """A part of Client; each may raise a ClientError."""

    async def put_secret(self, name: str, value: str, *, team: str | None = None, version: int | None = None) -> Json:
        """Set a secret of a team (None: the token's, or 'default'); with `version`, only if it still has that one (0:
        there is none yet). Answers all but the value."""
        body = {"value": value, "team": team}
        return await self._json("PUT", path_of("secrets", name), headers=if_match(version), body=body)

    async def secret(self, name: str, *, team: str | None = None) -> Json:
        """All but its value, which nobody is told."""
        return await self._json("GET", path_of("secrets", name), query=query_of(team=team))

    async def secrets(self, *, team: str | None = None, limit: int | None = None, cursor: str | None = None) -> Json:
        """One page, in order of team and name: items and next_cursor."""
        return await self._json("GET", "/v1/secrets", query=query_of(team=team, limit=limit, cursor=cursor))

    def all_secrets(self, *, team: str | None = None) -> AsyncIterator[Json]:
        """Every secret, page after page."""
        return items_of(lambda cursor: self.secrets(team=team, limit=LIST_LIMIT_MAX, cursor=cursor))

    async def delete_secret(self, name: str, *, team: str | None = None, version: int | None = None) -> None:
        """Attempts that refer to it fail from then on."""
        await self._transport.send(
            "DELETE", path_of("secrets", name), query=query_of(team=team), headers=if_match(version)
        )


class TokenCalls(Calls):
    """A part of Client; each may raise a ClientError."""

    async def create_token(
        self, name: str, *, role: str, team: str | None = None, expires_at: str | None = None
    ) -> Json:
        """Let somebody in; answers the token, with its text as `token`: shown this once."""
        body = {"name": name, "role": role, "team": team, "expires_at": expires_at}
        return await self._json("POST", "/v1/tokens", body=body)

    async def tokens(self, *, team: str | None = None, limit: int | None = None, cursor: str | None = None) -> Json:
        """One page, in order of their making: items and next_cursor."""
        return await self._json("GET", "/v1/tokens", query=query_of(team=team, limit=limit, cursor=cursor))

    def all_tokens(self, *, team: str | None = None) -> AsyncIterator[Json]:
        """Every token, page after page."""
        return items_of(lambda cursor: self.tokens(team=team, limit=LIST_LIMIT_MAX, cursor=cursor))

    async def revoke_token(self, token_id: str) -> None:
        """Let them in no more."""
        await self._transport.send("DELETE", path_of("tokens", token_id))


__all__ = ["BadAddress", "BadHeader", "Client", "ClientError", "LogEvent", "NoQuorum", "Refused", "Unreachable"]

TIMEOUT_S = 30.0
"""Longer than the longest that a node takes, so that its answer, which knows more, comes first: a delete waits for the
log (10 s), for a barrier (5 s), and for those that hold claims of the job (12 s)."""

RESUMES_MAX = 5
RESUME_AFTER_S = 0.5
"""How often a broken stream is taken up again without anything having come, and how long after."""


class LogEvent(msgspec.Struct, frozen=True, kw_only=True):
    """What is told of a log that is followed. `piece`: the output of a `log` event."""

    name: str
    data: Json
    piece: LogPiece | None = None
    cut_bytes: int = 0
    """How much before the piece is not kept."""


class Client(BatchCalls, AuditCalls, ListingCalls, ClusterCalls, CalendarCalls, BackfillCalls, TokenCalls, SecretCalls):
    """Calls any node of a cluster. `addresses`: URLs separated by commas, tried in turn; `timeout_s`: for each try;
    `token`: shown to each as a bearer token.

    Every method may raise a ClientError."""

    def __init__(
        self,
        addresses: str,
        *,
        timeout_s: float = TIMEOUT_S,
        token: str | None = None,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        """`tls` says who vouches for nodes at https:// (None: whom the machine knows)."""
        self._transport = Transport(parse_addresses(addresses), timeout_s=timeout_s, token=token, tls=tls)

    async def __aenter__(self) -> Client:
        await self._transport.open()
        return self

    async def __aexit__(self, *failure: object) -> None:
        await self._transport.close()

    @property
    def address(self) -> str:
        """The base URL of the node that answered last."""
        return self._transport.address

    # --- jobs

    async def create_job(self, draft: Mapping[str, Any], *, idempotency_key: str | None = None) -> Json:
        """Create a job; answers job_id, next_run_at, version. The same key and draft again answer the first job."""
        headers = {}
        if idempotency_key is not None or draft.get("idempotency_key") is None:
            headers["Idempotency-Key"] = idempotency_key or _new_key()
        return await self._json("POST", "/v1/jobs", headers=headers, body=draft)

    async def job(self, job_id: str, *, consistency: Consistency | None = None) -> Json:
        return await self._json("GET", path_of("jobs", job_id), query=query_of(consistency=consistency))

    async def update_job(self, job_id: str, draft: Mapping[str, Any], *, version: int | None = None) -> Json:
        """Replace the definition whole, if `version` is given only while the job has it; answers the job, and whether
        the change is `effective`: nothing that the definition before made starts any more."""
        return await self._change("PUT", job_id, version=version, body=draft)

    async def patch_job(self, job_id: str, patch: Mapping[str, Any], *, version: int | None = None) -> Json:
        """Change some fields (RFC 7396: a null takes one back to its default); answers as `update_job` does."""
        return await self._change("PATCH", job_id, version=version, body=patch)

    async def delete_job(self, job_id: str, *, version: int | None = None) -> Json:
        """Delete a job, if `version` is given only while it has that; answers job_id and `effective`."""
        answer = await self._transport.send("DELETE", path_of("jobs", job_id), headers=if_match(version))
        # Without a body, an earlier try of this call had deleted it: what came of that was not heard.
        return dict(msgspec.json.decode(answer.body)) if answer.body else {"job_id": job_id, "effective": False}

    async def pause_job(
        self,
        job_id: str,
        *,
        reason: str | None = None,
        version: int | None = None,
        idempotency_key: str | None = None,
    ) -> Json:
        """Stop a job's schedule; answers as `update_job` does."""
        key = {"Idempotency-Key": idempotency_key or _new_key()}
        return await self._change("POST", job_id, ":pause", version=version, headers=key, body={"reason": reason})

    async def release_job(self, job_id: str) -> Json:
        """Release a job from quarantine and return the job. Requires the admin role."""
        return await self._change("POST", job_id, ":release", version=None, body={})

    async def resume_job(
        self,
        job_id: str,
        *,
        from_: ResumeFrom = "now",
        version: int | None = None,
        idempotency_key: str | None = None,
    ) -> Json:
        """Let a paused job go on, from `now` or from where it was paused; answers as `update_job` does."""
        key = {"Idempotency-Key": idempotency_key or _new_key()}
        return await self._change("POST", job_id, ":resume", version=version, headers=key, body={"from": from_})

    async def _change(
        self,
        method: str,
        job_id: str,
        verb: str = "",
        *,
        version: int | None,
        body: Mapping[str, Any],
        headers: Mapping[str, str] | None = None,
    ) -> Json:
        sent = {**(headers or {}), **if_match(version)}
        return await self._json(method, path_of("jobs", job_id, verb), headers=sent, body=body)

    async def run_job(
        self,
        job_id: str,
        *,
        args: Any = msgspec.UNSET,
        overlap_policy: str | None = None,
        idempotency_key: str | None = None,
    ) -> Json:
        """Run a job now; answers the run. `args` and `overlap_policy` take the place of the job's."""
        body = {} if args is msgspec.UNSET else {"args": args}
        body |= {} if overlap_policy is None else {"overlap_policy": overlap_policy}
        headers = {"Idempotency-Key": idempotency_key or _new_key()}
        return await self._json("POST", path_of("jobs", job_id, ":run"), headers=headers, body=body)

    # --- runs

    async def runs(
        self,
        job_id: str,
        *,
        states: Sequence[str] = (),
        from_: str | None = None,
        to: str | None = None,
        limit: int | None = None,
        cursor: str | None = None,
        consistency: Consistency | None = None,
    ) -> Json:
        """One page of a job's runs, newest first: items and next_cursor. `from_` and `to` are RFC 3339 times."""
        query = query_of(limit=limit, cursor=cursor, consistency=consistency, to=to, state=",".join(states) or None)
        query += [("from", from_)] if from_ is not None else []
        return await self._json("GET", path_of("jobs", job_id, "/runs"), query=query)

    def all_runs(
        self, job_id: str, *, states: Sequence[str] = (), from_: str | None = None, to: str | None = None
    ) -> AsyncIterator[Json]:
        """Every run of a job, newest first, page after page."""

        def page_at(cursor: str | None) -> Awaitable[Json]:
            return self.runs(job_id, states=states, from_=from_, to=to, limit=LIST_LIMIT_MAX, cursor=cursor)

        return items_of(page_at)

    async def run(self, run_id: str, *, consistency: Consistency | None = None) -> Json:
        return await self._json("GET", path_of("runs", run_id), query=query_of(consistency=consistency))

    async def dead_runs(
        self,
        *,
        team: str | None = None,
        job_id: str | None = None,
        limit: int | None = None,
        cursor: str | None = None,
        consistency: Consistency | None = None,
    ) -> Json:
        """One page of dead runs, newest first: items and next_cursor."""
        query = query_of(state="dead", team=team, job_id=job_id, limit=limit, cursor=cursor, consistency=consistency)
        return await self._json("GET", "/v1/runs", query=query)

    async def redrive_run(self, run_id: str) -> Json:
        """Try a dead run anew; answers the run."""
        return await self._json("POST", path_of("runs", run_id, ":redrive"), body={})

    async def redrive_dead(
        self, *, team: str | None = None, job_id: str | None = None, cursor: str | None = None
    ) -> Json:
        """Try the dead runs of a team or a job anew, a thousand at most: redriven, refused, remaining, next_cursor."""
        given = {"team": team, "job_id": job_id, "cursor": cursor}
        body = {name: value for name, value in given.items() if value is not None}
        return await self._json("POST", "/v1/runs:redrive", body=body)

    async def cancel_run(self, run_id: str, *, reason: str | None = None) -> Json:
        """End a run for good; answers the run, and with `effective` whether its attempt is known to be gone."""
        body = {} if reason is None else {"reason": reason}
        return await self._json("POST", path_of("runs", run_id, ":cancel"), body=body)

    async def follow_log(self, run_id: str, *, attempt: int | None = None) -> AsyncIterator[LogEvent]:
        """What a run puts out, from the beginning and then as it comes, until the attempt is over, or without a number
        the run: events `attempt` (one begins), `log` (with a piece of output), `notice` (what keeps the log away) and
        `end`. A broken connection is resumed where it was, at the next address."""
        path, query = path_of("runs", run_id, "/log"), query_of(attempt=attempt, follow=1)
        last_id: str | None = None
        left = RESUMES_MAX
        while True:
            headers = {} if last_id is None else {"Last-Event-ID": last_id}
            try:
                async for event in read_events(self._transport.stream(path, query=query, headers=headers)):
                    if event is None:
                        continue
                    last_id, left = event.id or last_id, RESUMES_MAX
                    yield _log_event(event)
                    if event.name == "end":
                        return
                failure: NoQuorum | Unreachable = Unreachable(
                    [f"{self.address}: the stream ended too early"], definite=True
                )
            except ValueError:
                raise Unreachable([f"{self.address}: what answers there is not Horae"], definite=True) from None
            except (NoQuorum, Unreachable) as broken:
                failure = broken
            left -= 1
            if left == 0:
                raise failure
            await asyncio.sleep(RESUME_AFTER_S)

    async def run_log(self, run_id: str, *, attempt: int | None = None) -> bytes:
        """The kept output of one attempt (the last without a number), from whichever node has it."""
        answer = await self._transport.send("GET", path_of("runs", run_id, "/log"), query=query_of(attempt=attempt))
        return answer.body

    async def complete_run(
        self,
        run_id: str,
        *,
        fence_token: int,
        outcome: str,
        detail: str | None = None,
        output: str | None = None,
    ) -> Json:
        """Report the end ('succeeded' or 'failed') of an attempt, as its target; answers the run. `output` becomes the
        attempt's log. Refused with 409 when the attempt of that token is over."""
        body: Json = {"fence_token": fence_token, "outcome": outcome}
        body |= {name: text for name, text in (("detail", detail), ("output", output)) if text is not None}
        return await self._json("POST", path_of("runs", run_id, ":complete"), body=body)

    async def heartbeat_run(self, run_id: str, *, fence_token: int, progress: str | None = None) -> Json:
        """Say, as its target, that an attempt goes on; answers run_id and lease_until. Refused with 409 when the
        attempt is over."""
        body = {"fence_token": fence_token} | ({} if progress is None else {"progress": progress})
        return await self._json("POST", path_of("runs", run_id, ":heartbeat"), body=body)

    # --- teams

    async def team(self, team: str, *, consistency: Consistency | None = None) -> Json:
        return await self._json("GET", path_of("teams", team), query=query_of(consistency=consistency))

    async def teams(
        self, *, limit: int | None = None, cursor: str | None = None, consistency: Consistency | None = None
    ) -> Json:
        """One page: items and next_cursor."""
        query = query_of(limit=limit, cursor=cursor, consistency=consistency)
        return await self._json("GET", "/v1/teams", query=query)

    def all_teams(self) -> AsyncIterator[Json]:
        """Every team that has settings, jobs or runs under way, page after page."""
        return items_of(lambda cursor: self.teams(limit=LIST_LIMIT_MAX, cursor=cursor))

    async def put_team(self, team: str, settings: Mapping[str, Any], *, version: int | None = None) -> Json:
        """Set what a team may use; answers the team. With `version`, only if it still has that one (0: none yet)."""
        return await self._json("PUT", path_of("teams", team), headers=if_match(version), body=settings)

    async def delete_team(self, team: str, *, version: int | None = None) -> None:
        """Give a team the defaults again; with `version`, only if its settings still are that one."""
        await self._transport.send("DELETE", path_of("teams", team), headers=if_match(version))

    # --- the cluster

    async def preview(
        self,
        *,
        schedule: Sequence[str] = (),
        tz: str | None = None,
        from_: str | None = None,
        n: int | None = None,
        job_id: str | None = None,
    ) -> Json:
        """The next `n` ticks of expressions, or of a job's, and what they mean in words."""
        query = [("schedule", expression) for expression in schedule] + query_of(tz=tz, n=n, job_id=job_id)
        query += [("from", from_)] if from_ is not None else []
        return await self._json("GET", "/v1/schedules:preview", query=query)

    async def ready(self) -> None:
        """Returns when a node is ready to work; raises NoQuorum with its reason, or Unreachable, when none is."""
        await self._transport.send("GET", "/readyz")


def _log_event(event: Event) -> LogEvent:
    """Raises ValueError for what is no event of a log."""
    if not isinstance(event.data, dict):
        raise ValueError("an event without values")
    piece = piece_of(event) if event.name == "log" else None
    cut_bytes = event.data.get("cut_bytes", 0)
    return LogEvent(name=event.name, data=event.data, piece=piece, cut_bytes=cut_bytes)


def _new_key() -> str:
    return secrets.token_hex(16)
