"""Check that a dry run and the real write get the same answer."""

import re
from collections.abc import Iterator

from chaos.fuzz.api import Response
from chaos.fuzz.model import Finding, JobModel, Model
from chaos.fuzz.scenario import Json

PATH = "/v1/changes:validate"
_JOB_OPERATIONS = {"PUT": "update", "PATCH": "patch", "DELETE": "delete"} | {
    name: name for name in ("pause", "resume", "rollback")
}
_TRANSIENT_STATUSES = {401, 412, 503}
"""A token expired, the job paused itself, or a node failed between the two requests."""
_TRANSIENT_FIELDS = {"run_at", "ends_at", "all_nodes"}
"""Their errors depend on the time, or on whether a run is active."""


def change_of(verb: str, path: str, body: Json | None, job: JobModel | None) -> Json | None:
    """Return a request as a change for a dry run, or None if it has no such form. `job` is the one in the path."""
    if (verb, path) == ("POST", "/v1/jobs"):
        return {"operation": "create_job", "body": body}
    if verb == "PUT" and (found := re.fullmatch(r"/v1/(team|calendar|group)s/(\w+)", path)):
        return {"operation": f"put_{found[1]}", "name": found[2], "body": body}
    if job is not None and not job.deleted and (action := _JOB_OPERATIONS.get(path.partition(":")[2] or verb)):
        if verb == "PUT" and "idempotency_key" in (body or {}):
            return None  # `update_job` is a PUT by ID, which rejects the field. The client may send this one by name.
        return {"operation": f"{action}_job", "team": job.team, "name": job.current_name, "body": body or {}}
    return None


def check_agreement(model: Model, change: Json, tried: Response, real: Response) -> Iterator[Finding]:
    """Yield a finding if the real request, sent right after the dry run, had another result."""
    predicted = tried.body["results"][0].get("problem", {}) if tried.ok else tried.body
    problems = (predicted, {} if real.ok else real.body)
    statuses = {problem.get("status", 200) for problem in problems}
    fields = [{error["path"] for error in problem.get("errors", ())} for problem in problems]
    # A job that deletes itself frees its name and its part of the quota.
    may_vanish = any("delete" in job.ever("after_completion") for job in model.jobs.values())
    if (
        statuses & _TRANSIENT_STATUSES
        or (fields[0] | fields[1]) & _TRANSIENT_FIELDS
        or (may_vanish and statuses & {404, 409})
    ):
        return
    is_refused = 403 in statuses and 200 not in statuses  # By ID, another team's job is not found. Parsing comes first.
    if not is_refused and (len(statuses) > 1 or fields[0] != fields[1]):
        yield Finding("dry-run", f"the dry run of {change} returned {predicted}, and the real request {real}")
