"""Check that targets and notification receivers got exactly the requests that the definitions describe.

The expected requests follow docs/reference/http-targets.md and docs/how-to/notifications.md, without the product's
code.
"""

import hmac
import json
from base64 import b64encode
from collections.abc import Iterator, Mapping
from hashlib import sha256
from itertools import product
from math import inf
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from chaos.fuzz.checks.run_values import with_run_values
from chaos.fuzz.cluster import NAMES
from chaos.fuzz.definitions import SIGNING_KEY
from chaos.fuzz.model import AHEAD_MS, PROMPT_MS, SECRET_REFERENCE, Finding, JobModel, Model, Revision
from chaos.fuzz.scenario import Json, second
from chaos.fuzz.target import MOVED, Call, Notification, Request
from chaos.history.allowances import OBSERVATION_LAG_S, Allowance
from executor.http.signing import SECRET_MASK
from node.interface.placeholders import masked_webhook

LEASE_MARGIN = Allowance(0.1)


def check_receivers(model: Model) -> Iterator[Finding]:
    """Yield a finding for each call or notification that no definition describes."""
    for call in model.calls:
        if (job := model.jobs.get(call.assignment.job_id)) is not None:
            for check, detail in _check_call(model, job, call):
                yield Finding(check, f"job {job.name}: the call at {second(call.at_ms)} on {call.node} {detail}")
    for notification in model.notifications:
        yield from _check_notification(model, notification)


def _expansions(model: Model, team: str, settings: Json, first_ms: float, last_ms: float) -> Iterator[Json]:
    """Yield the settings with each combination of the values that their secrets had during an interval."""
    text = json.dumps(settings).replace(SECRET_MASK, SIGNING_KEY)
    names = sorted(set(SECRET_REFERENCE.findall(text)))
    for values in product(*(filter(None, model.secrets(team, name, first_ms, last_ms)) for name in names)):
        expanded = text
        for name, value in zip(names, values, strict=True):
            expanded = expanded.replace(f"${{secret:{name}}}", value)
        yield json.loads(expanded)


def _signature(key: str | None, headers: Mapping[str, str], body: str) -> str | None:
    signed = f"{headers.get('webhook-id')}.{headers.get('webhook-timestamp')}.{body}"
    return key and "v1," + b64encode(hmac.digest(key.encode(), signed.encode(), "sha256")).decode()


# Targets


def _check_call(model: Model, job: JobModel, call: Call) -> Iterator[Finding]:
    seen = call.assignment
    # A worker gets secrets and grants with its claim.
    since_ms = call.at_ms - (PROMPT_MS if call.node in NAMES else 2 * AHEAD_MS)
    if model.has_fault(since_ms, call.at_ms):
        since_ms -= 3 * AHEAD_MS
    target = json.loads(json.dumps({name: value for name, value in seen.target.items() if name != "body_is_secret"}))
    revisions = [
        revision
        for revision in job.revisions
        if revision.started.first_ms <= call.at_ms <= revision.fenced_ms
        and target in _expansions(model, job.team, with_run_values(revision["target"], job, call), since_ms, call.at_ms)
        and _has_limits(job, revision, call)
    ]
    if not revisions:
        yield Finding("assignment", f"matches no definition: {target}, timeout {seen.timeout_s}, lease {seen.lease_s}")
        return
    if all(call.node not in revision.nodes for revision in revisions):
        yield Finding("placement", "is on a node that `run_on` or the worker's token excludes")
    if True not in model.grants(job.team, target, since_ms, call.at_ms):
        yield Finding("grant", "has a target that the team may not use")
    if any(node in (None, call.node) and span.meets(call.at_ms, call.at_ms) for node, span in model.halts):
        yield Finding("halted", "started during a cluster pause or on a drained node")
    if any(span.first_ms + AHEAD_MS < call.at_ms < span.last_ms - PROMPT_MS for span in job.quarantines):
        yield Finding("quarantine", "started while the job was quarantined")
    if target["type"] == "http" and call.outcome is not None:
        if call.reported is not call.outcome:
            yield Finding("http-outcome", f"{call.outcome} at the server, but the executor reported {call.reported}")
        has_secret_body = "${secret:" in (revisions[-1]["target"]["body"] or "")
        for detail in _check_requests(call, target, has_secret_body):
            yield Finding("http-request", detail)


