"""The JSON Schema of manifests, derived from the API's request types."""

import json
from typing import Any

import msgspec

from horae.cli.apply.diff import SERVER_FIELDS, STATES
from horae.cli.apply.documents import DEFAULTS, JOB, KINDS, SHARED_FIELDS
from horae.cli.apply.resources import REQUESTS
from httpapi.formats.decode import allow_duration_text
from statemachine.model.job_spec import JobRequest

MANIFEST_FIELDS = {
    "state": {"enum": list(STATES), "description": "Pause or resume the job. By default, a paused job stays paused."},
    "pause_reason": {"type": "string", "description": "Reason for the pause."},
    "paused_until": {"type": "string", "description": "End of the pause. After it, `state: paused` has no effect."},
    "renamed_from": {"type": "string", "description": "Former name of the job, which keeps its ID and history."},
}


def manifest_schema() -> str:
    """Return the schema of one YAML document or JSON file as text. It uses draft 7, which most editors support."""
    requests: dict[str, type] = {JOB: JobRequest, **REQUESTS}
    _, schemas = msgspec.json.schema_components(list(requests.values()), ref_template="#/definitions/{name}")
    schemas[JobRequest.__name__]["properties"] |= MANIFEST_FIELDS
    of_jobs = msgspec.json.schema_components([JobRequest])[1]
    for name, schema in schemas.items():
        schema["properties"] = {field: _unquotable(member) for field, member in schema["properties"].items()}
        allow_duration_text(schema)
        schema["additionalProperties"] = False
        if name in of_jobs:  # Any field can come from the defaults.
            schema["required"] = []
            schema["properties"] = {field: _inheritable(member) for field, member in schema["properties"].items()}
    for kind, request in requests.items():
        schema = schemas[kind] = schemas.pop(request.__name__) | {"title": kind}
        schema["properties"] = {"kind": {"const": kind}, "name": _unquotable({"type": "string"})} | schema["properties"]
        schema["required"] = ["name", *schema["required"]]
    schemas[JOB]["patternProperties"] = {f"^({'|'.join(sorted(SERVER_FIELDS))})$": {"description": "Ignored."}}
    shared = {name: _reference(f"{JOB}/properties/{name}") for name in SHARED_FIELDS}
    schemas[DEFAULTS] = {"properties": {"kind": {"const": DEFAULTS}, **shared}, "additionalProperties": False}
    schemas["Document"] = {
        "type": "object",
        "properties": {"kind": {"enum": list(KINDS), "default": JOB, "description": "What the document declares."}},
        "allOf": [
            {
                "if": {"properties": {"kind": {"const": kind}}, "required": [] if kind == JOB else ["kind"]},
                "then": _reference(kind),
            }
            for kind in KINDS
        ],
    }
    root = {
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "Horae manifest",
        "if": {"type": "array"},
        "then": {"items": _reference("Document")},
        "else": _reference("Document"),
        "definitions": schemas,
    }
    return json.dumps(root, indent=1) + "\n"


def _reference(path: str) -> dict[str, str]:
    return {"$ref": f"#/definitions/{path}"}


def _unquotable(field: dict[str, Any]) -> dict[str, Any]:
    """Return a field's schema in which text may look like a number or a boolean, as in `PORT: 8080`."""
    field = dict(field)
    if field.get("type") == "string":
        field["type"] = ["string", "number", "boolean"]
    for word in ("items", "additionalProperties"):
        if isinstance(field.get(word), dict):
            field[word] = _unquotable(field[word])
    if "anyOf" in field:
        field["anyOf"] = [_unquotable(option) for option in field["anyOf"]]
    return field


def _inheritable(field: dict[str, Any]) -> dict[str, Any]:
    """Return a field's schema with null, which removes a shared value, also for the entries of a map."""
    # A time may lack an offset, which the format `date-time` requires. `discriminator` is only for OpenAPI.
    field = {word: value for word, value in field.items() if word not in ("format", "discriminator")}
    if isinstance(entries := field.get("additionalProperties"), dict):
        field["additionalProperties"] = _inheritable(entries)
    for word, null in (("anyOf", {"type": "null"}), ("enum", None)):
        if word in field and null not in field[word]:
            field[word] = [*field[word], null]
    if types := field.get("type"):
        field["type"] = [*([types] if isinstance(types, str) else types), "null"]
    return field
