"""The methods of the gRPC API. Each names the HTTP route that serves it, and its messages follow from that route."""

import re
from collections.abc import Callable, Iterator
from typing import Annotated, Any

import msgspec

from httpapi.formats.operations import Operation, Parameter, operation_of
from httpapi.framework import parameters
from httpapi.framework.routing import Routes
from httpapi.grpc.schema import Field, Message, message_of, with_nested
from httpapi.openapi import PATH_DESCRIPTIONS
from httpapi.routes import dead_runs, groups, jobs, logs, overview, runs
from statemachine.model.fields import doc
from statemachine.model.job_spec import JobRequest
from statemachine.model.records import AttemptOutcome, RunState

SERVICE = "Horae"
JOB = Field(key="job", type=message_of(JobRequest), doc="The job's definition.")
RESET_FIELDS = Field(
    key="reset_fields",
    type="string",
    shape="repeated",
    doc="Fields of `job` to reset to their defaults, such as `timeout_s`, `labels.env` or `target.http.headers`.",
)
_HEADER_FIELDS = {
    parameters.IF_MATCH: Field(
        key="expected_version", type="int64", doc="Fail with ABORTED unless the job or group still has this version."
    ),
}

LOG_BYTES_MAX = 4_000_000
"""The output in one reply. Clients refuse a message of over 4 MiB by default."""


class GroupDeleted(msgspec.Struct):
    """The group was deleted."""


class RunLog(msgspec.Struct, kw_only=True):
    """The output of one attempt."""

    attempt: Annotated[int, doc("Attempt number.")]
    output: Annotated[bytes, doc("The output, cut to 4,000,000 bytes. FollowRunLog sends all that is stored.")]
    cut_bytes: Annotated[int, doc("Bytes that were dropped from the middle of a long output.")]


class RunLogEvent(msgspec.Struct, kw_only=True):
    """An event of a followed log."""

    event: Annotated[str, doc("`attempt` when one starts, `log` with output, `notice` about a gap, and last `end`.")]
    id: Annotated[str, doc("Position in the log. Send it as `last_event_id` to resume.")]
    attempt: Annotated[int, doc("Attempt number.")]
    node: Annotated[str, doc("With `attempt`: the node that runs it.")]
    output: Annotated[bytes, doc("With `log`: the next piece of output.")]
    offset: Annotated[int, doc("With `log`: the position of the piece in the attempt's output, in bytes.")]
    cut_bytes: Annotated[int, doc("With `log`: bytes that were dropped before the piece.")]
    detail: Annotated[str, doc("With `notice`: why the log is unavailable.")]
    state: Annotated[RunState, doc("With `end`: the state of the run.")]
    outcome: Annotated[AttemptOutcome, doc("With `end`: the result of the attempt.")]
    reason: Annotated[str, doc("With `end`: the reason for the run's state.")]
    incomplete_attempts: Annotated[list[int], doc("With `end`: the attempts of which output is missing.")]


class Method:
    """An RPC that is served by the route of `function`.

    `fixed` are query parameters with a constant value. `response` replaces a body that is not JSON, and `summary` the
    route's.
    """

    def __init__(
        self,
        name: str,
        routes: Routes,
        function: Callable[..., Any],
        *,
        fixed: dict[str, str] | None = None,
        response: type[msgspec.Struct] | None = None,
        summary: str | None = None,
    ) -> None:
        route = next(route for route in routes if route.handler.__name__ == function.__name__)
        operation = operation_of(route.handler)
        assert operation is not None
        self.name, self.handler, self.operation, self.fixed = name, route.handler, operation, fixed or {}
        self.summary = f"{summary or operation.summary}."
        self.is_streaming = response is RunLogEvent
        self.variables: list[str] = re.findall(r"\{(\w+)", route.path)
        self.parameters = {
            parameter: _parameter_field(parameter)
            for parameter in operation.parameters
            if parameter.name not in self.fixed and (parameter is not parameters.LAST_EVENT_ID or self.is_streaming)
        }
        fields = [Field(key=variable, type="string", doc=PATH_DESCRIPTIONS[variable]) for variable in self.variables]
        fields += [*_body_fields(operation), *self.parameters.values()]
        self.request = Message(f"{name}Request", f"The request of {name}.", fields)
        self.response = message_of(response or next(iter(operation.responses.values())).content)


