"""Request middleware: origin checks, the access log, and conversion of exceptions to problem documents."""

from __future__ import annotations

import asyncio
import logging
import secrets
from difflib import get_close_matches

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError
from aiohttp.typedefs import Handler, Middleware
from aiohttp.web_exceptions import HTTPException

from httpapi.middleware.origin_check import Guard
from httpapi.web.time_slices import TimeSlices
from httpapi.wire.problem import (
    MethodNotAllowed,
    NoSuchPath,
    Unexpected,
    problem_response,
    unreadable_body,
)
from node.interface import HoraeError

PATH_LENGTH_COMPARED = 100
"""Of a path that is not there, when the one that was meant is looked for."""


logger = logging.getLogger("horae.http")
access_logger = logging.getLogger("horae.http.access")


def problems(slices: TimeSlices) -> Middleware:
    """Every exception leaves as problem+json; what nobody expected is logged under an id that the answer repeats."""

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        try:
            return await handler(request)
        except HoraeError as error:
            return problem_response(error, method=request.method)
        except HTTPException as refusal:
            return await slices.run(_from_aiohttp(request, refusal))  # suggesting a path takes milliseconds
        except (HttpProcessingError, web.RequestPayloadError) as fault:
            # A body that does not unpack, or whose sender has gone; the latter nobody will read.
            return problem_response(unreadable_body(fault), method=request.method)
        except (Exception, BaseExceptionGroup) as fault:  # the latter would end the node
            return _unexpected(request, fault)

    return middleware


async def _from_aiohttp(request: web.Request, refusal: HTTPException) -> web.StreamResponse:
    if isinstance(refusal, web.HTTPMethodNotAllowed):
        allowed = ", ".join(sorted(refusal.allowed_methods))
        error: HoraeError = MethodNotAllowed(f"{request.path} knows {allowed}, not {refusal.method}.")
        return problem_response(error, method=request.method, headers={"Allow": allowed})
    if isinstance(refusal, web.HTTPNotFound):
        return problem_response(NoSuchPath(_nothing_there(request)), method=request.method)
    return _unexpected(request, refusal)


def _nothing_there(request: web.Request) -> str:
    known = {route.resource.canonical for route in request.app.router.routes() if route.resource is not None}
    near = get_close_matches(request.path[:PATH_LENGTH_COMPARED], sorted(known), n=1, cutoff=0.75)
    return f"There is nothing at {request.path}; {f'did you mean {near[0]}?' if near else 'see /docs.'}"


def _unexpected(request: web.Request, fault: BaseException) -> web.Response:
    occurrence = secrets.token_hex(8)
    said = "request failed: %s %s id=%s"
    logger.error(said, request.method, request.path, occurrence, exc_info=fault, extra=_subject(request))
    error = Unexpected(f"{Unexpected.__doc__} Id: {occurrence}")
    return problem_response(error, method=request.method, instance=f"urn:horae:occurrence:{occurrence}")


def guarded(guard: Guard) -> Middleware:
    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        guard.check(request)
        return await handler(request)

    return middleware


def _subject(request: web.Request) -> dict[str, str]:
    """The run that a request is about, as a field of its own."""
    run_id = request.match_info.get("run_id")
    return {} if run_id is None else {"run_id": run_id}


def logged() -> Middleware:
    """One record a request, with its values as fields (`extra`), for the log's formatter to lay out."""

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        response = await handler(request)
        fields = {
            "method": request.method,
            "path": request.path,
            "status": response.status,
            "duration_ms": round((loop.time() - began_s) * 1000, 1),
            "remote": request.remote,
        } | _subject(request)
        access_logger.info(" ".join(f"{name}={value}" for name, value in fields.items()), extra=fields)
        return response

    return middleware


async def harden(request: web.Request, response: web.StreamResponse) -> None:
    """The signal of an answer that is about to leave."""
    harden_headers(response)


def harden_headers(response: web.StreamResponse) -> None:
    """Headers of every answer: nothing is cached, nothing is sniffed into a page, no versions are given away."""
    response.headers["Server"] = "horae"
    response.headers["X-Content-Type-Options"] = "nosniff"
    response.headers.setdefault("Cache-Control", "no-store")
