"""The gRPC services. Every call is a request to a route of the HTTP application, which does all the work."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any

import grpc
import msgspec
from aiohttp import web
from google.protobuf.message import DecodeError
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection, reflection_pb2

from httpapi.formats import sse
from httpapi.framework.parsing import BODY_BYTES_MAX
from httpapi.framework.respond import READ_HEADERS
from httpapi.grpc import messages
from httpapi.grpc.bridge import Call, Context
from httpapi.grpc.messages import Json
from httpapi.grpc.methods import JOB, METHODS, RESET_FIELDS, SERVICE, Method
from httpapi.grpc.schema import PACKAGE, Message
from httpapi.grpc.status import status_of
from httpapi.middleware.request_limits import BODY_MEMORY_BYTES, SMALL_BODY_BYTES
from httpapi.routes.logs import ATTEMPT_HEADER, CUT_HEADER
from node.base.exact_json import decode_with_exact_args
from node.interface.errors import FieldError, Invalid, Malformed, NotFound, TooLarge, Unavailable
from node.interface.shared_limit import SharedLimit

HORAE = f"{PACKAGE}.{SERVICE}"
HEALTH = "grpc.health.v1.Health"
REFLECTION = ("grpc.reflection.v1.ServerReflection", "grpc.reflection.v1alpha.ServerReflection")
"""The two versions have the same messages."""
REFLECTION_REQUESTS_MAX = 100
"""Requests on one reflection stream, which counts as one request for the rate limit."""

Serve = Callable[[Call], Awaitable[grpc.Status | None]]
"""Serves a call, and returns its status unless that is OK."""


class Services(grpc.GenericRpcHandler):
    """The Horae, health and reflection services of an HTTP application."""

    def __init__(self, app: web.Application) -> None:
        messages.file_descriptor()
        self._app = app
        self._memory = SharedLimit("gRPC requests being received", BODY_MEMORY_BYTES)
        self._reflection: Any = reflection.aio.ReflectionServicer([HORAE, HEALTH, *REFLECTION[1:]])
        routes = [route for route in app.router.routes() if route.method != "HEAD"]
        by_handler = {route.handler: route for route in routes}
        by_path = {route.resource.canonical: route for route in routes if route.resource is not None}
        self._handlers: dict[str, grpc.RpcMethodHandler[bytes, bytes]] = {}
        for method in METHODS:
            self._add(f"/{HORAE}/{method.name}", by_handler[method.handler], partial(self._serve, method))
        self._add(f"/{HEALTH}/Check", by_path["/readyz"], partial(self._check, by_path["/readyz"]), as_path="/readyz")
        for name in REFLECTION:
            self._add(f"/{name}/ServerReflectionInfo", by_path["/openapi.json"], self._reflect)

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler[bytes, bytes] | None:
        return self._handlers.get(handler_call_details.method)

    def _add(self, path: str, route: web.AbstractRoute, serve: Serve, as_path: str | None = None) -> None:
        async def handle(_: object, context: Context) -> None:
            call = Call(self._app, route, as_path or path, context)
            if (status := await serve(call)) is not None:
                await context.abort(status.code, status.details, status.trailing_metadata)
            if call.is_aborted:
                await context.abort(grpc.StatusCode.UNAVAILABLE, "The client read the response too slowly.")
            context.set_trailing_metadata(call.trailers)

        # For a method with a single request, gRPC would receive it before the caller is authenticated.
        self._handlers[path] = grpc.stream_stream_rpc_method_handler(handle)

    @asynccontextmanager
    async def _received(self, call: Call, message: Any, bytes_max: int = SMALL_BODY_BYTES) -> AsyncIterator[bool]:
        """Parse the client's next message into `message`, and count its memory. Yield False if there is none."""
        memory = await self._memory.wait(BODY_BYTES_MAX)
        with memory:
            data = await call.receive()
            if len(data or b"") > bytes_max:
                raise TooLarge(f"The request is larger than {bytes_max} bytes.")
            memory.shrink(len(data or b""))  # After a release, the calls that wait would take all of it.
            try:
                message.ParseFromString(data or b"")
            except DecodeError:
                raise Malformed(f"The request is not a valid {message.DESCRIPTOR.full_name}.") from None
            yield data is not None

    async def _serve(self, method: Method, call: Call) -> grpc.Status | None:
        exchange = _Exchange(method)

        async def handler(request: web.Request) -> web.StreamResponse:
            message = messages.new(method.request)
            bytes_max = BODY_BYTES_MAX if method.operation.body else SMALL_BODY_BYTES
            async with self._received(call, message, bytes_max) as has_message:
                if not has_message:
                    raise Malformed("The call has no request message.")
                return await exchange.respond(call, message)

        return exchange.status(await call.run(handler))

    async def _check(self, route: web.AbstractRoute, call: Call) -> grpc.Status | None:
        async def handler(request: web.Request) -> web.StreamResponse:
            message, answers = health_pb2.HealthCheckRequest(), health_pb2.HealthCheckResponse
            async with self._received(call, message):
                if message.service not in ("", HORAE):
                    raise NotFound(f"Unknown service; use {HORAE} or an empty name.")
            try:
                await route.handler(request)
            except Unavailable:
                return await _reply(call, answers(status=answers.NOT_SERVING))
            return await _reply(call, answers(status=answers.SERVING))

        return _status(await call.run(handler))

    async def _reflect(self, call: Call) -> grpc.Status | None:
        async def requests() -> AsyncIterator[Any]:
            for _ in range(REFLECTION_REQUESTS_MAX):
                async with self._received(call, message := reflection_pb2.ServerReflectionRequest()) as has_message:
                    if not has_message:
                        return
                yield message
            raise TooLarge(f"A reflection stream may have {REFLECTION_REQUESTS_MAX} requests; open another one.")

        async def handler(_: web.Request) -> web.StreamResponse:
            async for response in self._reflection.ServerReflectionInfo(requests(), None):
                await _reply(call, response)
            return web.Response()

        return _status(await call.run(handler))


