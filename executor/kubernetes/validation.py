"""Validation of kubernetes targets: the structure that Horae relies on. The API server validates the rest."""

import math
import re
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta, Struct

from executor.base.environment import RESERVED_PREFIX
from executor.base.secret_refs import FieldError, has_reference

NAMESPACE = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
NAMESPACE_RULE = "up to 63 lower-case letters, digits and hyphens"
TEMPLATE_BYTES_MAX = 128 * 1024
TEMPLATE_DEPTH_MAX = 32
_PATH = "target.job_template"


class _Metadata(Struct):
    labels: dict[str, str] | None = None
    annotations: dict[str, str] | None = None


class _Variable(Struct):
    name: str
    value: str | None = None


class _Container(Struct):
    name: str
    env: list[_Variable] | None = None


class _PodSpec(Struct, rename="camel"):
    containers: Annotated[list[_Container], Meta(min_length=1)]
    restart_policy: Literal["Never", "OnFailure"]
    init_containers: list[_Container] | None = None


class _PodTemplate(Struct):
    spec: _PodSpec
    metadata: _Metadata | None = None


class _JobSpec(Struct, rename="camel"):
    template: _PodTemplate
    active_deadline_seconds: Annotated[int, Meta(ge=0)] | None = None
    ttl_seconds_after_finished: Annotated[int, Meta(ge=0)] | None = None


class _JobTemplate(Struct, forbid_unknown_fields=True):
    spec: _JobSpec
    metadata: _Metadata | None = None


def check_kubernetes(target: Mapping[str, Any]) -> Iterator[FieldError]:
    """Yield the errors in a kubernetes target."""
    if not NAMESPACE.fullmatch(target.get("namespace") or ""):
        yield "target.namespace", f"is not a valid namespace; use {NAMESPACE_RULE}"
    template = target.get("job_template")
    if error := next(_value_errors(_PATH, template, TEMPLATE_DEPTH_MAX), None):
        yield error
    elif len(msgspec.json.encode(template)) > TEMPLATE_BYTES_MAX:
        yield _PATH, f"is larger than {TEMPLATE_BYTES_MAX // 1024} KiB; move scripts and data to a ConfigMap"
    else:
        yield from _structure_errors(template)


def _value_errors(path: str, value: Any, depth: int) -> Iterator[FieldError]:
    if not depth:
        yield _PATH, f"is nested more than {TEMPLATE_DEPTH_MAX} levels deep"
    elif isinstance(value, dict):
        for name, item in value.items():
            yield from _value_errors(f"{path}.{name}", item, depth - 1)
    elif isinstance(value, list | tuple):
        for index, item in enumerate(value):
            yield from _value_errors(f"{path}[{index}]", item, depth - 1)
    elif isinstance(value, str):
        if has_reference(value):
            yield path, "cannot refer to a Horae secret; use a Kubernetes Secret with secretKeyRef or envFrom"
    elif isinstance(value, int | float) and not (-(2**63) <= value < 2**63 and math.isfinite(value)):
        yield path, "is out of range; use a 64-bit number"


def _structure_errors(template: Any) -> Iterator[FieldError]:
    try:
        pod = msgspec.convert(template, _JobTemplate).spec.template.spec
    except msgspec.ValidationError as error:
        problem, _, place = str(error).partition(" - at `$")
        path = _PATH + place.rstrip("`")
        remedy = "use Never or OnFailure" if "restartPolicy" in str(error) else "write it as in a CronJob's jobTemplate"
        yield path, f"is not valid ({problem[0].lower()}{problem[1:]}); {remedy}"
        return
    for field, containers in (("initContainers", pod.init_containers or []), ("containers", pod.containers)):
        for index, container in enumerate(containers):
            for number, variable in enumerate(container.env or ()):
                if variable.name.startswith(RESERVED_PREFIX):
                    path = f"{_PATH}.spec.template.spec.{field}[{index}].env[{number}].name"
                    yield path, f"uses the reserved prefix {RESERVED_PREFIX}; choose another name"
