"""Conversion of exceptions to problem documents, the access log, and security headers."""

import asyncio
import logging
from difflib import get_close_matches

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware
from aiohttp.web import HTTPException

from httpapi.aiohttp_adapter import HttpProcessingError
from httpapi.formats.problem import (
    SAFE_METHODS,
    MethodNotAllowed,
    NoSuchPath,
    Unexpected,
    problem_response,
    unreadable_body,
)
from httpapi.framework.proxy import client_address
from httpapi.framework.time_slices import TimeSlices
from httpapi.middleware.authorization import record_denial
from node.interface.errors import HoraeError, damage_error

PATH_LENGTH_COMPARED = 100
"""Characters of an unknown path that are compared when suggesting a known one."""


logger = logging.getLogger("horae.http")
access_logger = logging.getLogger("horae.http.access")


def problems(slices: TimeSlices) -> Middleware:
    """Convert every exception to a problem document. Unexpected ones are logged under an ID given in the response."""

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        try:
            return await handler(request)
        except HoraeError as error:
            record_denial(request, error)
            return problem_response(error, method=request.method)
        except HTTPException as error:
            return await slices.run(_from_aiohttp(request, error))  # suggesting a path takes milliseconds
        except (HttpProcessingError, web.RequestPayloadError) as error:
            # The body cannot be decompressed, or the client has disconnected.
            return problem_response(unreadable_body(error), method=request.method)
        except (Exception, BaseExceptionGroup) as error:  # an uncaught group would stop the node
            return _unexpected(request, error)

    return middleware


async def _from_aiohttp(request: web.Request, cause: HTTPException) -> web.StreamResponse:
    # A custom method, even a misspelled one, also matches the routes of a job, whose name may contain a colon.
    is_action = ":" in request.path and request.path.startswith("/v1/jobs/")
    if isinstance(cause, web.HTTPMethodNotAllowed) and not (is_action and request.method == "POST"):
        allowed = "POST" if is_action and "POST" in cause.allowed_methods else ", ".join(sorted(cause.allowed_methods))
        error: HoraeError = MethodNotAllowed(f"{request.path} supports {allowed}, not {cause.method}.")
        return problem_response(error, method=request.method, headers={"Allow": allowed})
    if isinstance(cause, web.HTTPNotFound | web.HTTPMethodNotAllowed):
        return problem_response(NoSuchPath(_unknown_path_message(request)), method=request.method)
    return _unexpected(request, cause)


def _unknown_path_message(request: web.Request) -> str:
    known = {route.resource.canonical for route in request.app.router.routes() if route.resource is not None}
    near = get_close_matches(request.path[:PATH_LENGTH_COMPARED], sorted(known), n=1, cutoff=0.75)
    return f"Unknown path {request.path}; {f'did you mean {near[0]}?' if near else 'see /docs.'}"


def _unexpected(request: web.Request, cause: BaseException) -> web.Response:
    if damaged := damage_error(cause, write=request.method not in SAFE_METHODS):  # The rebuild logs it.
        return problem_response(damaged, method=request.method)
    error = Unexpected()
    message = "request failed: %s %s id=%s"
    logger.error(message, request.method, request.path, error.occurrence, exc_info=cause, extra=_subject(request))
    return problem_response(error, method=request.method)


def _subject(request: web.Request) -> dict[str, str]:
    """Return the request's run ID as a log field, if it has one."""
    run_id = request.match_info.get("run_id")
    return {} if run_id is None else {"run_id": run_id}


def logged() -> Middleware:
    """Log one structured record per request."""

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        loop = asyncio.get_running_loop()
        started_s = loop.time()
        response = await handler(request)
        fields = {
            "method": request.method,
            "path": request.path,
            "status": response.status,
            "duration_ms": round((loop.time() - started_s) * 1000, 1),
            "remote": client_address(request),
        } | _subject(request)
        access_logger.info(" ".join(f"{name}={value}" for name, value in fields.items()), extra=fields)
        return response

    return middleware


async def add_security_headers(request: web.Request, response: web.StreamResponse) -> None:
    """Handle aiohttp's on_response_prepare signal."""
    harden_headers(response)


def harden_headers(response: web.StreamResponse) -> None:
    """Disable caching and content sniffing, and hide the server version."""
    response.headers["Server"] = "horae"
    response.headers["X-Content-Type-Options"] = "nosniff"
    response.headers.setdefault("Cache-Control", "no-store")