class _Exchange:
    """The translation of one call of the Horae service."""

    def __init__(self, method: Method) -> None:
        self._method = method
        self._values: Json | None = None
        """The fields of the request, once they have been passed to the route."""
        self._stream_problem: Json | None = None

    async def respond(self, call: Call, message: Any) -> web.StreamResponse:
        """Call the route's handler and send its response, unless it is a problem or needs a large response's limits."""
        method = self._method
        if method.is_streaming:
            call.on_chunk = self._send_event
        response = await method.handler(self._request(call, messages.to_json(method.request, message)))
        if not isinstance(response, web.Response) or response.status >= 400:
            return response
        call.trailers = [(name.lower(), response.headers[name]) for name in READ_HEADERS if name in response.headers]
        reply = messages.new(method.response)
        await messages.fill(method.response, reply, _values_of(response))
        if reply.ByteSize() > SMALL_BODY_BYTES:
            return web.Response(body=reply.SerializeToString())  # sent by the middleware that limits them
        return await _reply(call, reply)

    def _request(self, call: Call, values: Json) -> web.Request:
        method, rest = self._method, dict(values)
        if missing := [name for name in method.variables if not rest.get(name)]:
            raise Invalid(errors=[FieldError(path=name, message="is required") for name in missing])
        variables = {name: rest.pop(name) for name in method.variables}
        query = list(method.fixed.items())
        headers: dict[str, str] = {}
        for parameter, member in method.parameters.items():
            value = rest.pop(member.key, "")
            if parameter.location == "header":
                headers |= {} if value == "" else {parameter.name: str(value)}
            elif value != "":  # so that a first page can be requested with an empty cursor
                query += [(parameter.name, str(item)) for item in (value if isinstance(value, list) else [value])]
        body = rest.setdefault(JOB.key, {}) if JOB in method.request.fields else rest
        for path in rest.get(RESET_FIELDS.key, ()):
            assert isinstance(JOB.type, Message)
            messages.add_reset(JOB.type, body, path)
        self._values = values | rest
        return call.request(variables, query, headers, msgspec.json.encode(body) if method.operation.body else None)

    async def _send_event(self, call: Call, chunk: bytes) -> None:
        if (event := sse.decoded(chunk)) is None:
            return
        if event.name == "error":
            self._stream_problem = event.data
            return
        values = event.data | {"event": event.name, "id": event.id}
        if event.name == "log":
            values["output"] = sse.piece_of(event).data
        reply = messages.new(self._method.response)
        await messages.fill(self._method.response, reply, values)
        await call.send(reply.SerializeToString())

    def status(self, response: web.StreamResponse) -> grpc.Status | None:
        """Return the call's status, given the response that left the middleware."""
        return _status(response, self._path) if self._stream_problem is None else status_of(self._stream_problem)

    def _path(self, path: str) -> str:
        """Translate the path of an error from the route to the field of the request."""
        if self._values is None:
            return path
        for parameter, member in self._method.parameters.items():
            if parameter.name == path:
                return member.name
        if JOB in self._method.request.fields:
            path = f"{JOB.key}.{path}".removesuffix(".")
        return messages.request_path(self._method.request, self._values, path)


def _values_of(response: web.Response) -> Json:
    body: Any = response.body
    if ATTEMPT_HEADER in response.headers:
        attempt, cut_bytes = (int(response.headers[name]) for name in (ATTEMPT_HEADER, CUT_HEADER))
        return {"attempt": attempt, "cut_bytes": cut_bytes, "output": body or b""}
    values: Json = decode_with_exact_args(body or b"{}")
    return values


async def _reply(call: Call, message: Any) -> web.Response:
    with suppress(ConnectionError):
        await call.send(message.SerializeToString())
    return web.Response()


def _status(response: web.StreamResponse, translate: Callable[[str], str] = str) -> grpc.Status | None:
    if response.status < 400:
        return None
    assert isinstance(response, web.Response) and isinstance(response.body, bytes)
    problem = msgspec.json.decode(response.body)
    for error in problem.get("errors", ()):
        error["path"] = translate(error["path"])
    retry_after_s = response.headers.get("Retry-After")
    return status_of(problem, None if retry_after_s is None else int(retry_after_s))
