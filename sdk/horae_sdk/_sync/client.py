# Generated from _async/client.py by `make sdk`. Do not edit.
"""The blocking client of the HTTP API."""

import math
import os
import ssl
import time
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import closing
from datetime import datetime, timedelta
from typing import Any, Literal, Self

import httpx

from horae_sdk._events import EventDecoder, LogEvent, StoredLog
from horae_sdk._failover import json_object
from horae_sdk._json import decode_json, encode_json
from horae_sdk._requests import (
    DEFAULT_ADDRESS,
    NDJSON,
    OWN_TEAM,
    UNSET,
    batches_of,
    idempotency_header,
    if_match,
    name_of,
    parse_addresses,
    path_of,
    task_path,
    with_query,
    without_none,
    without_password,
)
from horae_sdk._sync.transport import Transport
from horae_sdk.errors import BadArgument, NoQuorum, Refused, Unreachable
lazy from horae_sdk import models

Consistency = Literal["linearizable", "local"]

TIMEOUT_S = 30.0
"""The default timeout of a try. It exceeds a node's longest wait, so the node's more specific error arrives first: a
delete waits for the log (10 s), a read index (5 s) and the job's claim holders (12 s)."""
RETRY_S = 15.0
"""The default time for retries, which covers several elections."""
PAGE_ITEMS_MAX = 500
RESUMES_MAX = 5
"""`follow_log` gives up after this many consecutive connections that deliver no event."""
RESUME_AFTER_S = 0.5
NOT_HORAE = "the response is not from a Horae node"


