"""Route declarations: path, required role, team scope, inputs and OpenAPI description, all in one place.

    route = Routes(tag="jobs")

    @route("POST", "/v1/jobs/{job_id}:pause", role="operator", scope=scopes.job, responses={...})
    async def pause(api: Scheduler, job_id: str, body: PauseBody, version: IfMatch) -> web.Response:
        ...

A handler's arguments declare its inputs:

- `api` is the scheduler and `request` the aiohttp request;
- an argument named like a path variable is that variable;
- `job_id` is the job that the path and the query parameter `team` address. As a `str` it is the job's ID. As a `JobRef`
  it may be a name, for a service that looks it up in the same step as it acts;
- `body` is the JSON body, decoded into its annotated type;
- `Annotated[T, parameter]` is a query parameter or header (parameters.py). Several parameters yield a dict.

The first line of the handler's docstring is the OpenAPI summary, and the rest is the description.
"""

import inspect
import re
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Annotated, Any, Literal, get_type_hints

from aiohttp import web

from httpapi.formats.decode import build
from httpapi.formats.operations import Operation, Parameter, Response
from httpapi.framework import job_requests, refusals
from httpapi.framework.parsing import path_id, path_name, read_json
from httpapi.framework.query import Query
from httpapi.framework.respond import READ_HEADERS
from httpapi.framework.scopes import Scope, caller_team
from node.interface.jobs import JobName
from node.service.scheduler import Scheduler
from statemachine.model.records import ROLES, Role

RouteRole = Role | Literal["public", "probe", "attempt", "worker", "join", "cluster-key"]
"""The minimum role, or one of these. `public`: no token needed. `probe`: public if the node is configured so, otherwise
viewer. `attempt`: the completion token of one of the run's attempts, otherwise operator. `worker` and `join` are
outside the order of roles. `cluster-key`: a bootstrap token. These three always need a token."""
TOKEN_ONLY_ROLES = ("worker", "join", "cluster-key")

SCHEDULER: web.AppKey[Scheduler] = web.AppKey("scheduler")

_VARIABLE = re.compile(r"\{(\w+)\}")


class Routes(list[web.RouteDef]):
    """A route table with a default OpenAPI tag. Call it to get a decorator that registers a handler."""

    def __init__(self, *, tag: str) -> None:
        super().__init__()
        self._tag = tag
        self.endpoints: dict[object, Endpoint] = {}
        """The declaration of each registered function."""

    def __call__[Handler: Callable[..., Awaitable[web.StreamResponse]]](
        self,
        method: str,
        path: str,
        *,
        role: RouteRole,
        scope: Scope,
        audit: refusals.Action | None = None,
        ignore_query: bool = False,
        **operation: Any,
    ) -> Callable[[Handler], Handler]:
        """Register a handler. `role` and `scope` have no defaults, so that no route is open by omission.

        A route whose service can report a conflict without a rejected command names its action in `audit`.
        Unknown query parameters are rejected unless `ignore_query` is set. Other keywords are fields of `Operation`;
        a route without `responses` is left out of the OpenAPI document.
        """
        if role not in (*ROLES, "public", "probe", "attempt", *TOKEN_ONLY_ROLES) or not callable(scope):
            raise TypeError(f"{method} {path} needs a valid role and scope")

        def register(handler: Handler) -> Handler:
            endpoint = Endpoint(
                handler, method, path, role, scope, audit, ignore_query, {"tag": self._tag, **operation}
            )
            self.append(web.route(method, endpoint.pattern, endpoint.as_handler()))
            self.endpoints[handler] = endpoint
            return handler

        return register

    def read[Handler: Callable[..., Awaitable[web.StreamResponse]]](
        self, path: str, response: Response, **options: Any
    ) -> Callable[[Handler], Handler]:
        """Register a GET handler that reads the replicated state. Its `response` has status 200 and READ_HEADERS."""
        response = replace(response, headers=(*response.headers, *READ_HEADERS))
        return self("GET", path, responses={200: response}, **options)


