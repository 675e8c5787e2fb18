"""The asyncio client of the HTTP API, used by Python programs and by the `horae` command."""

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
from httpapi.formats.operations import NDJSON
from httpapi.formats.sse import Event, piece_of, read_events
from node.interface.jobs import ResumeFrom
from node.interface.paging import LIST_LIMIT_MAX, Consistency
from node.interface.runs import LogPiece

__all__ = ["BadAddress", "BadHeader", "Client", "ClientError", "LogEvent", "NoQuorum", "Refused", "Unreachable"]

Json = dict[str, Any]

TIMEOUT_S = 30.0
"""The default request timeout. It exceeds a node's longest wait, so the node's more specific error arrives first: a
delete waits for the log (10 s), a read index (5 s) and the job's claim holders (12 s)."""
RESUMES_MAX = 5
"""`follow_log` gives up after this many consecutive connections that deliver no event."""
RESUME_AFTER_S = 0.5
NOT_HORAE = "the response is not from a Horae node"


class LogEvent(msgspec.Struct, frozen=True, kw_only=True):
    """An event of a followed run log."""

    name: str
    data: Json
    piece: LogPiece | None = None
    """The output carried by a `log` event."""
    cut_bytes: int = 0
    """Bytes of output before this piece that were dropped by truncation."""