class Client:
    """The blocking client of a Horae cluster. Create one and share it; it connects on first use.

    Methods return the API's JSON as the dicts in `horae_sdk.models`; a page has `items` and `next_cursor`. Requests
    take a time as RFC 3339 text or a datetime, and a duration as seconds or a timedelta. A write with `version`
    succeeds only if the object still has that version (0: it does not exist yet). Creations get a random idempotency
    key unless the caller passes one, so a retry never creates a duplicate.

    Every method raises a subclass of ClientError if it fails.
    """

    _decode_json = staticmethod(decode_json)

    def __init__(
        self,
        addresses: str | None = None,
        *,
        token: str | None = None,
        cluster_id: str | None = None,
        tls: ssl.SSLContext | None = None,
        timeout_s: float = TIMEOUT_S,
        retry_s: float = RETRY_S,
        deadline_s: float = math.inf,
        transport: httpx.BaseTransport | None = None,
    ) -> None:
        """Configure the client without connecting. Raises BadArgument.

        `addresses` is a comma-separated list of node URLs (default: HORAE_URL, or a local node). `token` defaults to
        HORAE_TOKEN, and "" sends none. `tls` verifies https:// nodes (default: HORAE_CACERT, or the system's CAs).
        Only nodes of `cluster_id` accept the requests (default: HORAE_CLUSTER_ID, or the cluster that responds first).
        `timeout_s` limits the wait for each response. After every address has failed, retries start for up to
        `retry_s` seconds from the call. `deadline_s` limits a request with all its tries, but not a stream.
        `transport` replaces the client's own connections, and the caller closes it.
        """
        if not (isinstance(deadline_s, int | float) and deadline_s > 0):
            raise BadArgument("deadline_s must be a positive number of seconds.")
        if addresses is None:
            addresses = os.environ.get("HORAE_URL") or DEFAULT_ADDRESS
        if token is None:
            token = os.environ.get("HORAE_TOKEN", "").strip()
        self._transport = Transport(
            parse_addresses(addresses),
            timeout_s=timeout_s,
            retry_s=retry_s,
            deadline_s=deadline_s,
            token=token,
            cluster_id=os.environ.get("HORAE_CLUSTER_ID", "").strip() if cluster_id is None else cluster_id,
            tls=tls,
            custom=transport,
        )

    @classmethod
    def for_callback(cls, headers: Mapping[str, str], **options: Any) -> Self:
        """Return a client for `complete_run` and `heartbeat_run`, given the headers of Horae's request to a target.

        It uses the attempt's completion token, never HORAE_TOKEN, and tries every node that the request names.
        `options` are those of the constructor. Raises BadAddress if the headers name no node.
        """
        values = {name.lower(): value for name, value in headers.items()}
        urls = values.get("horae-callback-urls") or values.get("horae-callback-url", "")
        addresses = ",".join(url.rpartition("/v1/runs/")[0] for url in urls.split())
        return cls(addresses, token=values.get("horae-completion-token", ""), **options)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *failure: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections. A later request opens a new one."""
        self._transport.close()

    @property
    def address(self) -> str:
        """The base URL of the node that responded last."""
        return without_password(self._transport.addresses[0])

    @property
    def cluster_id(self) -> str:
        """The ID of the cluster that this client uses, or "" while it is unknown."""
        return self._transport.cluster_id

    # Jobs by name. The team defaults to the token's, or to "default".

    def put_job(
        self,
        spec: models.JobRequest | models.JobResponse,
        *,
        version: int | None = None,
        idempotency_key: str | None = None,
    ) -> models.JobChangedResponse:
        """Create the job with the spec's team and name, or replace its definition, and return the job."""
        path = with_query(path_of("jobs", name_of(spec)), {"team": spec.get("team") or OWN_TEAM})
        headers = idempotency_header(idempotency_key, spec) | if_match(version)
        return self._json("PUT", path, headers=headers, body=spec, expected_s=0)

    def get_job(self, name: str, team: str | None = None) -> models.JobResponse:
        """Return the job with this name. Raises NotFound."""
        return self._get(path_of("jobs", name), team=team or OWN_TEAM)

    def delete_job(self, name: str, team: str | None = None, *, version: int | None = None) -> int:
        """Delete the job with this name, and return the number of due runs that this dropped. Raises NotFound."""
        response = self._delete(path_of("jobs", name), version, expected_s=0, team=team or OWN_TEAM)
        return int(self._decode(response, read_only=False).get("dropped_runs", 0)) if response else 0

    def put_jobs(
        self, specs: Sequence[models.JobRequest | models.JobResponse], *, idempotency_key: str | None = None
    ) -> list[dict[str, Any]]:
        """Create or replace up to 10,000 jobs (32 MiB) in one request. The results are as for `create_jobs`."""
        return self._batch("PUT", "/v1/jobs:batch", specs, idempotency_key)

    def get_jobs(self, names: Sequence[str], team: str | None = None) -> list[models.JobResponse]:
        """Return the jobs with these names, leaving out those that do not exist."""
        jobs = []
        for remaining in batches_of(names):
            while remaining:
                page = self._json(
                    "POST", "/v1/jobs:batchGet", body=without_none(team=team, names=remaining), expected_s=0
                )
                jobs += page["items"]
                remaining = page["remaining"]
        return jobs

    def delete_jobs(self, names: Sequence[str], team: str | None = None) -> list[models.JobDeletionResponse]:
        """Delete jobs and return a result per name. Its `status` is 404 if the job is gone, also by an earlier try."""
        results = []
        for batch in batches_of(names):
            response = self._json("POST", "/v1/jobs:batchDelete", body=without_none(team=team, names=batch))
            results += response["results"]
        return results

    # Jobs by ID

    def create_job(self, spec: models.JobRequest, *, idempotency_key: str | None = None) -> models.JobCreatedResponse:
        """Create a job and return `job_id`, `next_run_at` and `version`.

        Repeating the request with the same key and spec returns the original job.
        """
        headers = idempotency_header(idempotency_key, spec)
        return self._json("POST", "/v1/jobs", headers=headers, body=spec, expected_s=0)

    def make_changes(self, changes: Sequence[models.ChangeRequest]) -> models.ChangesValidatedResponse:
        """Make up to 500 changes in order, each by itself. The result of one that is rejected has a `problem`."""
        return self._json("POST", "/v1/changes", body={"changes": list(changes)}, repeatable=False)

    def validate_changes(self, changes: Sequence[models.ChangeRequest]) -> models.ChangesValidatedResponse:
        """Try changes in order without storing them. The result of one that would be rejected has a `problem`."""
        return self._json("POST", "/v1/changes:validate", body={"changes": list(changes)})

    def validate_job(self, spec: models.JobRequest, *, job_id: str | None = None) -> models.JobValidatedResponse:
        """Raise the error that creating the job, or replacing the job `job_id`, would raise. Changes nothing."""
        return self._json("POST", with_query("/v1/jobs:validate", {"job_id": job_id}), body=spec, expected_s=0)

    def create_jobs(
        self, specs: Sequence[models.JobRequest | bytes], *, idempotency_key: str | None = None
    ) -> list[dict[str, Any]]:
        """Create up to 10,000 jobs (32 MiB) in one request and return one result per job, in order.

        A result has `line` (from 1), `status`, and either the response of `create_job` or a `problem`. A spec given as
        bytes is sent unchanged as one line; blank lines have no result. Repeating the request with the same key creates
        no duplicates.
        """
        return self._batch("POST", "/v1/jobs:batch", specs, idempotency_key)

    def job(self, job_id: str, *, consistency: Consistency | None = None) -> models.JobResponse:
        """Return a job."""
        return self._get(path_of("jobs", job_id), consistency=consistency)

    def explain_job(
        self, job_id: str, *, at: str | datetime | None = None, run_id: str | None = None
    ) -> models.ExplanationResponse:
        """Return what is wrong with a job now, or what happened to its tick at an RFC 3339 time, or to a run."""
        return self._get(f"{path_of('jobs', job_id)}/explain", at=at, run_id=run_id)

    def jobs(
        self, *, limit: int | None = None, cursor: str | None = None, **filters: Sequence[str] | None
    ) -> models.JobPageResponse:
        """Return a page of jobs.

        Filters: team, name, prefix, q, label, state, health, finished, target, calls, source, calendar, sort and
        consistency. `label` and `health` also take a list.
        """
        return self._get("/v1/jobs", limit=limit, cursor=cursor, **filters)

    def all_jobs(self, **filters: Sequence[str] | None) -> Iterator[models.JobResponse]:
        """Iterate over all jobs that match the filters of `jobs`."""
        return items_of(lambda cursor: self.jobs(limit=PAGE_ITEMS_MAX, cursor=cursor, **filters))

    def job_summaries(self, **filters: Sequence[str] | None) -> Iterator[models.JobSummaryResponse]:
        """Like `all_jobs` without `sort`, but several times as fast, with only the fields that `make_changes` needs."""
        return items_of(lambda cursor: self._get("/v1/job-summaries", limit=PAGE_ITEMS_MAX, cursor=cursor, **filters))

    def deleted_jobs(
        self, name: str, *, team: str | None = None, limit: int | None = None, cursor: str | None = None
    ) -> models.DeletedJobPageResponse:
        """Return a page of the deleted jobs of this name that still have a history, by team and then newest first."""
        return self._get("/v1/deleted-jobs", name=name, team=team, limit=limit, cursor=cursor)

    def labels(self, *, team: str | None = None) -> models.LabelListResponse:
        """Return some of the label names and values that jobs have."""
        return self._get("/v1/labels", team=team)

    def update_job(
        self, job_id: str, spec: models.JobRequest | models.JobResponse, *, version: int | None = None
    ) -> models.JobChangedResponse:
        """Replace a job's definition and return the job.

        `effective` in the response is true once no run of the previous definition can start.
        """
        headers = idempotency_header(None) | if_match(version)
        return self._json("PUT", path_of("jobs", job_id), headers=headers, body=spec)

    def patch_job(
        self, job_id: str, patch: models.JobRequestPatch, *, version: int | None = None
    ) -> models.JobChangedResponse:
        """Apply a JSON merge patch (RFC 7396; null resets a field) and return the job, as `update_job` does."""
        headers = idempotency_header(None) | if_match(version)
        return self._json("PATCH", path_of("jobs", job_id), headers=headers, body=patch)

    def job_versions(
        self, job_id: str, *, limit: int | None = None, cursor: str | None = None
    ) -> models.JobVersionPageResponse:
        """Return a page of a job's versions, newest first, each with its author, time and changes."""
        return self._get(f"{path_of('jobs', job_id)}/versions", limit=limit, cursor=cursor)

    def diff_job(
        self, job_id: str, *, from_version: int | None = None, to_version: int | None = None
    ) -> models.JobDiffResponse:
        """Return the differences between two versions of a job, by default those of its last edit."""
        return self._get(f"{path_of('jobs', job_id)}/diff", from_version=from_version, to_version=to_version)

    def rollback_job(
        self, job_id: str, *, to_version: int | None = None, version: int | None = None
    ) -> models.JobChangedResponse:
        """Restore the definition of `to_version`, or undo the last edit. Return the job, as `update_job` does."""
        headers, body = idempotency_header(None) | if_match(version), without_none(to_version=to_version)
        return self._json("POST", path_of("jobs", job_id, ":rollback"), headers=headers, body=body)

    def delete_job_by_id(self, job_id: str, *, version: int | None = None) -> models.JobDeletedResponse:
        """Delete a job and return `job_id`, `effective` and, if it had due work, `dropped_runs`."""
        response = self._delete(path_of("jobs", job_id), version, expected_s=0)
        # An empty body means that an earlier try deleted the job and its response was lost.
        return self._decode(response, read_only=False) if response else {"job_id": job_id, "effective": False}

    def pause_job(
        self,
        job_id: str,
        *,
        reason: str | None = None,
        until: str | datetime | timedelta | None = None,
        version: int | None = None,
        idempotency_key: str | None = None,
    ) -> models.JobChangedResponse:
        """Pause a job's schedule, optionally until a time or for a duration. Return the job, as `update_job` does."""
        headers = idempotency_header(idempotency_key) | if_match(version)
        end = f"{until.total_seconds():.3f}s" if isinstance(until, timedelta) else until
        body = {"reason": reason} | without_none(until=end)
        return self._json("POST", path_of("jobs", job_id, ":pause"), headers=headers, body=body)

    def resume_job(
        self,
        job_id: str,
        *,
        from_: Literal["now", "paused_at"] = "now",
        version: int | None = None,
        idempotency_key: str | None = None,
    ) -> models.JobChangedResponse:
        """Resume a paused job from "now" or from "paused_at", and return the job, as `update_job` does."""
        headers = idempotency_header(idempotency_key) | if_match(version)
        return self._json("POST", path_of("jobs", job_id, ":resume"), headers=headers, body={"from": from_})

    def release_job(self, job_id: str) -> models.JobResponse:
        """Release a job from quarantine and return the job. Requires the admin role."""
        return self._json("POST", path_of("jobs", job_id, ":release"), body={})

    def run_job(
        self,
        job_id: str,
        *,
        args: Any = UNSET,
        overlap_policy: str | None = None,
        idempotency_key: str | None = None,
    ) -> models.RunResponse:
        """Run a job now and return the run. `args` and `overlap_policy` override the job's."""
        body = {} if args is UNSET else {"args": args}
        body |= {} if overlap_policy is None else {"overlap_policy": overlap_policy}
        headers = idempotency_header(idempotency_key)
        return self._json("POST", path_of("jobs", job_id, ":run"), headers=headers, body=body)

    def preview(
        self,
        *,
        schedule: Sequence[str] = (),
        tz: str | None = None,
        starts_at: str | datetime | None = None,
        from_: str | datetime | None = None,
        n: int | None = None,
        job_id: str | None = None,
    ) -> models.PreviewResponse:
        """Return the next `n` ticks and a description of the given expressions, or of a job's schedule."""
        return self._get(
            "/v1/schedules:preview",
            schedule=list(schedule),
            tz=tz,
            starts_at=starts_at,
            from_=from_,
            n=n,
            job_id=job_id,
        )

    # Runs

    def run(self, run_id: str, *, consistency: Consistency | None = None) -> models.RunResponse:
        """Return a run."""
        return self._get(path_of("runs", run_id), consistency=consistency)

    def run_request(self, run_id: str, *, attempt: int | None = None) -> models.RunRequestResponse:
        """Return the request that an attempt sent, with secrets masked. The default is the latest attempt."""
        return self._get(path_of("runs", run_id, "/request"), attempt=attempt)

    def runs(
        self,
        job_id: str,
        *,
        states: Sequence[str] = (),
        from_: str | datetime | None = None,
        to: str | datetime | None = None,
        limit: int | None = None,
        cursor: str | None = None,
        consistency: Consistency | None = None,
    ) -> models.RunPageResponse:
        """Return a page of a job's runs that are due from `from_` (inclusive) to `to` (exclusive), newest first."""
        filters = {"state": ",".join(states) or None, "from": from_, "to": to, "consistency": consistency}
        return self._get(path_of("jobs", job_id, "/runs"), limit=limit, cursor=cursor, **filters)

    def all_runs(
        self,
        job_id: str,
        *,
        states: Sequence[str] = (),
        from_: str | datetime | None = None,
        to: str | datetime | None = None,
    ) -> Iterator[models.RunResponse]:
        """Iterate over all matching runs of a job, newest first."""
        return items_of(
            lambda cursor: self.runs(job_id, states=states, from_=from_, to=to, limit=PAGE_ITEMS_MAX, cursor=cursor)
        )

    def node_runs(self, run_id: str) -> Iterator[models.RunResponse]:
        """Iterate over the node runs of a run of an `all_nodes` job."""
        path = path_of("runs", run_id, "/nodes")
        return items_of(lambda cursor: self._get(path, limit=PAGE_ITEMS_MAX, cursor=cursor))

    def search_runs(
        self,
        *,
        states: Sequence[str] = (),
        team: str | None = None,
        labels: Sequence[str] = (),
        node: str | None = None,
        retried: bool = False,
        job_id: str | None = None,
        application: str | None = None,
        task: str | None = None,
        from_: str | datetime | None = None,
        to: str | datetime | None = None,
        limit: int | None = None,
        cursor: str | None = None,
        consistency: Consistency | None = None,
    ) -> models.RunPageResponse:
        """Return a page of the runs of all jobs, newest first. A label is `name=value`, or `name` for any value."""
        filters = {
            "state": ",".join(states) or None,
            "team": team,
            "node": node,
            "retried": "true" if retried else None,
            "job_id": job_id,
            "application": application,
            "task": task,
            "label": list(labels),
        }
        return self._get("/v1/runs", from_=from_, to=to, limit=limit, cursor=cursor, consistency=consistency, **filters)

    def run_log(self, run_id: str, *, attempt: int | None = None) -> bytes:
        """Return the stored output of an attempt (default: the latest), from whichever node has it."""
        return (self.stored_log(run_id, attempt=attempt)).output

    def stored_log(self, run_id: str, *, attempt: int | None = None, max_bytes: int | None = None) -> StoredLog:
        """Return the output like `run_log`, with the size of its cut. `max_bytes` cuts a longer log further."""
        target = with_query(path_of("runs", run_id, "/log"), {"attempt": attempt, "max_bytes": max_bytes})
        headers: dict[str, str] = {}
        output = self._transport.send("GET", target, {}, expected_s=0, on_headers=headers.update)
        return StoredLog(output=output, cut_bytes=int(headers.get("horae-log-cut-bytes", 0)))

    def follow_log(
        self,
        run_id: str,
        *,
        attempt: int | None = None,
        from_attempt: int | None = None,
        resumes_max: int | None = None,
    ) -> Generator[LogEvent]:
        """Yield a run's log from the start and then live, until `attempt` (default: the whole run) has finished.

        The events are `attempt` (an attempt starts), `log` (a piece of output), `notice` (the log is unavailable) and
        `end`. A broken connection resumes at the same offset, on the next address if necessary, up to
        `resumes_max` (default: 5) times in a row. Without `attempt`, the log starts with `from_attempt`
        (default: the latest).
        """
        target = with_query(path_of("runs", run_id, "/log"), {"attempt": attempt, "follow": 1})
        last_id = None if from_attempt is None else f"{from_attempt}:0"
        left = resumes_max = resumes_max or RESUMES_MAX
        while True:
            headers = {} if last_id is None else {"Last-Event-ID": last_id}
            decoder = EventDecoder()
            try:
                with closing(self._transport.stream(target, headers, retry=False)) as chunks:
                    for chunk in chunks:
                        for event in decoder.feed(chunk):
                            if event.name == "error":
                                raise Refused(event.data)
                            last_id, left = event.id or last_id, resumes_max
                            yield event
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
            time.sleep(RESUME_AFTER_S)

    def cancel_run(self, run_id: str, *, reason: str | None = None) -> models.RunCancelledResponse:
        """Cancel a run and return it. `effective` in the response is true once its attempt is known to have stopped."""
        return self._json("POST", path_of("runs", run_id, ":cancel"), body=without_none(reason=reason))

    def dead_run_groups(
        self,
        *,
        team: str | None = None,
        job_id: str | None = None,
        cause: str | None = None,
        application: str | None = None,
        task: str | None = None,
        by: Literal["job", "cause"] | None = None,
        limit: int | None = None,
        cursor: str | None = None,
        consistency: Consistency | None = None,
    ) -> models.DeadRunGroupPageResponse:
        """Return a page of dead runs grouped by job and cause, latest failure first, with `total_runs` and `as_of`.

        `by="cause"` merges the groups of each team's jobs, so that an incident is one group.
        """
        return self._get(
            "/v1/dead-run-groups",
            team=team,
            job_id=job_id,
            cause=cause,
            application=application,
            task=task,
            by=by,
            limit=limit,
            cursor=cursor,
            consistency=consistency,
        )

    def dead_runs(
        self,
        *,
        team: str | None = None,
        job_id: str | None = None,
        cause: str | None = None,
        limit: int | None = None,
        cursor: str | None = None,
        consistency: Consistency | None = None,
    ) -> models.RunPageResponse:
        """Return a page of dead runs that have not been dismissed, newest first."""
        return self._get(
            "/v1/dead-runs", team=team, job_id=job_id, cause=cause, limit=limit, cursor=cursor, consistency=consistency
        )

    def dismiss_run(self, run_id: str, *, as_of: int | None = None) -> models.RunResponse:
        """Remove a dead run from the dead list, and return it."""
        return self._json("POST", path_of("runs", run_id, ":dismiss"), body=without_none(as_of=as_of))

    def dismiss_dead(
        self,
        *,
        as_of: int,
        team: str | None = None,
        job_id: str | None = None,
        cause: str | None = None,
        application: str | None = None,
        task: str | None = None,
        cursor: str | None = None,
    ) -> models.DismissedResponse:
        """Dismiss a batch of the dead runs of a team, a job, a group or a task. Return `dismissed` and `next_cursor`.

        `as_of` comes from `dead_run_groups`. Runs that died after that call are not dismissed.
        """
        body = without_none(
            as_of=as_of, team=team, job_id=job_id, cause=cause, application=application, task=task, cursor=cursor
        )
        return self._json("POST", "/v1/runs:dismiss", body=body)

    def redrive_run(self, run_id: str) -> models.RunResponse:
        """Queue a dead run again and return it."""
        return self._json("POST", path_of("runs", run_id, ":redrive"), body={}, repeatable=False)

    def redrive_dead(
        self,
        *,
        team: str | None = None,
        job_id: str | None = None,
        cause: str | None = None,
        application: str | None = None,
        task: str | None = None,
        as_of: int | None = None,
        cursor: str | None = None,
    ) -> models.RedrivenResponse:
        """Redrive up to 1,000 dead runs of a team, a job, a group, an application or a task. Return `redriven`,
        `refused`, `left_out`, `remaining` and `next_cursor`.

        Lost and timed-out `at_most_once` runs may have done their work, so only `redrive_run` repeats them.
        `as_of` comes from `dead_run_groups`. Runs that died after that call are not redriven.
        """
        body = without_none(
            as_of=as_of, team=team, job_id=job_id, cause=cause, application=application, task=task, cursor=cursor
        )
        return self._json("POST", "/v1/runs:redrive", body=body)

    def complete_run(
        self,
        run_id: str,
        *,
        fence_token: int,
        outcome: Literal["succeeded", "failed"],
        detail: str | None = None,
        output: str | None = None,
        retry: bool | None = None,
    ) -> models.RunResponse:
        """Report the outcome ("succeeded" or "failed") of an attempt on behalf of its target, and return the run.

        `output` becomes the attempt's log, and `retry=False` makes a failure end the run.
        The request fails with 409 if the fencing token is no longer current.
        """
        body = without_none(fence_token=fence_token, outcome=outcome, detail=detail, output=output, retry=retry)
        return self._json("POST", path_of("runs", run_id, ":complete"), body=body, expected_s=0)

    def heartbeat_run(
        self, run_id: str, *, fence_token: int, progress: str | None = None, holder: str | None = None
    ) -> models.HeartbeatResponse:
        """Report that an asynchronous attempt is still running. Return `run_id` and the new deadline, `lease_until`.

        The request fails with 409 if the fencing token is no longer current, or if another `holder` has the lease.
        """
        body = without_none(fence_token=fence_token, progress=progress, holder=holder)
        return self._json("POST", path_of("runs", run_id, ":heartbeat"), body=body, expected_s=0)

    # Backfills

    def plan_backfill(self, job_id: str, *, from_: str | datetime, to: str | datetime) -> models.BackfillPlanResponse:
        """Return the `count`, `first_at` and `last_at` of the ticks that a backfill would run, without starting it."""
        body = {"from": from_, "to": to, "dry_run": True}
        return self._json("POST", path_of("jobs", job_id, ":backfill"), body=body)

    def backfill_job(
        self,
        job_id: str,
        *,
        from_: str | datetime,
        to: str | datetime,
        args: Any = None,
        overlap_policy: str | None = None,
        idempotency_key: str | None = None,
    ) -> models.BackfillResponse:
        """Start a backfill of the ticks from `from_` (inclusive) to `to` (exclusive), and return it without waiting."""
        headers = idempotency_header(idempotency_key)
        body = {"from": from_, "to": to, "args": args, "overlap_policy": overlap_policy}
        return self._json("POST", path_of("jobs", job_id, ":backfill"), headers=headers, body=body)

    def backfills(
        self, job_id: str, *, limit: int | None = None, cursor: str | None = None
    ) -> models.BackfillPageResponse:
        """Return a page of a job's backfills, oldest first."""
        return self._get(path_of("jobs", job_id, "/backfills"), limit=limit, cursor=cursor)

    def all_backfills(self, job_id: str) -> Iterator[models.BackfillResponse]:
        """Iterate over all backfills of a job."""
        return items_of(lambda cursor: self.backfills(job_id, limit=PAGE_ITEMS_MAX, cursor=cursor))

    def cancel_backfill(self, backfill_id: str, *, reason: str | None = None) -> models.BackfillResponse:
        """Stop a backfill, cancel its unfinished runs and return it."""
        path = path_of("backfills", backfill_id, ":cancel")
        return self._json("POST", path, body={"reason": reason})

    # Calendars

    def calendar(self, name: str) -> models.CalendarResponse:
        """Return a calendar."""
        return self._get(path_of("calendars", name))

    def calendars(self, *, limit: int | None = None, cursor: str | None = None) -> models.CalendarPageResponse:
        """Return a page of calendars, ordered by name."""
        return self._get("/v1/calendars", limit=limit, cursor=cursor)

    def all_calendars(self) -> Iterator[models.CalendarResponse]:
        """Iterate over all calendars."""
        return items_of(lambda cursor: self.calendars(limit=PAGE_ITEMS_MAX, cursor=cursor))

    def put_calendar(
        self, name: str, days: Sequence[str], *, tz: str | None = None, version: int | None = None
    ) -> models.CalendarResponse:
        """Create or replace a calendar and return it."""
        body = {"days": list(days), "tz": tz}
        return self._json("PUT", path_of("calendars", name), headers=if_match(version), body=body)

    def delete_calendar(self, name: str, *, version: int | None = None) -> None:
        """Delete a calendar. The request fails with 409 while a job refers to it."""
        self._delete(path_of("calendars", name), version)

    # Teams

    def team(self, team: str, *, consistency: Consistency | None = None) -> models.TeamResponse:
        """Return a team's settings and usage."""
        return self._get(path_of("teams", team), consistency=consistency)

    def teams(
        self, *, limit: int | None = None, cursor: str | None = None, consistency: Consistency | None = None
    ) -> models.TeamPageResponse:
        """Return a page of teams, ordered by name."""
        return self._get("/v1/teams", limit=limit, cursor=cursor, consistency=consistency)

    def all_teams(self) -> Iterator[models.TeamResponse]:
        """Iterate over all teams that have settings, jobs or active runs."""
        return items_of(lambda cursor: self.teams(limit=PAGE_ITEMS_MAX, cursor=cursor))

    def put_team(self, team: str, settings: models.TeamRequest, *, version: int | None = None) -> models.TeamResponse:
        """Replace a team's settings and return the team."""
        return self._json("PUT", path_of("teams", team), headers=if_match(version), body=settings)

    def delete_team(self, team: str, *, version: int | None = None) -> None:
        """Reset a team's settings to the defaults."""
        self._delete(path_of("teams", team), version)

    def test_notifications(
        self, *, job_id: str | None = None, team: str | None = None, to: Sequence[str] = ()
    ) -> models.NotificationTestResponse:
        """Send a test message to a job's destinations, a team's defaults, or `to`. Return the `results`."""
        body = {"job_id": job_id, "team": team, "to": list(to)}
        return self._json("POST", "/v1/notifications:test", body=body, repeatable=False)

    # Concurrency groups. The team of one group defaults to the token's, or to "default".

    def group(self, name: str, *, team: str | None = None) -> models.GroupResponse:
        """Return a concurrency group's limits, and its numbers of `running` and `waiting` runs. Raises NotFound."""
        return self._get(path_of("groups", name), team=team)

    def groups(
        self, *, team: str | None = None, limit: int | None = None, cursor: str | None = None
    ) -> models.GroupPageResponse:
        """Return a page of concurrency groups, ordered by team and name."""
        return self._get("/v1/groups", team=team, limit=limit, cursor=cursor)

    def all_groups(self, *, team: str | None = None) -> Iterator[models.GroupResponse]:
        """Iterate over all concurrency groups."""
        return items_of(lambda cursor: self.groups(team=team, limit=PAGE_ITEMS_MAX, cursor=cursor))

    def put_group(
        self, name: str, settings: models.GroupRequest, *, version: int | None = None
    ) -> models.GroupResponse:
        """Create a concurrency group or replace its limits. A paused group stays paused unless `paused` is false."""
        return self._json("PUT", path_of("groups", name), headers=if_match(version), body=settings)

    def pause_group(self, name: str, *, team: str | None = None) -> models.GroupResponse:
        """Make a group's runs wait, and return the group. Running attempts continue."""
        return self._json("POST", with_query(path_of("groups", name, ":pause"), {"team": team}))

    def resume_group(self, name: str, *, team: str | None = None) -> models.GroupResponse:
        """Resume a paused group and return it."""
        return self._json("POST", with_query(path_of("groups", name, ":resume"), {"team": team}))

    def delete_group(self, name: str, *, team: str | None = None, version: int | None = None) -> None:
        """Delete a concurrency group. Raises Conflict if it is in use."""
        self._delete(path_of("groups", name), version, team=team)

    # Applications

    def application(self, name: str, *, team: str | None = None) -> models.ApplicationResponse:
        """Return an application with its task workers and tasks."""
        return self._get(path_of("applications", name), team=team)

    def applications(
        self, *, team: str | None = None, limit: int | None = None, cursor: str | None = None
    ) -> models.ApplicationPageResponse:
        """Return a page of applications, ordered by team and name."""
        return self._get("/v1/applications", team=team, limit=limit, cursor=cursor)

    def all_applications(self, *, team: str | None = None) -> Iterator[models.ApplicationResponse]:
        """Iterate over all applications."""
        return items_of(lambda cursor: self.applications(team=team, limit=PAGE_ITEMS_MAX, cursor=cursor))

    def register_release(self, application: str, body: models.ReleaseRequest) -> models.ReleaseResponse:
        """Store a release's tasks and schedules, and delete other schedules, unless a newer release is alive."""
        return self._json("PUT", path_of("applications", application), body=body, expected_s=0)

    def poll_tasks(self, application: str, body: models.PollRequest) -> models.PollResponse:
        """Send a task worker's reports and take due runs. The client's time limits are extended by `wait_s`."""
        wait_s = body.get("wait_s", 0)
        if not isinstance(wait_s, int | float):
            raise BadArgument("wait_s must be a number of seconds.")
        return self._json("POST", path_of("applications", application, ":poll"), body=body, expected_s=wait_s)

    def task_status(self, application: str, task: str, key: str, team: str | None = None) -> models.TaskStatusResponse:
        """Return a task's one-off `job` and its `run`, also for seven days after it has finished. Raises NotFound."""
        return self._get(task_path(application, task, "/status"), key=key, team=team)

    def pause_task(self, application: str, task: str, team: str | None = None, *, reason: str | None = None) -> None:
        """Keep task workers from taking the task's runs, which wait until `resume_task`."""
        self._task_action(application, task, ":pause", without_none(team=team, reason=reason))

    def resume_task(self, application: str, task: str, team: str | None = None) -> None:
        """End the pause of a task."""
        self._task_action(application, task, ":resume", without_none(team=team))

    def purge_task(
        self, application: str, task: str, team: str | None = None, *, future: bool = False, as_of: int | None = None
    ) -> int:
        """Delete the task's calls that wait and, with `future`, those that are not due. Return their number.

        With the `as_of` of `preview_purge`, newer calls stay.
        """
        return (self._purge(application, task, {"team": team, "future": future, "as_of": as_of}))["deleted"]

    def preview_purge(
        self, application: str, task: str, team: str | None = None, *, future: bool = False
    ) -> models.PurgedResponse:
        """Count the calls that `purge_task` would delete."""
        return self._purge(application, task, {"team": team, "future": future, "dry_run": True})

    def _purge(self, application: str, task: str, body: Mapping[str, Any]) -> models.PurgedResponse:
        deleted = 0
        while True:
            response = self._task_action(application, task, ":purge", without_none(**body))
            page = self._decode(response, read_only=False)
            deleted += page["deleted"]
            if page["next_cursor"] is None:
                return {"deleted": deleted, "as_of": page["as_of"], "next_cursor": None}
            body = {**body, "as_of": page["as_of"], "cursor": page["next_cursor"]}

    def _task_action(self, application: str, task: str, action: str, body: Mapping[str, Any]) -> bytes:
        headers = {"Content-Type": "application/json"}
        return self._transport.send("POST", task_path(application, task, action), headers, encode_json(body))

    def delete_application(self, name: str, *, team: str | None = None) -> None:
        """Delete an application's releases and its list of task workers. Raises Conflict if it has jobs."""
        self._delete(path_of("applications", name), team=team)

    # Tokens and the audit log

    def whoami(self) -> models.CallerResponse:
        """Return the `caller_id`, `name`, `role`, `team` and `expires_at` of this client's token."""
        return self._get("/v1/whoami")

    def start_login(self) -> models.LoginStartedResponse:
        """Start single sign-on. The person opens the returned `url` in any browser, which then shows a code."""
        return self._json("POST", "/v1/login:start")

    def finish_login(self, started: models.LoginStartedResponse, code: str) -> models.TokenCreatedResponse:
        """Exchange the code for a session, whose secret text is `token`."""
        body = {"code": code, "verifier": started["verifier"], "redirect_uri": started["redirect_uri"]}
        return self._json("POST", "/v1/login:finish", body=body, repeatable=False)

    def logout(self) -> None:
        """End the session whose token this client uses."""
        self._transport.send("POST", "/v1/logout", {}, None, repeatable=True)

    def create_token(
        self,
        name: str,
        *,
        role: str,
        team: str | None = None,
        expires_at: str | datetime | None = None,
        tags: Mapping[str, str] | None = None,
    ) -> models.TokenCreatedResponse:
        """Create an API token and return it. Only this response contains the secret text, as `token`."""
        body: dict[str, Any] = {"name": name, "role": role, "team": team, "expires_at": expires_at}
        body |= {"tags": dict(tags)} if tags else {}
        return self._json("POST", "/v1/tokens", body=body, repeatable=False)

    def tokens(
        self, *, team: str | None = None, owner: str | None = None, limit: int | None = None, cursor: str | None = None
    ) -> models.TokenPageResponse:
        """Return a page of API tokens, oldest first."""
        return self._get("/v1/tokens", team=team, owner=owner, limit=limit, cursor=cursor)

    def all_tokens(self, *, team: str | None = None, owner: str | None = None) -> Iterator[models.TokenResponse]:
        """Iterate over all API tokens."""
        return items_of(lambda cursor: self.tokens(team=team, owner=owner, limit=PAGE_ITEMS_MAX, cursor=cursor))

    def revoke_token(self, token_id: str) -> None:
        """Revoke an API token."""
        self._delete(path_of("tokens", token_id))

    def revoke_owner(self, owner: str) -> models.RevokedTokensResponse:
        """Revoke all sessions and tokens of an owner. Raises NotFound, or Conflict if the name is ambiguous."""
        return self._json("POST", "/v1/tokens:revoke", body={"owner": owner}, repeatable=False)

    def audit(
        self,
        *,
        team: str | None = None,
        caller: str | None = None,
        verb: str | None = None,
        about: str | None = None,
        since: str | datetime | None = None,
        until: str | datetime | None = None,
        limit: int | None = None,
        cursor: str | None = None,
    ) -> models.AuditPageResponse:
        """Return a page of audit entries, newest first. `caller` is a caller ID; `about` is an object's ID or name."""
        filters = {"team": team, "caller": caller, "verb": verb, "about": about, "from": since, "to": until}
        return self._get("/v1/audit", limit=limit, cursor=cursor, **filters)

    def all_audit(self, **filters: str | None) -> Iterator[models.AuditResponse]:
        """Iterate over all audit entries that match the filters of `audit`."""
        return items_of(lambda cursor: self.audit(limit=PAGE_ITEMS_MAX, cursor=cursor, **filters))

    # Secrets

    def put_secret(
        self, name: str, value: str, *, team: str | None = None, version: int | None = None
    ) -> models.SecretResponse:
        """Create or replace a secret and return its metadata. The team defaults to the token's, or to "default"."""
        body = {"value": value, "team": team}
        return self._json("PUT", path_of("secrets", name), headers=if_match(version), body=body)

    def secret(self, name: str, *, team: str | None = None) -> models.SecretResponse:
        """Return a secret's metadata. The API never returns the value."""
        return self._get(path_of("secrets", name), team=team)

    def secrets(
        self, *, team: str | None = None, limit: int | None = None, cursor: str | None = None
    ) -> models.SecretPageResponse:
        """Return a page of secret metadata, ordered by team and name."""
        return self._get("/v1/secrets", team=team, limit=limit, cursor=cursor)

    def all_secrets(self, *, team: str | None = None) -> Iterator[models.SecretResponse]:
        """Iterate over the metadata of all secrets."""
        return items_of(lambda cursor: self.secrets(team=team, limit=PAGE_ITEMS_MAX, cursor=cursor))

    def delete_secret(
        self, name: str, *, team: str | None = None, version: int | None = None, force: bool = False
    ) -> None:
        """Delete a secret. One that is in use needs `force`, and attempts that refer to it fail from then on."""
        self._delete(path_of("secrets", name), version, team=team, force="true" if force else None)

    # Cluster

    def overview(
        self, *, team: str | None = None, period: str | None = None, consistency: str | None = None
    ) -> models.OverviewResponse:
        """Return unhealthy jobs, running runs, cluster status and the time series of a `period` of `1h` or `24h`."""
        return self._get("/v1/overview", team=team, period=period, consistency=consistency)

    def forecast(self, *, team: str | None = None, consistency: str | None = None) -> models.ForecastResponse:
        """Return the runs per minute and the load peaks of the next 24 hours."""
        return self._get_report("/v1/forecast", team=team, consistency=consistency)

    def verify_ticks(
        self,
        *,
        team: str | None = None,
        job_id: str | None = None,
        from_: str | datetime | None = None,
        to: str | datetime | None = None,
        cursor: str | None = None,
    ) -> models.VerificationResponse:
        """Return one page of the check that every tick has one run or skip. Add up the pages for the result."""
        return self._get_report("/v1/verification", team=team, job_id=job_id, to=to, cursor=cursor, **{"from": from_})

    def cluster(self, *, consistency: str | None = None) -> models.ClusterResponse:
        """Return the cluster's leader, term and nodes."""
        return self._get("/v1/cluster", consistency=consistency)

    def workers(
        self, *, prefix: str | None = None, limit: int | None = None, cursor: str | None = None
    ) -> models.WorkerPageResponse:
        """Return a page of cluster workers, by node ID."""
        return self._get("/v1/cluster/workers", prefix=prefix, limit=limit, cursor=cursor)

    def findings(self, *, team: str | None = None) -> models.VerdictResponse:
        """Return the cluster's current problems, each with its remedy. Works without a quorum."""
        return self._get("/v1/cluster/findings", team=team)

    def metrics(self) -> str:
        """Return one node's metrics in the Prometheus text format."""
        body = self._transport.send("GET", "/metrics", {})
        return body.decode(errors="replace")

    def unrunnable_jobs(self, *, cursor: str | None = None) -> models.UnrunnableJobsResponse:
        """Check the next page of jobs for those that no live node can run."""
        return self._get("/v1/cluster/unrunnable-jobs", cursor=cursor)

    def transfer_leadership(self, *, to: str | None = None) -> models.LeaderResponse:
        """Transfer leadership to a node (default: the most up-to-date one) and return the new `leader`."""
        return self._json("POST", "/v1/cluster:transfer", body=without_none(to=to))

    def drain(
        self, *, node: str | None = None, undo: bool = False, deadline_s: float | timedelta | None = None
    ) -> models.NodeResponse:
        """Drain a node (default: the one that receives the request), or undo the drain, and return the node.

        After `deadline_s` seconds, the node stops its remaining attempts and they are redelivered.
        """
        return self._json("POST", "/v1/cluster:drain", body={"node": node, "undo": undo, "deadline_s": deadline_s})

    def purge(self, node: str) -> models.PurgeResponse:
        """Release the runs of a node whose machine is off. Attempts that still run there overlap their redelivery."""
        return self._json("POST", "/v1/cluster:purge", body={"node": node})

    def clear_alarm(self, node: str) -> None:
        """Clear a node's corruption alarm. `cluster()` lists the alarms."""
        self._delete("/v1/cluster/alarms", node=node)

    def pause_cluster(self, *, reason: str | None = None) -> models.ClusterPausedResponse:
        """Pause all jobs. `effective` in the result is true once no attempt can start."""
        return self._json("POST", "/v1/cluster:pause", body={"reason": reason})

    def resume_cluster(self, *, skip_missed: bool = False, limit: int | None = None) -> models.ClusterResumedResponse:
        """Resume a paused or restored cluster, and return the ticks that this skips, of up to `limit` jobs.

        With `skip_missed`, skip all missed ticks, regardless of each job's misfire policy.
        """
        body = {"skip_missed": skip_missed, **({} if limit is None else {"limit": limit})}
        return self._json("POST", "/v1/cluster:resume", body=body)

    def accept_time(self) -> models.ClockJumpResponse:
        """Follow the `clock_jump` that `cluster()` reports at once, and return it."""
        return self._json("POST", "/v1/cluster:accept-time")

    def preview_resume(self, *, limit: int | None = None) -> models.ResumePreviewResponse:
        """Return the missed ticks and waiting runs that a resume would start, with up to `limit` jobs."""
        return self._get_report("/v1/cluster/resume-preview", limit=limit)

    def add_member(self, node: str, *, raft: str) -> models.MembersResponse:
        """Promote a running, caught-up node with the Raft address `raft` to a voter, and return the `members`."""
        return self._json("POST", "/v1/cluster/members", body={"node": node, "raft": raft})

    def remove_member(self, node: str) -> models.MembersResponse:
        """Remove a voter, whether it is running or not, and return the remaining `members`."""
        return self._json("DELETE", with_query("/v1/cluster/members", {"node": node}))

    def backup(self) -> Generator[bytes]:
        """Stream a backup of the cluster's state, as `horae cluster backup` does."""
        return self._transport.stream("/v1/cluster/snapshot", {})

    def history_file(self, name: str) -> Generator[bytes]:
        """Stream a file of the history archive, given its name in a backup's header."""
        return self._transport.stream(f"/v1/cluster/history/{name}", {})

    def forget_history(self, *, dry_run: bool = False) -> models.LostHistoryResponse:
        """Remove the history files of which no copy is reachable. Return `files`, `runs` and `unreachable`."""
        return self._json("POST", "/v1/cluster/history:forget", body={"dry_run": dry_run})

    def ready(self) -> None:
        """Check that a node is ready. Raises NoQuorum with the node's reason if none is, or Unreachable."""
        self._transport.send("GET", "/readyz", {}, retry=False)

    def _get(self, path: str, **parameters: Any) -> Any:
        return self._json("GET", with_query(path, parameters), expected_s=0)

    def _get_report(self, path: str, **parameters: Any) -> Any:
        """Read something that a node may need many seconds to compute."""
        return self._json("GET", with_query(path, parameters))

    def _delete(
        self, path: str, version: int | None = None, *, expected_s: float | None = None, **parameters: Any
    ) -> bytes:
        return self._transport.send("DELETE", with_query(path, parameters), if_match(version), expected_s=expected_s)

    def _json(
        self,
        method: str,
        target: str,
        *,
        headers: Mapping[str, str] | None = None,
        body: Any = None,
        repeatable: bool = True,
        expected_s: float | None = None,
    ) -> Any:
        content = None if body is None else encode_json(body)
        sent = {**({} if body is None else {"Content-Type": "application/json"}), **(headers or {})}
        if "Idempotency-Key" in sent:
            expected_s = expected_s or 0
        response = self._transport.send(method, target, sent, content, repeatable=repeatable, expected_s=expected_s)
        return self._decode(response, read_only=method == "GET")

    def _batch(self, method: str, path: str, lines: Sequence[Any], idempotency_key: str | None) -> list[Any]:
        content = b"\n".join(line if isinstance(line, bytes) else encode_json(line) for line in lines)
        headers = {"Content-Type": NDJSON} | idempotency_header(idempotency_key)
        response = self._transport.send(method, path, headers, content)
        return [self._decode(line, read_only=False) for line in response.splitlines() if line]

    def _decode(self, content: bytes, *, read_only: bool) -> Any:
        value = json_object(content, self._decode_json)
        if value is None:
            raise Unreachable([f"{self.address}: {NOT_HORAE}"], definite=read_only)
        return value


def items_of(page_at: Callable[[str | None], Mapping[str, Any]]) -> Iterator[Any]:
    """Yield the items of every page. `page_at` fetches the page at a cursor, or the first page for None."""
    cursor: str | None = None
    while True:
        page = page_at(cursor)
        for item in page["items"]:
            yield item
        cursor = page["next_cursor"]
        if cursor is None:
            return