def _has_limits(job: JobModel, revision: Revision, call: Call) -> bool:
    seen = call.assignment
    origins = job.revisions[: revision.version] if seen.attempt > 1 else [revision]  # A retry keeps its deadline.
    has_deadline = any(one["run_timeout_s"] for one in origins)
    has_deadline |= seen.remote is not None and seen.remote.is_takeover
    return bool(
        (seen.timeout_s == revision["timeout_s"] or has_deadline)
        and seen.timeout_s <= revision["timeout_s"]
        and seen.kill_grace_s == revision["kill_grace_s"]
        and (1 - LEASE_MARGIN) * revision["lease_s"] <= seen.lease_s <= revision["lease_s"]
    )


def _check_requests(call: Call, target: Json, has_secret_body: bool) -> Iterator[str]:
    url, method, args = urlsplit(target["url"]), target["method"], call.assignment.args.decode()
    body = target["body"]
    content_type: str | None = "text/plain; charset=utf-8"
    if body is None:
        is_empty = args == "null" and method not in ("POST", "PUT", "PATCH")
        body, content_type = (None, None) if is_empty else (args, "application/json")
    hops = [(url.netloc, method, url.path + (url.query and f"?{url.query}"), body)]
    if (moved := MOVED.match(url.path)) and target["follow_redirects"]:
        if moved[1] == "303" or (moved[1] == "302" and method == "POST"):
            method, body = "HEAD" if method == "HEAD" else "GET", None
        if moved[2] == url.netloc or not (_has_credentials(target) or (body and has_secret_body)):
            hops.append((moved[2], method, "/final", body))
    seen = [(one.authority, one.method, one.path, one.body or None) for one in call.requests]
    is_cut_short = call.outcome == "timed_out" and seen == hops[:1]
    if seen != hops and not is_cut_short:
        yield f"sent {seen}, not {hops}"
        return
    for request in call.requests:
        is_own = request.authority == url.netloc
        expected = _headers(call, target, request, is_own) | {"content-type": content_type if request.body else None}
        expected |= {"host": request.authority, "content-length": str(len(request.body)) if request.body else None}
        if wrong := {name: value for name, value in expected.items() if request.headers.get(name) != value}:
            yield f"sent the headers {request.headers}, not {wrong}"
        if is_own != ("horae-callback-urls" in request.headers):
            yield f"sent the wrong callback URLs to {request.endpoint.host}"
        tls = (url.scheme == "https" and target.get("tls")) or {}
        wanted = [url.scheme == "https", tls.get("ca_cert"), is_own and tls.get("client_key")]
        endpoint = request.endpoint
        used = [endpoint.is_tls, endpoint.tls and endpoint.tls.ca_cert, endpoint.tls and endpoint.tls.client_key]
        if [one or None for one in used] != [one or None for one in wanted] or (
            endpoint.is_tls and endpoint.verify_tls != target["verify_tls"]
        ):
            yield f"used the wrong TLS settings for {endpoint.host}: {used}, not {wanted}"
    if (oauth2 := target.get("oauth2")) and not _is_token_request(call.token_request, oauth2):
        yield f"has a token from the wrong request: {call.token_request}"


def _has_credentials(target: Json) -> bool:
    """Return whether a redirect to another origin would drop something that may authenticate the request."""
    has_certificate = target["url"].startswith("https") and (target.get("tls") or {}).get("client_cert")
    settings = (target.get(name) for name in ("oauth2", "aws", "signing_secret"))
    return bool(target["headers"].keys() - {"Accept"} or has_certificate or any(settings))