def _body_fields(operation: Operation) -> Iterator[Field]:
    if operation.body is JobRequest:
        yield JOB
    elif operation.body is not None:
        yield from message_of(operation.body).fields
    if operation.body_is_patch:
        yield RESET_FIELDS


def _parameter_field(parameter: Parameter) -> Field:
    schema = parameter.schema
    values = schema.get("items", schema).get("enum")
    return _HEADER_FIELDS.get(parameter) or Field(
        key=parameter.name.lower().replace("-", "_"),
        type={"integer": "int64", "boolean": "bool"}.get(schema["type"], "string"),
        shape="repeated" if schema["type"] == "array" else "single",
        doc=parameter.description + (f" Values: {', '.join(values)}." if values else ""),
    )


METHODS = (
    Method("CreateJob", jobs.route, jobs.create),
    Method("GetJob", jobs.route, jobs.show),
    Method("ListJobs", jobs.route, jobs.list_jobs),
    Method("ListDeletedJobs", jobs.route, jobs.list_deleted),
    Method("ListLabels", jobs.route, jobs.list_labels),
    Method("UpdateJob", jobs.route, jobs.patch, summary="Change the fields of a job that are set in the request"),
    Method("ReplaceJob", jobs.route, jobs.replace, summary="Create or replace a job. Omitted fields are reset"),
    Method("DeleteJob", jobs.route, jobs.delete),
    Method("BatchGetJobs", jobs.route, jobs.get_many),
    Method("BatchDeleteJobs", jobs.route, jobs.delete_many),
    Method("PauseJob", jobs.route, jobs.pause),
    Method("ResumeJob", jobs.route, jobs.resume),
    Method("TriggerJob", jobs.route, jobs.run_now),
    Method("ExplainJob", jobs.route, jobs.explain),
    Method("ListJobVersions", jobs.route, jobs.list_versions),
    Method("DiffJob", jobs.route, jobs.diff),
    Method("RollbackJob", jobs.route, jobs.rollback),
    Method("GetRun", runs.route, runs.show),
    Method("DescribeAttempt", runs.route, runs.show_request),
    Method("ListRuns", runs.route, runs.list_runs),
    Method("ListNodeRuns", runs.route, runs.list_nodes),
    Method("SearchRuns", runs.route, runs.search),
    Method("ListDeadRuns", dead_runs.route, dead_runs.list_dead),
    Method("ListDeadRunGroups", dead_runs.route, dead_runs.list_groups),
    Method("RedriveRun", runs.route, runs.redrive),
    Method("RedriveRuns", dead_runs.route, dead_runs.redrive_many),
    Method("DismissRun", dead_runs.route, dead_runs.dismiss),
    Method("DismissRuns", dead_runs.route, dead_runs.dismiss_many),
    Method("CancelRun", runs.route, runs.cancel),
    Method(
        "GetRunLog",
        logs.route,
        logs.show,
        fixed={"follow": "0", "max_bytes": str(LOG_BYTES_MAX)},
        response=RunLog,
        summary="Get a run's log",
    ),
    Method(
        "FollowRunLog",
        logs.route,
        logs.show,
        fixed={"follow": "1", "max_bytes": str(LOG_BYTES_MAX)},
        response=RunLogEvent,
        summary="Stream a run's log until the run, or the given attempt, finishes",
    ),
    Method("GetOverview", overview.route, overview.overview),
    Method("GetForecast", overview.route, overview.forecast),
    Method("GetGroup", groups.route, groups.show),
    Method("ListGroups", groups.route, groups.list_groups),
    Method("ReplaceGroup", groups.route, groups.put),
    Method("PauseGroup", groups.route, groups.pause),
    Method("ResumeGroup", groups.route, groups.resume),
    Method("DeleteGroup", groups.route, groups.delete, response=GroupDeleted),
    Method("VerifyTicks", overview.route, overview.verify_ticks),
)
MESSAGES = with_nested(message for method in METHODS for message in (method.request, method.response))
