"""Describe what an attempt sends to its target, without secrets. Does no I/O.

A description is built by the code that builds the real request, from a target in which every secret is the mask. It
never reads a secret's value, so it cannot show one in any encoding.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Annotated, Any
from urllib.parse import quote

import msgspec

from executor.base.credentials import masked_target
from executor.base.environment import attempt_metadata, attempt_variables
from executor.base.interface import Assignment
from executor.base.masking import MASK
from executor.base.run_values import RunValues
from executor.base.secret_refs import BODY_IS_SECRET, expand
from executor.http.auth.aws import canonical_url
from executor.http.request import build_call
from executor.http.urls import parse_url, split_credentials
from executor.kubernetes.manifest import job_manifest

NOT_RECORDED = "(not recorded)"


def _doc(text: str) -> msgspec.Meta:
    return msgspec.Meta(description=text)


class Description(msgspec.Struct, frozen=True, kw_only=True):
    """The input of an attempt's target. The fields that its type does not have are null or empty."""

    method: Annotated[str | None, _doc("HTTP method, or gRPC method as PACKAGE.SERVICE/METHOD.")] = None
    url: Annotated[str | None, _doc("URL, or address of the gRPC server.")] = None
    headers: Annotated[dict[str, str], _doc("HTTP headers or gRPC metadata.")] = {}
    image: Annotated[str | None, _doc("Container image.")] = None
    argv: Annotated[list[str], _doc("Program and arguments, or a container's entrypoint and command.")] = []
    env: Annotated[dict[str, str], _doc("Environment variables.")] = {}
    body: Annotated[str | None, _doc("HTTP body, standard input, or the gRPC request or Kubernetes Job as JSON.")] = (
        None
    )
    notes: Annotated[list[str], _doc("Sentences that say what is not shown, and whether the request was sent.")] = []


def describe(assignment: Assignment, run: RunValues | None) -> Description:
    """Describe an attempt whose target still has its references. Raises ValueError if the target is invalid.

    `run` is as in `secret_refs.expand`.
    """
    written = masked_target(assignment.target, MASK)
    target = expand(written, lambda _: MASK, run, escapes=False)
    if written.get("body") != assignment.target.get("body"):
        target[BODY_IS_SECRET] = True
    return _BY_TYPE.get(target["type"], _nothing)(msgspec.structs.replace(assignment, target=target))


def _http(assignment: Assignment) -> Description:
    target = assignment.target
    call = build_call({**target, "signing_secret": None, "tls": None}, assignment.args)
    if aws := target.get("aws"):
        call = replace(call, url=canonical_url(call.url, aws["service"]))
    head = call.prepare().encode(assignment, 0).partition(b"\r\n\r\n")[0].decode()
    headers = dict(line.split(": ", 1) for line in head.split("\r\n")[1:])
    if split_credentials(parse_url(target["url"]))[1]:
        headers["Authorization"] = MASK
    headers |= _derived_from_secrets(target)
    url = str(call.url).replace(quote(MASK), MASK)
    added = "Horae-Callback-Url(s), Horae-Completion-Token, traceparent" + (", X-Amz-*" if aws else "")
    notes = [f"Headers that depend on the node are not recorded: {added}."]
    if call.follow_redirects:
        notes.append("Requests that followed a redirect are not recorded.")
    return Description(
        method=call.method,
        url=url,
        headers=headers,
        body=None if call.body is None else call.body.decode(),
        notes=notes,
    )


def _derived_from_secrets(target: Mapping[str, Any]) -> dict[str, str]:
    headers = {}
    if target.get(BODY_IS_SECRET) and MASK in (target.get("body") or ""):
        headers["Content-Length"] = MASK
    if target.get("oauth2") or target.get("aws"):
        headers["Authorization"] = MASK
    if target.get("signing_secret"):
        headers |= dict.fromkeys(("webhook-id", "webhook-timestamp", "webhook-signature", "Horae-Signature"), MASK)
    return headers


def _grpc(assignment: Assignment) -> Description:
    target = assignment.target
    return Description(
        method=target["rpc"],
        url=target["address"],
        headers={name.lower(): value for name, value in target["metadata"].items()} | attempt_metadata(assignment),
        body=assignment.args.decode() if target["request"] is None else target["request"],
        notes=["The request was sent as protobuf. Metadata of the transport and of tracing is not recorded."],
    )


def _process(assignment: Assignment) -> Description:
    target = assignment.target
    return Description(
        image=target.get("image"),
        argv=[word for field in ("argv", "entrypoint", "command") for word in target.get(field, ())],
        env=target["env"] | attempt_variables(assignment),
        body=target.get("stdin"),
        notes=["Variables that come from the node or the image, such as PATH and HOME, are not recorded."],
    )


def _kubernetes(assignment: Assignment) -> Description:
    job = job_manifest(assignment, NOT_RECORDED)
    job["metadata"]["namespace"] = assignment.target["namespace"]
    note = (
        "HORAE_FENCE_TOKEN was lower if another node took the attempt over, and activeDeadlineSeconds if the run was "
        "close to its run_timeout_s."
    )
    return Description(body=msgspec.json.format(msgspec.json.encode(job)).decode(), notes=[note])


def _task(assignment: Assignment) -> Description:
    note = "A worker of application {application} took the task {task} with these arguments."
    return Description(body=assignment.args.decode(), notes=[note.format_map(assignment.target)])


def _nothing(assignment: Assignment) -> Description:
    return Description(notes=[f"A {assignment.target['type']} target has no request to show."])


_BY_TYPE: dict[str, Callable[[Assignment], Description]] = {
    "http": _http,
    "grpc": _grpc,
    "task": _task,
    "command": _process,
    "container": _process,
    "kubernetes": _kubernetes,
}
