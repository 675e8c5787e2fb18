"""Every field of the job spec, and every target type, reaches each place that is derived from it."""

import json
import shutil
import subprocess
from collections.abc import Iterator
from typing import Any, get_args, get_type_hints

import click
import msgspec
import pytest

from executor.registry import REGISTRY
from horae.cli.apply.diff import PROGRESS_FIELDS
from horae.cli.job.definition import create, update
from horae.cli.support.job_options import job_flags
from httpapi.formats.decode import build
from httpapi.formats.job_definition import job_definition
from httpapi.openapi import described_routes, document
from node.interface.errors import Invalid
from node.policy.validation import admit
from scripts.generate.reference_pages import jobs_page
from statemachine.jobs.validation import job_error
from statemachine.model.job_spec import DEFINITION_FIELDS, EDITABLE_FIELDS, JobRequest, JobSpec, Notify
from statemachine.model.records import Job
from statemachine.model.targets import TARGET_TYPES, Target
from statemachine.protocol.codec import decode_job, encode
from tests.support.httpapi.backend import NOW_MS, open_backend
from tests.support.paths import ROOT


def leaf_paths(struct: type[msgspec.Struct], prefix: str) -> Iterator[str]:
    """Yield the path of each field, with nested structs replaced by their fields."""
    for name, annotation in get_type_hints(struct).items():
        if name in struct.__struct_fields__:
            options = get_args(annotation) if type(None) in get_args(annotation) else (annotation,)
            nested = [option for option in options if hasattr(option, "__struct_fields__")]
            yield from leaf_paths(nested[0], f"{prefix}.{name}") if nested else [f"{prefix}.{name}"]


TARGETS = {kind.__struct_config__.tag: kind for kind in get_args(Target)}
TARGET_PATHS = {tag: list(leaf_paths(kind, "target")) for tag, kind in TARGETS.items()}
SCHEMAS = msgspec.json.schema_components([JobRequest])[1]
BODY = {"name": "a", "schedule": "@every 60s", "target": {"type": "noop"}}
REQUIRED_VALUES = {"url": "https://a.example", "image": "a", "argv": ["a"]}


def admitted(fields: dict[str, Any]) -> Job:
    return admit(build(JobRequest, BODY | fields), job_id="01JD0000000000000000000000", now_ms=NOW_MS)


def error_paths(fields: dict[str, Any]) -> list[str]:
    try:
        assert job_error(admitted(fields)) is None
    except Invalid as invalid:
        return [error.path for error in invalid.errors]
    return []


def with_ranges(kind: type) -> list[tuple[str, float, float]]:
    fields = SCHEMAS[kind.__name__]["properties"]
    return [(name, field["minimum"], field["maximum"]) for name, field in fields.items() if "minimum" in field]


@pytest.fixture(scope="module")
def openapi() -> dict[str, Any]:
    with open_backend() as backend:
        return document(described_routes(backend.app()), version="")["components"]["schemas"]


def test_definition_fields_are_the_request_fields() -> None:
    assert {*EDITABLE_FIELDS, *PROGRESS_FIELDS, "idempotency_key"} == set(JobRequest.__struct_fields__)


def test_every_field_is_in_the_stored_job_and_the_response() -> None:
    assert set(JobSpec.__struct_fields__) <= set(Job.__struct_fields__)
    assert tuple(job_definition(admitted({}))) == DEFINITION_FIELDS


@pytest.mark.parametrize("name", ["JobRequest", "JobRequestPatch", "JobResponse"])
def test_every_field_is_described_in_openapi(openapi: dict[str, Any], name: str) -> None:
    assert [field for field in DEFINITION_FIELDS if not openapi[name]["properties"][field]["description"]] == []


def test_every_field_is_required_in_the_response_schema(openapi: dict[str, Any]) -> None:
    assert sorted(openapi["JobResponse"]["required"]) == sorted(openapi["JobResponse"]["properties"])


def test_every_field_is_in_the_reference_page() -> None:
    page = jobs_page()
    names = [name for kind in (JobRequest, Notify, *TARGETS.values()) for name in kind.__struct_fields__]
    assert [name for name in names if f"\n| `{name}` |" not in page] == []


