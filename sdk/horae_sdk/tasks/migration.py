"""Move the one-offs of SDK 0.5, which were HTTP targets, to workers. Registering a release moves the schedules."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import cast

from horae_sdk._sync.client import Client
from horae_sdk.errors import Conflict, NotFound
from horae_sdk.models import JobResponse
from horae_sdk.tasks.jobs import Jobs


def pushed_one_offs(jobs: Jobs, client: Client) -> Iterator[JobResponse]:
    """Iterate over the application's one-offs that call the endpoint of SDK 0.5."""
    if "@" in jobs.application:  # SDK 0.5 had no environments.
        return
    try:  # Only SDK 0.5 created this secret, so other applications are spared the search.
        team = client.secret(jobs.name("signing-key"), team=jobs.team)["team"]
    except NotFound:
        return
    for job in client.all_jobs(team=team, label=f"app={jobs.application}"):
        is_pushed = job["target"].get("signing_secret") == f"${{secret:{jobs.name('signing-key')}}}"
        has_call = isinstance(job["args"], dict) and job["args"].keys() == {"task", "arguments"}
        if is_pushed and has_call and job["name"].startswith(jobs.name(str(job["args"]["task"]), "")):
            yield job


def migrate(jobs: Jobs) -> int:
    """Give those one-offs task targets, keeping their times and options. Return their number. Raises ClientError."""
    moved = 0
    with jobs.connect() as client:
        for job in pushed_one_offs(jobs, client):
            labels = {name: value for name, value in job["labels"].items() if name not in ("app", "task")}
            changes = {"target": jobs.target(job["args"]["task"]), "args": job["args"]["arguments"], "labels": labels}
            try:
                with suppress(NotFound):
                    client.update_job(job["job_id"], cast(JobResponse, {**job, **changes}), version=job["version"])
                    moved += 1
            except Conflict as error:
                if error.status != 412:  # Otherwise the application has just replaced it.
                    raise
    return moved
