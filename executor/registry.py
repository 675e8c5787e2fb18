"""How a node validates, enables and runs each target type. Its fields are in statemachine/model/targets.py."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Literal, NamedTuple

import msgspec

from executor.base.interface import Executor, Outcome, OutcomeKind
from executor.base.output_limits import ATTEMPT_LOG_MIB_DEFAULT
from executor.base.owner import Owner
from executor.base.run_values import EXAMPLE, run_value_errors, with_run_values
from executor.base.secret_refs import (
    FieldError,
    credential_errors,
    has_reference,
    needs_expansion,
    reference_errors,
    with_placeholders,
)
from executor.base.status_codes import EXIT_CODES, GRPC_CODES, HTTP_STATUSES, CodeSyntax, parse_codes
from executor.grpc import library as grpc_library
from executor.grpc.executor import CALLS_MAX, GrpcExecutor
from executor.grpc.validation import check_grpc
from executor.http.egress import EgressRules
from executor.http.executor import CONNECTIONS_MAX, HttpExecutor
from executor.http.validation import check_http, without_plain_path
from executor.kubernetes.validation import check_kubernetes
from executor.noop import NoopExecutor
from executor.process.allow_list import Allowed
from executor.process.validation import check_command, check_container
lazy from executor.kubernetes.executor import KubernetesExecutor  # an extra, which takes 0.3 s and 40 MB to import
lazy from executor.supervisor.client import SupervisedExecutor
lazy from executor.supervisor.settings import Settings

CONTAINERS_MAX = 128
"""Concurrent containers per node."""
NO_CODES = "none"
"""The value of `no_retry_codes` that lists nothing."""
_PLACEHOLDER_KEY = "x" * 32
VALID_TARGETS_MAX = 512
VALID_TARGET_BYTES_MAX = 8 * 1024
_valid_targets: set[tuple[bytes, bool]] = set()
"""Recently accepted targets as JSON, each with its `allow_link_local`. Many jobs differ only in a URL's path."""


class Registration(NamedTuple):
    check: Callable[[Mapping[str, Any], bool], Iterable[FieldError]]
    """Validator, called with the target and `allow_link_local`."""
    codes: CodeSyntax = EXIT_CODES
    """The syntax of the target's `no_retry_codes`, which list values of `Outcome.status`."""
    setting: str | None = None
    """The node setting that enables this type, if it is off by default."""
    extra: str | None = None
    """The optional dependency whose installation enables this type."""
    slots_max: int | None = None
    """Concurrent attempts per node. Further ones would queue inside the executor, which is not fair to teams."""
    rate_limit_codes: Collection[int] = ()
    """The statuses with which a target refuses a call without working on it."""
    outage_codes: Collection[int] = ()
    """The statuses with which a proxy or a server reports an outage. The work may have been done."""

    def turns_away(self, status: int) -> bool:
        """Return whether a status can come from in front of the target, so that its latency says nothing."""
        return status in self.rate_limit_codes or status in self.outage_codes


REGISTRY = {
    "http": Registration(check_http, HTTP_STATUSES, rate_limit_codes=(429,), outage_codes=(502, 503, 504)),
    "container": Registration(
        lambda target, _: check_container(target), setting="docker_socket", slots_max=CONTAINERS_MAX
    ),
    "command": Registration(lambda target, _: check_command(target), setting="allow_commands"),
    "kubernetes": Registration(lambda target, _: check_kubernetes(target), setting="kubernetes"),
    "grpc": Registration(
        check_grpc,
        GRPC_CODES,
        extra="grpc",
        slots_max=CALLS_MAX,
        rate_limit_codes=(8,),
        outage_codes=(14,),
    ),
    "task": Registration(lambda target, _: ()),  # It has no executor: an application's workers run it.
    "noop": Registration(lambda target, _: ()),
}