class Client:
    """A client of a Horae cluster. Use it as an async context manager:

        async with Client("http://127.0.0.1:8101,http://127.0.0.1:8102") as client:
            job = await client.create_job({"name": "hello", "schedule": "@every 5s", "target": {"type": "noop"}})
            async for run in client.all_runs(job["job_id"]):
                print(run["state"], run["due_at"])

    Methods return the API's JSON as plain values; a page has `items` and `next_cursor`. Times are RFC 3339 strings with
    an offset. A write with `version` succeeds only if the object still has that version (0: it does not exist yet).
    Creations get a random idempotency key unless the caller passes one, so a retry never creates a duplicate.

    Every method raises Refused for an error response, NoQuorum if no node can reach a majority, and Unreachable if no
    node responds.
    """

    def __init__(
        self,
        addresses: str,
        *,
        timeout_s: float = TIMEOUT_S,
        token: str | None = None,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        """Configure the client without connecting. Raises BadAddress or BadHeader.

        `addresses` is a comma-separated list of node URLs, tried in order, and `timeout_s` applies to each try. `token`
        is sent as a bearer token. `tls` verifies https:// nodes (default: the system's CA certificates).
        """
        self._transport = Transport(parse_addresses(addresses), timeout_s=timeout_s, token=token, tls=tls)

    @classmethod
    def for_callback(
        cls, headers: Mapping[str, str], *, timeout_s: float = TIMEOUT_S, tls: ssl.SSLContext | None = None
    ) -> Client:
        """Return a client for `complete_run` and `heartbeat_run`, given the headers of Horae's request to a target.

        It uses the attempt's completion token, and tries every node that the request names. Raises BadAddress if the
        headers name none.
        """
        values = {name.lower(): value for name, value in headers.items()}
        urls = values.get("horae-callback-urls") or values.get("horae-callback-url", "")
        addresses = ",".join(url.rpartition("/v1/runs/")[0] for url in urls.split())
        return cls(addresses, timeout_s=timeout_s, token=values.get("horae-completion-token"), tls=tls)

    async def __aenter__(self) -> Client:
        await self._transport.open()
        return self

    async def __aexit__(self, *failure: object) -> None:
        await self._transport.close()

    @property
    def address(self) -> str:
        """The base URL of the node that responded last."""
        return self._transport.address

    # Jobs

    async def create_job(self, spec: Mapping[str, Any], *, idempotency_key: str | None = None) -> Json:
        """Create a job and return `job_id`, `next_run_at` and `version`.

        Repeating the request with the same key and spec returns the original job.
        """
        has_own_key = idempotency_key is None and spec.get("idempotency_key") is not None
        headers = {} if has_own_key else _idempotency_header(idempotency_key)
        return await self._json("POST", "/v1/jobs", headers=headers, body=spec)

    async def validate_job(self, spec: Mapping[str, Any], *, job_id: str | None = None) -> Json:
        """Raise the error that creating the job, or replacing the job `job_id`, would raise. Changes nothing."""
        return await self._json("POST", "/v1/jobs:validate", query=query_of(job_id=job_id), body=spec)

    async def create_jobs(
        self, specs: Sequence[Mapping[str, Any] | bytes], *, idempotency_key: str | None = None
    ) -> list[Json]:
        """Create up to 10,000 jobs (32 MiB) in one request and return one result per job, in order.

        A result has `line` (from 1), `status`, and either the response of `create_job` or a `problem`. A spec given as
        bytes is sent unchanged as one line; blank lines have no result. Repeating the request with the same key creates
        no duplicates.
        """
        lines = [spec if isinstance(spec, bytes) else msgspec.json.encode(spec) for spec in specs]
        headers = {"Content-Type": NDJSON} | _idempotency_header(idempotency_key)
        response = await self._transport.send("POST", "/v1/jobs:batch", headers=headers, content=b"\n".join(lines))
        try:
            return [dict(msgspec.json.decode(line)) for line in response.splitlines() if line]
        except (msgspec.DecodeError, TypeError, ValueError):
            raise Unreachable([f"{self.address}: {NOT_HORAE}, or is incomplete"], definite=False) from None

    async def job(self, job_id: str, *, consistency: Consistency | None = None) -> Json:
        """Return a job."""
        return await self._get(path_of("jobs", job_id), consistency=consistency)

    async def explain_job(self, job_id: str, *, at: str | None = None, run_id: str | None = None) -> Json:
        """Return what is wrong with a job now, or what happened to its tick at an RFC 3339 time, or to a run."""
        return await self._get(f"{path_of('jobs', job_id)}/explain", at=at, run_id=run_id)

    async def jobs(
        self, *, limit: int | None = None, cursor: str | None = None, **filters: Sequence[str] | None
    ) -> Json:
        """Return a page of jobs.

        Filters: team, name, prefix, q, label, state, health, target, source, calendar, sort and consistency.
        `label` and `health` also take a list.
        """
        return await self._get("/v1/jobs", limit=limit, cursor=cursor, **filters)

    def all_jobs(self, **filters: Sequence[str] | None) -> AsyncIterator[Json]:
        """Iterate over all jobs that match the filters of `jobs`."""
        return items_of(lambda cursor: self.jobs(limit=LIST_LIMIT_MAX, cursor=cursor, **filters))

    async def labels(self, *, team: str | None = None) -> Json:
        """Return some of the label names and values that jobs have."""
        return await self._get("/v1/labels", team=team)

    async def update_job(self, job_id: str, spec: Mapping[str, Any], *, version: int | None = None) -> Json:
        """Replace a job's definition and return the job.

        `effective` in the response is true once no run of the previous definition can start.
        """
        return await self._json("PUT", path_of("jobs", job_id), headers=if_match(version), body=spec)

    async def patch_job(self, job_id: str, patch: Mapping[str, Any], *, version: int | None = None) -> Json:
        """Apply a JSON merge patch (RFC 7396; null resets a field) and return the job, as `update_job` does."""
        return await self._json("PATCH", path_of("jobs", job_id), headers=if_match(version), body=patch)

    async def delete_job(self, job_id: str, *, version: int | None = None) -> Json:
        """Delete a job and return `job_id` and `effective`."""
        response = await self._transport.send("DELETE", path_of("jobs", job_id), headers=if_match(version))
        # An empty body means that an earlier try deleted the job and its response was lost.
        return dict(msgspec.json.decode(response)) if response else {"job_id": job_id, "effective": False}

    async def pause_job(
        self,
        job_id: str,
        *,
        reason: str | None = None,
        version: int | None = None,
        idempotency_key: str | None = None,
    ) -> Json:
        """Pause a job's schedule and return the job, as `update_job` does."""
        headers = _idempotency_header(idempotency_key) | if_match(version)
        return await self._json("POST", path_of("jobs", job_id, ":pause"), headers=headers, body={"reason": reason})

    async def resume_job(
        self,
        job_id: str,
        *,
        from_: ResumeFrom = "now",
        version: int | None = None,
        idempotency_key: str | None = None,
    ) -> Json:
        """Resume a paused job from "now" or from "paused_at", and return the job, as `update_job` does."""
        headers = _idempotency_header(idempotency_key) | if_match(version)
        return await self._json("POST", path_of("jobs", job_id, ":resume"), headers=headers, body={"from": from_})

    async def release_job(self, job_id: str) -> Json:
        """Release a job from quarantine and return the job. Requires the admin role."""
        return await self._json("POST", path_of("jobs", job_id, ":release"), body={})

    async def run_job(
        self,
        job_id: str,
        *,
        args: Any = msgspec.UNSET,
        overlap_policy: str | None = None,
        idempotency_key: str | None = None,
    ) -> Json:
        """Run a job now and return the run. `args` and `overlap_policy` override the job's."""
        body = {} if args is msgspec.UNSET else {"args": args}
        body |= {} if overlap_policy is None else {"overlap_policy": overlap_policy}
        headers = _idempotency_header(idempotency_key)
        return await self._json("POST", path_of("jobs", job_id, ":run"), headers=headers, body=body)

    async def preview(
        self,
        *,
        schedule: Sequence[str] = (),
        tz: str | None = None,
        from_: str | None = None,
        n: int | None = None,
        job_id: str | None = None,
    ) -> Json:
        """Return the next `n` ticks and a description of the given expressions, or of a job's schedule."""
        return await self._get("/v1/schedules:preview", schedule=list(schedule), tz=tz, from_=from_, n=n, job_id=job_id)

    # Runs

    async def run(self, run_id: str, *, consistency: Consistency | None = None) -> Json:
        """Return a run."""
        return await self._get(path_of("runs", run_id), consistency=consistency)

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
        """Return a page of a job's runs that are due from `from_` (inclusive) to `to` (exclusive), newest first."""
        query = query_of(state=",".join(states) or None, from_=from_, to=to)
        query += query_of(limit=limit, cursor=cursor, consistency=consistency)
        return await self._json("GET", path_of("jobs", job_id, "/runs"), query=query)

    def all_runs(
        self, job_id: str, *, states: Sequence[str] = (), from_: str | None = None, to: str | None = None
    ) -> AsyncIterator[Json]:
        """Iterate over all matching runs of a job, newest first."""
        return items_of(
            lambda cursor: self.runs(job_id, states=states, from_=from_, to=to, limit=LIST_LIMIT_MAX, cursor=cursor)
        )

    def node_runs(self, run_id: str) -> AsyncIterator[Json]:
        """Iterate over the node runs of a run of an `all_nodes` job."""
        path = path_of("runs", run_id, "/nodes")
        return items_of(lambda cursor: self._get(path, limit=LIST_LIMIT_MAX, cursor=cursor))

    async def search_runs(
        self,
        *,
        states: Sequence[str] = (),
        team: str | None = None,
        labels: Sequence[str] = (),
        node: str | None = None,
        job_id: str | None = None,
        from_: str | None = None,
        to: str | None = None,
        limit: int | None = None,
        cursor: str | None = None,
        consistency: Consistency | None = None,
    ) -> Json:
        """Return a page of the runs of all jobs, newest first. A label is `name=value`, or `name` for any value."""
        query = query_of(state=",".join(states) or None, team=team, node=node, job_id=job_id, from_=from_, to=to)
        query += [("label", label) for label in labels] + query_of(limit=limit, cursor=cursor, consistency=consistency)
        return await self._json("GET", "/v1/runs", query=query)

    async def run_log(self, run_id: str, *, attempt: int | None = None) -> bytes:
        """Return the stored output of an attempt (default: the latest), from whichever node has it."""
        return await self._transport.send("GET", path_of("runs", run_id, "/log"), query=query_of(attempt=attempt))

    async def follow_log(
        self,
        run_id: str,
        *,
        attempt: int | None = None,
        from_attempt: int | None = None,
        resumes_max: int = RESUMES_MAX,
    ) -> AsyncIterator[LogEvent]:
        """Yield a run's log from the start and then live, until `attempt` (default: the whole run) has finished.

        The events are `attempt` (an attempt starts), `log` (a piece of output), `notice` (the log is unavailable) and
        `end`. A broken connection resumes at the same offset, on the next address if necessary, up to
        `resumes_max` times in a row. Without `attempt`, the log starts with `from_attempt` (default: the latest).
        """
        path, query = path_of("runs", run_id, "/log"), query_of(attempt=attempt, follow=1)
        last_id = None if from_attempt is None else f"{from_attempt}:0"
        left = resumes_max
        while True:
            headers = {} if last_id is None else {"Last-Event-ID": last_id}
            try:
                async for event in read_events(self._transport.stream(path, query=query, headers=headers)):
                    if event is None:
                        continue
                    if event.name == "error":
                        raise Refused(event.data)
                    last_id, left = event.id or last_id, resumes_max
                    yield _log_event(event)
                    if event.name == "end":
                        return
                failure: NoQuorum | Unreachable = Unreachable(
                    [f"{self.address}: the log stream ended unexpectedly"], definite=True
                )
            except ValueError:
                raise Unreachable([f"{self.address}: {NOT_HORAE}"], definite=True) from None
            except (NoQuorum, Unreachable) as broken:
                failure = broken
            left -= 1
            if left == 0:
                raise failure
            await asyncio.sleep(RESUME_AFTER_S)

    async def cancel_run(self, run_id: str, *, reason: str | None = None) -> Json:
        """Cancel a run and return it. `effective` in the response is true once its attempt is known to have stopped."""
        return await self._json("POST", path_of("runs", run_id, ":cancel"), body=_without_none(reason=reason))

    async def dead_run_groups(
        self,
        *,
        team: str | None = None,
        job_id: str | None = None,
        limit: int | None = None,
        cursor: str | None = None,
        consistency: Consistency | None = None,
    ) -> Json:
        """Return a page of dead runs grouped by job and cause, latest failure first, with `total_runs` and `as_of`."""
        return await self._get(
            "/v1/dead-run-groups", team=team, job_id=job_id, limit=limit, cursor=cursor, consistency=consistency
        )

    async def dead_runs(
        self,
        *,
        team: str | None = None,
        job_id: str | None = None,
        cause: str | None = None,
        limit: int | None = None,
        cursor: str | None = None,
        consistency: Consistency | None = None,
    ) -> Json:
        """Return a page of dead runs that have not been dismissed, newest first. `cause` requires `job_id`."""
        return await self._get(
            "/v1/dead-runs", team=team, job_id=job_id, cause=cause, limit=limit, cursor=cursor, consistency=consistency
        )

    async def dismiss_run(self, run_id: str, *, as_of: int | None = None) -> Json:
        """Remove a dead run from the dead list, and return it."""
        return await self._json("POST", path_of("runs", run_id, ":dismiss"), body=_without_none(as_of=as_of))

    async def dismiss_dead(
        self,
        *,
        as_of: int,
        team: str | None = None,
        job_id: str | None = None,
        cause: str | None = None,
        cursor: str | None = None,
    ) -> Json:
        """Dismiss a batch of the dead runs of a team, a job or a group. Return `dismissed` and `next_cursor`.

        `as_of` comes from `dead_run_groups`. Runs that died after that call are not dismissed.
        """
        body = _without_none(as_of=as_of, team=team, job_id=job_id, cause=cause, cursor=cursor)
        return await self._json("POST", "/v1/runs:dismiss", body=body)

    async def redrive_run(self, run_id: str) -> Json:
        """Queue a dead run again and return it."""
        return await self._json("POST", path_of("runs", run_id, ":redrive"), body={})

    async def redrive_dead(
        self, *, team: str | None = None, job_id: str | None = None, cause: str | None = None, cursor: str | None = None
    ) -> Json:
        """Redrive up to 1,000 dead runs of a team, a job or a group. Return `redriven`, `refused`, `remaining` and
        `next_cursor`.
        """
        body = _without_none(team=team, job_id=job_id, cause=cause, cursor=cursor)
        return await self._json("POST", "/v1/runs:redrive", body=body)

    async def complete_run(
        self,
        run_id: str,
        *,
        fence_token: int,
        outcome: str,
        detail: str | None = None,
        output: str | None = None,
        retry: bool | None = None,
    ) -> Json:
        """Report the outcome ("succeeded" or "failed") of an attempt on behalf of its target, and return the run.

        `output` becomes the attempt's log, and `retry=False` makes a failure end the run.
        The request fails with 409 if the fencing token is no longer current.
        """
        body = _without_none(fence_token=fence_token, outcome=outcome, detail=detail, output=output, retry=retry)
        return await self._json("POST", path_of("runs", run_id, ":complete"), body=body)

    async def heartbeat_run(self, run_id: str, *, fence_token: int, progress: str | None = None) -> Json:
        """Report that an asynchronous attempt is still running. Return `run_id` and the new deadline, `lease_until`.

        The request fails with 409 if the fencing token is no longer current.
        """
        body = _without_none(fence_token=fence_token, progress=progress)
        return await self._json("POST", path_of("runs", run_id, ":heartbeat"), body=body)

    # Backfills

    async def plan_backfill(self, job_id: str, *, from_: str, to: str) -> Json:
        """Return the `count`, `first_at` and `last_at` of the ticks that a backfill would run, without starting it."""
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
        """Start a backfill of the ticks from `from_` (inclusive) to `to` (exclusive), and return it without waiting."""
        headers = _idempotency_header(idempotency_key)
        body = {"from": from_, "to": to, "args": args, "overlap_policy": overlap_policy}
        return await self._json("POST", path_of("jobs", job_id, ":backfill"), headers=headers, body=body)

    async def backfills(self, job_id: str, *, limit: int | None = None, cursor: str | None = None) -> Json:
        """Return a page of a job's backfills, oldest first."""
        return await self._get(path_of("jobs", job_id, "/backfills"), limit=limit, cursor=cursor)

    async def cancel_backfill(self, backfill_id: str, *, reason: str | None = None) -> Json:
        """Stop a backfill, cancel its unfinished runs and return it."""
        path = path_of("backfills", backfill_id, ":cancel")
        return await self._json("POST", path, body={"reason": reason})

    # Calendars

    async def calendar(self, name: str) -> Json:
        """Return a calendar."""
        return await self._get(path_of("calendars", name))

    async def calendars(self, *, limit: int | None = None, cursor: str | None = None) -> Json:
        """Return a page of calendars, ordered by name."""
        return await self._get("/v1/calendars", limit=limit, cursor=cursor)

    def all_calendars(self) -> AsyncIterator[Json]:
        """Iterate over all calendars."""
        return items_of(lambda cursor: self.calendars(limit=LIST_LIMIT_MAX, cursor=cursor))

    async def put_calendar(
        self, name: str, days: Sequence[str], *, tz: str | None = None, version: int | None = None
    ) -> Json:
        """Create or replace a calendar and return it."""
        body = {"days": list(days), "tz": tz}
        return await self._json("PUT", path_of("calendars", name), headers=if_match(version), body=body)

    async def delete_calendar(self, name: str, *, version: int | None = None) -> None:
        """Delete a calendar. The request fails with 409 while a job refers to it."""
        await self._transport.send("DELETE", path_of("calendars", name), headers=if_match(version))

    # Teams

    async def team(self, team: str, *, consistency: Consistency | None = None) -> Json:
        """Return a team's settings and usage."""
        return await self._get(path_of("teams", team), consistency=consistency)

    async def teams(
        self, *, limit: int | None = None, cursor: str | None = None, consistency: Consistency | None = None
    ) -> Json:
        """Return a page of teams, ordered by name."""
        return await self._get("/v1/teams", limit=limit, cursor=cursor, consistency=consistency)

    def all_teams(self) -> AsyncIterator[Json]:
        """Iterate over all teams that have settings, jobs or active runs."""
        return items_of(lambda cursor: self.teams(limit=LIST_LIMIT_MAX, cursor=cursor))

    async def put_team(self, team: str, settings: Mapping[str, Any], *, version: int | None = None) -> Json:
        """Replace a team's settings and return the team."""
        return await self._json("PUT", path_of("teams", team), headers=if_match(version), body=settings)

    async def delete_team(self, team: str, *, version: int | None = None) -> None:
        """Reset a team's settings to the defaults."""
        await self._transport.send("DELETE", path_of("teams", team), headers=if_match(version))

    async def test_notifications(
        self, *, job_id: str | None = None, team: str | None = None, to: Sequence[str] = ()
    ) -> Json:
        """Send a test message to a job's destinations, a team's defaults, or `to`. Return the `results`."""
        return await self._json("POST", "/v1/notifications:test", body={"job_id": job_id, "team": team, "to": list(to)})

    # Tokens and the audit log

    async def whoami(self) -> Json:
        """Return the `caller_id`, `name`, `role`, `team` and `expires_at` of this client's token."""
        return await self._get("/v1/whoami")

    async def create_token(
        self,
        name: str,
        *,
        role: str,
        team: str | None = None,
        expires_at: str | None = None,
        tags: Mapping[str, str] | None = None,
    ) -> Json:
        """Create an API token and return it. Only this response contains the secret text, as `token`."""
        body: Json = {"name": name, "role": role, "team": team, "expires_at": expires_at}
        body |= {"tags": dict(tags)} if tags else {}
        return await self._json("POST", "/v1/tokens", body=body)

    async def tokens(self, *, team: str | None = None, limit: int | None = None, cursor: str | None = None) -> Json:
        """Return a page of API tokens, oldest first."""
        return await self._get("/v1/tokens", team=team, limit=limit, cursor=cursor)

    def all_tokens(self, *, team: str | None = None) -> AsyncIterator[Json]:
        """Iterate over all API tokens."""
        return items_of(lambda cursor: self.tokens(team=team, limit=LIST_LIMIT_MAX, cursor=cursor))

    async def revoke_token(self, token_id: str) -> None:
        """Revoke an API token."""
        await self._transport.send("DELETE", path_of("tokens", token_id))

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
        """Return a page of audit entries, newest first. `caller` is a caller ID; `about` is an object's ID or name."""
        filters = query_of(team=team, caller=caller, verb=verb, about=about, from_=since, to=until)
        return await self._json("GET", "/v1/audit", query=filters + query_of(limit=limit, cursor=cursor))

    def all_audit(self, **filters: str | None) -> AsyncIterator[Json]:
        """Iterate over all audit entries that match the filters of `audit`."""
        return items_of(lambda cursor: self.audit(limit=LIST_LIMIT_MAX, cursor=cursor, **filters))

    # Secrets

    async def put_secret(self, name: str, value: str, *, team: str | None = None, version: int | None = None) -> Json:
        """Create or replace a secret and return its metadata. The team defaults to the token's, or to "default"."""
        body = {"value": value, "team": team}
        return await self._json("PUT", path_of("secrets", name), headers=if_match(version), body=body)

    async def secret(self, name: str, *, team: str | None = None) -> Json:
        """Return a secret's metadata. The API never returns the value."""
        return await self._get(path_of("secrets", name), team=team)

    async def secrets(self, *, team: str | None = None, limit: int | None = None, cursor: str | None = None) -> Json:
        """Return a page of secret metadata, ordered by team and name."""
        return await self._get("/v1/secrets", team=team, limit=limit, cursor=cursor)

    def all_secrets(self, *, team: str | None = None) -> AsyncIterator[Json]:
        """Iterate over the metadata of all secrets."""
        return items_of(lambda cursor: self.secrets(team=team, limit=LIST_LIMIT_MAX, cursor=cursor))

    async def delete_secret(self, name: str, *, team: str | None = None, version: int | None = None) -> None:
        """Delete a secret. Attempts that refer to it fail from then on."""
        await self._transport.send(
            "DELETE", path_of("secrets", name), query=query_of(team=team), headers=if_match(version)
        )

    # Cluster

    async def overview(
        self, *, team: str | None = None, period: str | None = None, consistency: str | None = None
    ) -> Json:
        """Return unhealthy jobs, running runs, cluster status and the time series of a `period` of `1h` or `24h`."""
        return await self._get("/v1/overview", team=team, period=period, consistency=consistency)

    async def forecast(self, *, team: str | None = None, consistency: str | None = None) -> Json:
        """Return the runs per minute and the load peaks of the next 24 hours."""
        return await self._get("/v1/forecast", team=team, consistency=consistency)

    async def cluster(self, *, consistency: str | None = None) -> Json:
        """Return the cluster's leader, term and nodes."""
        return await self._get("/v1/cluster", consistency=consistency)

    async def workers(self, *, prefix: str | None = None, limit: int | None = None, cursor: str | None = None) -> Json:
        """Return a page of workers, by node ID."""
        return await self._get("/v1/cluster/workers", prefix=prefix, limit=limit, cursor=cursor)

    async def diagnostics(self) -> Json:
        """Return every node's own view of the cluster, as collected by one node. Works without a quorum."""
        return await self._get("/v1/cluster/diagnostics")

    async def unrunnable_jobs(self, *, cursor: str | None = None) -> Json:
        """Check the next page of jobs for those that no live node can run."""
        return await self._get("/v1/cluster/unrunnable-jobs", cursor=cursor)

    async def transfer_leadership(self, *, to: str | None = None) -> Json:
        """Transfer leadership to a node (default: the most up-to-date one) and return the new `leader`."""
        return await self._json("POST", "/v1/cluster:transfer", body=_without_none(to=to))

    async def drain(self, *, node: str | None = None, undo: bool = False, deadline_s: float | None = None) -> Json:
        """Drain a node (default: the one that receives the request), or undo the drain, and return the node.

        After `deadline_s` seconds, the node stops its remaining attempts and they are redelivered.
        """
        return await self._json(
            "POST", "/v1/cluster:drain", body={"node": node, "undo": undo, "deadline_s": deadline_s}
        )

    async def purge(self, node: str) -> Json:
        """Release the runs of a node whose machine is off. Attempts that still run there overlap their redelivery."""
        return await self._json("POST", "/v1/cluster:purge", body={"node": node})

    async def clear_alarm(self, node: str) -> None:
        """Clear a node's corruption alarm. `cluster()` lists the alarms."""
        await self._transport.send("DELETE", "/v1/cluster/alarms", query=query_of(node=node))

    async def pause_cluster(self, *, reason: str | None = None) -> Json:
        """Pause all jobs. `effective` in the result is true once no attempt can start."""
        return await self._json("POST", "/v1/cluster:pause", body={"reason": reason})

    async def resume_cluster(self, *, skip_missed: bool = False) -> None:
        """Resume a paused or restored cluster. With `skip_missed`, record the missed ticks as skipped."""
        await self._transport.send("POST", "/v1/cluster:resume", body={"skip_missed": skip_missed})

    async def accept_time(self) -> Json:
        """Follow the `clock_jump` that `cluster()` reports at once, and return it."""
        return await self._json("POST", "/v1/cluster:accept-time")

    async def preview_resume(self, *, limit: int | None = None) -> Json:
        """Return the missed ticks and waiting runs that a resume would start, with up to `limit` jobs."""
        return await self._get("/v1/cluster/resume-preview", limit=limit)

    async def add_member(self, node: str, *, raft: str) -> Json:
        """Promote a running, caught-up node with the Raft address `raft` to a voter, and return the `members`."""
        return await self._json("POST", "/v1/cluster/members", body={"node": node, "raft": raft})

    async def remove_member(self, node: str) -> Json:
        """Remove a voter, whether it is running or not, and return the remaining `members`."""
        return await self._json("DELETE", "/v1/cluster/members", query=query_of(node=node))

    def backup(self) -> AsyncIterator[bytes]:
        """Stream a backup of the cluster's state, as `horae cluster backup` does."""
        return self._transport.stream("/v1/cluster/snapshot")

    def history_file(self, name: str) -> AsyncIterator[bytes]:
        """Stream a file of the history archive, given its name in a backup's header."""
        return self._transport.stream(f"/v1/cluster/history/{name}")

    async def forget_history(self, *, dry_run: bool = False) -> Json:
        """Remove the history files of which no copy is reachable. Return `files`, `runs` and `unreachable`."""
        return await self._json("POST", "/v1/cluster/history:forget", body={"dry_run": dry_run})

    async def ready(self) -> None:
        """Check that a node is ready. Raises NoQuorum with the node's reason if none is, or Unreachable."""
        await self._transport.send("GET", "/readyz")

    async def _get(self, path: str, **parameters: Sequence[str] | int | None) -> Json:
        return await self._json("GET", path, query=query_of(**parameters))

    async def _json(self, method: str, path: str, **request: Any) -> Json:
        response = await self._transport.send(method, path, **request)
        try:
            body = msgspec.json.decode(response)
        except msgspec.DecodeError:
            body = None
        if not isinstance(body, dict):
            raise Unreachable([f"{self.address}: {NOT_HORAE}"], definite=method == "GET")
        return body


def path_of(kind: str, name: str, rest: str = "") -> str:
    """Return the path /v1/KIND/NAME followed by `rest`, with the name percent-encoded."""
    return f"/v1/{kind}/{quote(name, safe='')}{rest}"


def query_of(**parameters: Sequence[str] | int | None) -> list[tuple[str, str]]:
    """Return the query parameters that are not None. A trailing underscore is dropped, so `from_` becomes `from`.

    A list or tuple repeats its parameter.
    """
    return [
        (name.removesuffix("_"), str(item))
        for name, value in parameters.items()
        for item in (value if isinstance(value, list | tuple) else [value])
        if item is not None
    ]


def if_match(version: int | None) -> dict[str, str]:
    """Return the If-Match header for a version, or no header for None."""
    return {} if version is None else {"If-Match": f'"{version}"'}


async def items_of(page_at: Callable[[str | None], Awaitable[Json]]) -> AsyncIterator[Json]:
    """Yield the items of every page. `page_at` fetches the page at a cursor, or the first page for None."""
    cursor: str | None = None
    while True:
        page = await page_at(cursor)
        for item in page["items"]:
            yield item
        cursor = page["next_cursor"]
        if cursor is None:
            return


def _log_event(event: Event) -> LogEvent:
    """Convert a server-sent event. Raises ValueError if it is malformed."""
    if not isinstance(event.data, dict):
        raise ValueError("the event's data is not an object")
    piece = piece_of(event) if event.name == "log" else None
    cut_bytes = event.data.get("cut_bytes", 0)
    return LogEvent(name=event.name, data=event.data, piece=piece, cut_bytes=cut_bytes)


def _idempotency_header(key: str | None) -> dict[str, str]:
    return {"Idempotency-Key": key or secrets.token_hex(16)}


def _without_none(**fields: Any) -> Json:
    return {name: value for name, value in fields.items() if value is not None}