def _headers(call: Call, target: Json, request: Request, is_own: bool) -> dict[str, str | None]:
    """Return the expected headers; None stands for an absent one. Another origin gets none of the private ones."""
    seen, aws, key = call.assignment, target.get("aws"), target["signing_secret"]
    private = {name.lower(): value for name, value in target["headers"].items()} | {
        "horae-completion-token": seen.completion_token,
        "webhook-id": key and seen.run_id,
        "webhook-signature": _signature(key, request.headers, request.body),
        "x-amz-security-token": aws and aws["session_token"],
        "authorization": _aws_authorization(aws, request) if aws else None,
    }
    if target.get("oauth2"):
        private["authorization"] = call.requests[0].headers.get("authorization", "a bearer token")
    if key and abs(int(request.headers.get("webhook-timestamp", 0)) - seen.started_ms / 1000) > 1 + OBSERVATION_LAG_S:
        private["webhook-timestamp"] = str(seen.started_ms // 1000)
    public = {
        "horae-job-id": seen.job_id,
        "horae-attempt": str(seen.attempt),
        "horae-due-at": seen.due_at,
        "horae-fence-token": str(seen.fence_token),
        "idempotency-key": seen.run_id,
        "accept": "*/*",
    }
    return public | private if is_own else dict.fromkeys(private) | public


def _is_token_request(request: Request | None, oauth2: Json) -> bool:
    form = {"grant_type": "client_credentials", "scope": " ".join(oauth2["scopes"]), "audience": oauth2["audience"]}
    client = {name: oauth2[name] for name in ("client_id", "client_secret")}
    basic = (
        None if oauth2["client_auth"] == "body" else f"Basic {b64encode(':'.join(client.values()).encode()).decode()}"
    )
    form |= oauth2["params"] | ({} if basic else client)
    return (
        request is not None
        and (f"https://{request.endpoint.host}{request.path}", request.endpoint.verify_tls)
        == (oauth2["token_url"], True)
        and request.headers.get("authorization") == basic
        and dict(parse_qsl(request.body)) == {name: value for name, value in form.items() if value}
    )


def _aws_authorization(aws: Json, request: Request) -> str:
    """Compute Signature Version 4 for a request whose path needs no escaping and that has at most one parameter."""
    stamp, (path, _, query) = request.headers.get("x-amz-date", ""), request.path.partition("?")
    names = sorted(name for name in request.headers if name.startswith(("host", "x-amz-", "content-type")))
    lines = [f"{name}:{request.headers[name]}" for name in names]
    canonical = "\n".join([request.method, path, query, *lines, "", ";".join(names), _sha256(request.body)])
    scope = f"{stamp[:8]}/{aws['region']}/{aws['service']}/aws4_request"
    key = f"AWS4{aws['secret_access_key']}".encode()
    for part in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{stamp}\n{scope}\n{_sha256(canonical)}"):
        key = hmac.digest(key, part.encode(), "sha256")
    credential = f"Credential={aws['access_key_id']}/{scope}"
    return f"AWS4-HMAC-SHA256 {credential}, SignedHeaders={';'.join(names)}, Signature={key.hex()}"


def _sha256(text: str) -> str:
    return sha256(text.encode()).hexdigest()


# Notifications. The simulator checks that none is missing.


def _check_notification(model: Model, seen: Notification) -> Iterator[Finding]:
    if seen.headers is None:
        tested = [body.get("to", ()) for body in model.requested("/v1/notifications:test")]
        jobs = [job for job in model.jobs.values() if seen.body.startswith(f"[Horae] {job.team}")]
        known = [*tested, *(notify.get("to", ()) for job in jobs for notify in _settings(model, job, seen.at_ms))]
        if not any(seen.destination in destinations for destinations in known):
            yield Finding("notification", f"{seen.destination} got the message {seen.body!r}")
        return
    payload = json.loads(seen.body)
    for event in payload["data"].get("events", [payload]):
        job = model.jobs.get(event["data"]["job_id"])
        if job is not None and not any(
            _describes(notify, seen, event)
            for settings in _settings(model, job, seen.at_ms)
            for notify in _expansions(model, job.team, settings, seen.at_ms - PROMPT_MS, seen.at_ms)
        ):
            yield Finding("notification", f"job {job.name}: no settings describe {seen.destination} {event}")


def _settings(model: Model, job: JobModel, until_ms: int) -> list[Json]:
    """Return the notification settings that the job has had, and its team's if it ever had none."""
    own = [revision["notify"] for revision in job.revisions if revision.started.first_ms <= until_ms]
    teams = model.values(f"/v1/teams/{job.team}", -inf, until_ms) if None in own else []
    return list(filter(None, (*own, *(team.get("notify") for team in teams))))


def _describes(notify: Json, seen: Notification, event: Any) -> bool:
    assert seen.headers is not None
    name, data = event["type"].partition(".")[2], event["data"]
    events = {*notify["on"], *(["overdue"] if notify.get("overdue_s") else [])}
    if events - {"overdue"} == {"dead", "recovered"}:  # The default list also reports a job that has stopped.
        events.add("unhealthy")
    if "dead" in events and data.get("reason") == "unavailable":  # The run waits instead of dying.
        events.add("unhealthy")
    return bool(
        notify["url"] in (seen.destination, masked_webhook(seen.destination))
        and seen.headers.get("webhook-signature") == _signature(notify.get("signing_secret"), seen.headers, seen.body)
        and name in events
        and (name != "dead" or data["consecutive_failures"] >= notify.get("threshold", 1))
        and (name != "late" or data["late_s"] >= notify["late_s"])
    )
