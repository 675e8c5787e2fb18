"""Changes of a job: replace, patch, delete, pause, resume. Each answers when it is effective, or that it is not yet."""

from __future__ import annotations

import msgspec
from aiohttp import web

from httpapi.web.parameters import IDEMPOTENCY_KEY, IF_MATCH
from httpapi.web.parsing import (
    entity_tag,
    expected_version,
    idempotency_key,
    identifier,
    read_any_json,
    read_json,
    read_json_or_empty,
    reason_of,
)
from httpapi.web.query import Query
from httpapi.web.respond import json_response
from httpapi.wire import examples, render
from httpapi.wire.decode import build
from httpapi.wire.merge_patch import merged
from httpapi.wire.operations import Answer, Operation, describes
from httpapi.wire.responses import JobAnswer, JobChangedAnswer, JobDeletedAnswer
from node.interface import (
    JobChanged,
    JobDraft,
    PreconditionFailed,
    ResumeFrom,
    Scheduler,
    Unavailable,
)

PATCH_TRIES_MAX = 5
"""How often a patch without If-Match is merged anew because the job changed meanwhile."""


class PauseBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of POST /v1/jobs/{id}:pause, which may be left out."""

    reason: str | None = None


class ResumeBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of POST /v1/jobs/{id}:resume, which may be left out."""

    since: ResumeFrom = msgspec.field(default="now", name="from")


class JobChangeRoutes:
    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler

    def table(self) -> list[web.RouteDef]:
        return [
            web.put("/v1/jobs/{job_id:[^/:]+}", self.replace),
            web.patch("/v1/jobs/{job_id:[^/:]+}", self.patch),
            web.delete("/v1/jobs/{job_id:[^/:]+}", self.delete),
            web.post("/v1/jobs/{job_id:[^/:]+}:pause", self.pause),
            web.post("/v1/jobs/{job_id:[^/:]+}:resume", self.resume),
            web.post("/v1/jobs/{job_id:[^/:]+}:release", self.release),
        ]

    @describes(
        Operation(
            summary="Replace a job",
            description="What the body leaves out gets its default; a paused job stays paused.",
            tag="jobs",
            parameters=(IF_MATCH,),
            body=JobDraft,
            example=examples.REPLACEMENT,
            answers={200: Answer(description="The job as it is now.", content=JobChangedAnswer, headers=("ETag",))},
            errors=(409,),
        )
    )
    async def replace(self, request: web.Request) -> web.Response:
        """200 and the job as it is now. What the body leaves out gets its default; a paused job stays paused."""
        Query(request).done()
        job_id = identifier(request, "job_id", "job")
        version = expected_version(request)
        draft = await read_json(request, JobDraft)
        return _changed(await self._scheduler.update_job(job_id, draft, expected_version=version))

    @describes(
        Operation(
            summary="Change some fields of a job",
            description="The body is merged into the definition (RFC 7396); null takes a field back to its default.",
            tag="jobs",
            parameters=(IF_MATCH,),
            body=JobDraft,
            body_is_patch=True,
            example={"timeout_s": 900, "labels": {"env": "prod"}},
            answers={200: Answer(description="The job as it is now.", content=JobChangedAnswer, headers=("ETag",))},
            errors=(409,),
        )
    )
    async def patch(self, request: web.Request) -> web.Response:
        """200 and the job as it is now. The body is merged into the definition (RFC 7396)."""
        Query(request).done()
        job_id = identifier(request, "job_id", "job")
        version = expected_version(request)
        body = await read_any_json(request)
        for _ in range(PATCH_TRIES_MAX):
            view, _ = await self._scheduler.job(job_id)
            if version not in (None, view.job.version):
                raise PreconditionFailed
            draft = build(JobDraft, merged(view.job, body))
            try:
                return _changed(await self._scheduler.update_job(job_id, draft, expected_version=view.job.version))
            except PreconditionFailed:
                if version is not None:
                    raise
        raise Unavailable("Nothing was done: the job changed again and again meanwhile.")

    @describes(
        Operation(
            summary="Delete a job",
            tag="jobs",
            parameters=(IF_MATCH,),
            answers={200: Answer(description="It is gone.", content=JobDeletedAnswer)},
        )
    )
    async def delete(self, request: web.Request) -> web.Response:
        """200. With If-Match a compare-and-set: 412 when the job has changed since."""
        Query(request).done()
        job_id = identifier(request, "job_id", "job")
        effective = await self._scheduler.delete_job(job_id, expected_version=expected_version(request))
        return json_response({"job_id": job_id, "effective": effective})

    @describes(
        Operation(
            summary="Pause a job",
            description="Answers when no node can start any more what it had made. Pausing a paused job changes "
            "nothing.",
            tag="jobs",
            parameters=(IF_MATCH, IDEMPOTENCY_KEY),
            body=PauseBody,
            body_optional=True,
            example={"reason": "the database moves"},
            answers={200: Answer(description="The job.", content=JobChangedAnswer, headers=("ETag",))},
            errors=(409,),
        )
    )
    async def pause(self, request: web.Request) -> web.Response:
        """200 and the job; pausing a paused one changes nothing."""
        Query(request).done()
        job_id = identifier(request, "job_id", "job")
        body = await read_json_or_empty(request, PauseBody)
        changed = await self._scheduler.pause_job(
            job_id,
            reason=reason_of(body.reason),
            expected_version=expected_version(request),
            idempotency_key=idempotency_key(request),
        )
        return _changed(changed)

    @describes(
        Operation(
            summary="Resume a job",
            tag="jobs",
            parameters=(IF_MATCH, IDEMPOTENCY_KEY),
            body=ResumeBody,
            body_optional=True,
            example={"from": "now"},
            answers={200: Answer(description="The job.", content=JobChangedAnswer, headers=("ETag",))},
            errors=(409,),
        )
    )
    async def resume(self, request: web.Request) -> web.Response:
        """200 and the job; resuming one that is not paused changes nothing."""
        Query(request).done()
        job_id = identifier(request, "job_id", "job")
        body = await read_json_or_empty(request, ResumeBody)
        changed = await self._scheduler.resume_job(
            job_id,
            since=body.since,
            expected_version=expected_version(request),
            idempotency_key=idempotency_key(request),
        )
        return _changed(changed)

    @describes(
        Operation(
            summary="Release a job from quarantine",
            description="The job's misfire policy applies to the ticks that it missed. Releasing a job that is not "
            "quarantined changes nothing.",
            tag="jobs",
            answers={200: Answer(description="The job.", content=JobAnswer)},
        )
    )
    async def release(self, request: web.Request) -> web.Response:
        """Return 200 and the job."""
        Query(request).done()
        view = await self._scheduler.release_quarantine(identifier(request, "job_id", "job"))
        return json_response(render.job(view))


def _changed(changed: JobChanged) -> web.Response:
    body = render.job(changed.view) | {"effective": changed.effective}
    return json_response(body, headers={"ETag": entity_tag(changed.view.job.version)})