def test_every_field_has_its_own_flag() -> None:
    flags = job_flags()
    assert {flag.path for flag in flags.job} == set(EDITABLE_FIELDS) - {"target", "notify", "source"}
    assert [flag.path for flag in flags.notify] == [f"notify.{name}" for name in Notify.__struct_fields__]
    for tag, paths in TARGET_PATHS.items():
        assert [flag.path for flag in flags.targets[tag] if flag.path != tag] == paths
        names = [flag.name for flag in (*flags.job, *flags.notify, *flags.targets[tag])]
        assert len(set(names)) == len(names)
        for command in (create, update):
            options = [name for option in command.get_params(click.Context(command)) for name in option.opts]
            assert {options.count(name) for name in names} == {1}


@pytest.mark.skipif(shutil.which("node") is None, reason="needs Node.js")
def test_every_field_has_a_labelled_form_input(openapi: dict[str, Any]) -> None:
    modules = [(ROOT / "httpapi" / "ui" / "form" / name).read_text() for name in ("schema.js", "job_fields.js")]
    source = "\n".join(line for module in modules for line in module.splitlines() if not line.startswith("import "))
    script = f"{source}\nconsole.log(JSON.stringify(jobFields({json.dumps(openapi)})));"
    result = subprocess.run(["node", "--input-type=module"], input=script, capture_output=True, text=True, check=True)
    sections = json.loads(result.stdout)
    targets = sections.pop("targets")
    inputs = [item for section in sections.values() for item in (section if isinstance(section, list) else [section])]
    paths = {*EDITABLE_FIELDS, *(f"notify.{name}" for name in Notify.__struct_fields__)} - {"source", "notify"}
    assert sorted(item["path"].removesuffix(".type") for item in inputs) == sorted(paths)
    assert {tag: [item["path"] for item in own] for tag, own in targets.items()} == TARGET_PATHS
    assert [item for own in (inputs, *targets.values()) for item in own if item["label"] == item["path"]] == []


@pytest.mark.parametrize(
    ("field", "least", "most"), [row for row in with_ranges(JobRequest) if row[0] in DEFINITION_FIELDS]
)
def test_job_ranges_are_enforced_by_the_api_and_the_state_machine(field: str, least: float, most: float) -> None:
    for value in (least, most):
        assert error_paths({field: value}) == []
        assert job_definition(decode_job(encode(admitted({field: value}))))[field] == value
    for value in (least - 1, most + 1):
        assert error_paths({field: value}) == [field]
        assert str(job_error(msgspec.structs.replace(admitted({}), **{field: value}))).startswith(f"job.{field} ")


def test_runs_used_is_bounded_although_it_is_not_part_of_the_stored_job() -> None:
    assert [error_paths({"runs_used": value}) for value in (-1, 10**9, 10**9 + 1)] == [["runs_used"], [], ["runs_used"]]


@pytest.mark.parametrize(("days", "paths"), [(0, ["keep_days"]), (0.001, []), (400, []), (401, ["keep_days"])])
def test_keep_days_must_be_positive_and_bounded(days: float, paths: list[str]) -> None:
    assert error_paths({"keep_days": days}) == paths


@pytest.mark.parametrize(
    ("kind", "field", "least", "most"),
    [(kind, *limits) for kind in (Notify, *TARGETS.values()) for limits in with_ranges(kind)],
)
def test_nested_ranges_are_enforced(kind: Any, field: str, least: float, most: float) -> None:
    parent, tag = ("notify", {}) if kind is Notify else ("target", {"type": kind.__struct_config__.tag})
    valid = tag | {name: value for name, value in REQUIRED_VALUES.items() if name in kind.__struct_fields__}
    for value in (least, most):
        assert error_paths({parent: valid | {field: value}}) == []
    for value in (least - 1, most + 1):
        assert error_paths({parent: valid | {field: value}}) == [f"{parent}.{field}"]


@pytest.mark.parametrize("parent", ["target", "notify"])
def test_api_rejects_unknown_nested_fields_that_storage_would_ignore(parent: str) -> None:
    valid = {"type": "noop"} if parent == "target" else {"on": []}
    assert error_paths({parent: valid | {"typo": 1}}) == [f"{parent}.typo"]


def test_every_target_type_is_registered_with_an_executor() -> None:
    assert set(REGISTRY) == set(TARGETS)


def test_target_codes_are_stable_and_consecutive() -> None:
    """The codes are stored in keys, in four bits."""
    assert TARGET_TYPES[:4] == ("noop", "http", "container", "command")
    assert [TARGETS[tag].code for tag in TARGET_TYPES] == list(range(len(TARGETS)))
    assert len(TARGETS) <= 16