def build_executors(
    *,
    rules: EgressRules | None = None,
    aws_identity_teams: Collection[str] = (),
    connections_max: int = CONNECTIONS_MAX,
    allow_commands: bool = False,
    docker_socket: str | None = None,
    allow_host_network: bool = False,
    kubernetes: bool = False,
    kubeconfig: Path | None = None,
    users: tuple[Allowed, ...] = (),
    mounts: tuple[Allowed, ...] = (),
    owner: Owner | None = None,
    attempt_log_mib: int = ATTEMPT_LOG_MIB_DEFAULT,
) -> dict[str, Executor]:
    """Return an executor for each target type that this node runs.

    Executors open nothing until their first use, and must be closed at shutdown. Commands and containers need `owner`.
    """
    # These need Linux, and the CLI validates targets with this module on any system.
    executors: dict[str, Executor] = {
        "http": HttpExecutor(rules=rules, aws_identity_teams=aws_identity_teams, connections_max=connections_max),
        "noop": NoopExecutor(),
    }
    if grpc_library.is_installed():
        executors["grpc"] = GrpcExecutor(rules or EgressRules())
    if allow_commands:
        assert owner is not None
        executors["command"] = SupervisedExecutor(Settings(owner=owner, users=users, attempt_log_mib=attempt_log_mib))
    if docker_socket is not None:
        assert owner is not None
        socket = str(Path(docker_socket).absolute())
        settings = Settings(
            owner=owner,
            docker_socket=socket,
            allow_host_network=allow_host_network,
            mounts=mounts,
            attempt_log_mib=attempt_log_mib,
        )
        executors["container"] = SupervisedExecutor(settings)
    if kubernetes or kubeconfig is not None:
        executors["kubernetes"] = KubernetesExecutor(kubeconfig)
    return executors


def describe_missing(kind: str) -> str:
    """Return the error message for a run whose target type has no executor on this node."""
    setting = REGISTRY[kind].setting if kind in REGISTRY else None
    remedy = f"; start it with --{setting.replace('_', '-')}" if setting else ""
    return f"this node cannot run targets of type {kind}{remedy}"


def check_target(
    target: Mapping[str, Any], *, allow_link_local: bool = False, has_run_values: bool = False
) -> list[FieldError]:
    """Return the errors in a target, which is given as JSON values including `type`.

    This does no I/O. It does not resolve host names, or check that secrets exist or that any node runs the type. The
    caller checks the ranges and choices that the fields declare. Without `has_run_values`, they are literal text.
    """
    if has_run_values:  # The secret references are checked as written, or a run value could select the secret.
        written = dict(reference_errors(target)) | dict(run_value_errors(target))
        expanded = dict(check_target(with_run_values(target, EXAMPLE), allow_link_local=allow_link_local))
        return list((expanded | written).items())
    registration = REGISTRY.get(target.get("type", ""))
    if registration is None:
        return [("target.type", f"must be one of {', '.join(REGISTRY)}")]
    if target["type"] == "http":
        target = without_plain_path(target)
    text = msgspec.json.encode(target)
    if (key := (text, allow_link_local)) in _valid_targets:
        return []
    if b"$" not in text:  # Most targets have no secret reference, and this is much faster.
        errors = list(credential_errors(target))
    else:
        errors = list((dict(credential_errors(target)) | dict(reference_errors(target))).items())
        target = _as_expanded(target)
    paths = {path for path, _ in errors}
    found = (*registration.check(target, allow_link_local), *_check_no_retry_codes(target))
    errors += [error for error in found if error[0] not in paths]
    if not errors and len(text) <= VALID_TARGET_BYTES_MAX:
        if len(_valid_targets) >= VALID_TARGETS_MAX:
            _valid_targets.clear()
        _valid_targets.add(key)
    return errors


def _no_retry_codes(target: Mapping[str, Any]) -> frozenset[int]:
    text = target.get("no_retry_codes")
    return frozenset() if text in (None, NO_CODES) else parse_codes(text, REGISTRY[target["type"]].codes)


def _check_no_retry_codes(target: Mapping[str, Any]) -> Iterator[FieldError]:
    try:
        _no_retry_codes(target)
    except ValueError as error:
        yield "target.no_retry_codes", f"{error}. To retry every failure, write {NO_CODES}"


def answer_of(
    target: Mapping[str, Any], outcome: Outcome
) -> Literal["no_retry_code", "no_retry_header", "rate_limit", "outage"] | None:
    """Return how the answer to an attempt that was sent changes its retries, or None for an ordinary failure."""
    registration = REGISTRY[target["type"]]
    status = outcome.status if outcome.kind is OutcomeKind.FAILED else None
    if not outcome.is_status_foreign and status in _no_retry_codes(target):
        return "no_retry_code"
    if outcome.refuses_retry:
        return "no_retry_header"
    if outcome.is_broken or status in registration.outage_codes:
        return "outage"
    # A rate limit is not counted, so it must not follow work. The request before a redirect may have done some, and
    # gRPC reports an oversized response with the same code.
    may_have_worked = outcome.is_redirected or "larger than max" in (outcome.detail or "")
    return "rate_limit" if status in registration.rate_limit_codes and not may_have_worked else None


def _as_expanded(target: Mapping[str, Any]) -> Mapping[str, Any]:
    """Replace secret references with placeholders. The real values are checked when an attempt starts."""
    if not needs_expansion(target):
        return target
    known = with_placeholders(target)
    return known | {"signing_secret": _PLACEHOLDER_KEY} if has_reference(target.get("signing_secret") or "") else known