class Endpoint:
    """A handler with its access rules. It parses a request, checks the scope and calls the handler."""

    def __init__(
        self,
        handler: Callable[..., Awaitable[web.StreamResponse]],
        method: str,
        path: str,
        role: RouteRole,
        scope: Scope,
        audit: refusals.Action | None,
        ignore_query: bool,
        operation: dict[str, Any],
    ) -> None:
        hints = get_type_hints(handler, include_extras=True)
        self.role, self.scope, self.audit = role, scope, audit
        self._handler, self._method, self._hints = handler, method, hints
        self._variables = [name for name in _VARIABLE.findall(path) if name in hints]
        # A colon starts a custom method, as in /v1/jobs/{job_id}:pause.
        self.pattern = _VARIABLE.sub(r"{\1:[^/:]+}", path) if self._variables else path
        if "job_id" in self._variables:
            # A name may contain colons. That is unambiguous, because only custom methods use POST.
            self.pattern = path.replace("{job_id}", "{job_id:[^/]+}")
            hints = hints | {"team": Annotated[str | None, job_requests.TEAM]}
        annotated = {name: hint.__metadata__ for name, hint in hints.items() if hasattr(hint, "__metadata__")}
        self._query = {name: found for name, found in annotated.items() if found[0].location == "query"}
        self._headers = {name: found for name, found in annotated.items() if name not in self._query}
        self._known = (
            None if ignore_query else [parameter.name for found in self._query.values() for parameter in found]
        )
        summary, _, description = (inspect.getdoc(handler) or "").partition("\n\n")
        self._operation = Operation(
            summary=summary.removesuffix("."),
            description=" ".join(description.split()),
            parameters=tuple(parameter for found in annotated.values() for parameter in found),
            **{"body": hints.get("body"), **operation},
        )

    def as_handler(self) -> Callable[[web.Request], Awaitable[web.StreamResponse]]:
        """Return the aiohttp handler. `endpoint_of` and `operation_of` read its attributes."""

        async def handle(request: web.Request) -> web.StreamResponse:
            arguments = await self._arguments(request)
            if caller_team() is not None:
                await self.scope(request.app[SCHEDULER], arguments)
            if self.audit is None:
                return await self._handler(**arguments)
            async with refusals.audited(request.app[SCHEDULER], self.audit, arguments):
                return await self._handler(**arguments)

        handle.__name__ = self._handler.__name__  # part of the OpenAPI operationId
        vars(handle).update(endpoint=self, operation=self._operation if self._operation.responses else None)
        return handle

    async def _arguments(self, request: web.Request) -> dict[str, Any]:
        query = Query(request, self._known)
        arguments = {name: _read(query, parameters) for name, parameters in self._query.items()}
        query.raise_errors()
        for name in self._variables:
            if name == "job_id":
                arguments[name] = job_requests.job_in_path(request, arguments.pop("team"))
            elif name.endswith("_id"):
                arguments[name] = path_id(request, name)
            else:  # PUT creates the resource, so the service reports an invalid name as 422 instead of 404.
                arguments[name] = request.match_info[name] if self._method == "PUT" else path_name(request, name)
        if "body" in self._hints:
            body = await read_json(request, optional=self._operation.body_optional)
            arguments["body"] = build(self._hints["body"], body)
        arguments |= {name: _read(query, parameters) for name, parameters in self._headers.items()}
        if isinstance(job := arguments.get("job_id"), JobName) and self._hints["job_id"] is str:
            consistency: Any = request.query.get("consistency", "linearizable")
            arguments["job_id"] = await request.app[SCHEDULER].jobs.id_of(job, consistency=consistency)
        if "api" in self._hints:
            arguments["api"] = request.app[SCHEDULER]
        if "request" in self._hints:
            arguments["request"] = request
        return arguments


def endpoint_of(handler: object) -> Endpoint | None:
    """Return the declaration of an aiohttp handler, or None if it was not registered through `Routes`."""
    return getattr(handler, "endpoint", None)


def _read(query: Query, parameters: tuple[Parameter, ...]) -> Any:
    if len(parameters) == 1:
        return parameters[0].read(query, parameters[0])
    return {parameter.name: parameter.read(query, parameter) for parameter in parameters}
