"""Generators of the SDK's models, from the OpenAPI document, and of its blocking client, from the asyncio client.

datamodel-code-generator is not used, because it emits numbered aliases such as `KeepDays11`.
"""

import json
import keyword
import re
import subprocess
import sys
import textwrap
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from httpapi.openapi import described_routes, document
from tests.support.httpapi.backend import open_backend
from tests.support.paths import ROOT

Schema = dict[str, Any]

PACKAGE = ROOT / "sdk" / "horae_sdk"
_SCALARS = {"string": "str", "integer": "int", "number": "float", "boolean": "bool", "null": "None"}
_NOT_TASK_OPTIONS = {
    *("name", "team", "schedule", "run_at", "run_in", "target", "args", "source", "all_nodes", "run_on"),
    *("idempotency_key", "runs_used", "finished", "previous_success_due_at", "first_tick_at", "hash_seed"),
}
_TO_SYNC = {
    r"import asyncio\n": "import os\nimport threading\nimport time\n",
    r"asyncio\.sleep": "time.sleep",
    r"asyncio\.Semaphore": "threading.Semaphore",
    r"asyncio\.get_running_loop": "os.getpid",
    r"\basyncio client": "blocking client",
    r"Awaitable\[(.+?)\]\]": r"\1]",
    r"\b(async|await) ": "",
    r"AsyncByteStream": "SyncByteStream",
    r"\bAsync(?=[A-Z])": "",
    r"\b(__)?a(enter|exit|close|closing|iter|iter_bytes)(?=\b|__)": r"\1\2",
    r"asynccontextmanager": "contextmanager",
    r"handle_async_request": "handle_request",
    r"\._async\.": "._sync.",
}


def blocking(name: str) -> str:
    """Return the blocking form of a module in `_async`."""
    source = (PACKAGE / "_async" / name).read_text()
    for pattern, replacement in _TO_SYNC.items():
        source = re.sub(pattern, replacement, source)
    return _formatted(f"# Generated from _async/{name} by `make sdk`. Do not edit.\n{source}")


def _schemas() -> Schema:
    """Return the schemas of the OpenAPI document, and one for the options of a task."""
    with open_backend() as backend:
        schemas = document(described_routes(backend.app()), version="")["components"]["schemas"]
    options = {name: one for name, one in schemas["JobRequest"]["properties"].items() if name not in _NOT_TASK_OPTIONS}
    options["queue"] = schemas["TaskTarget"]["properties"]["queue"]
    return schemas | {"TaskOptions": {"description": "The job fields that a task may set.", "properties": options}}


def option_limits() -> str:
    """Return a module with the lowest and highest value of each numeric option of a task."""
    limits = {
        name: (field.get("minimum", field.get("exclusiveMinimum")), field["maximum"])
        for name, field in _schemas()["TaskOptions"]["properties"].items()
        if "maximum" in field
    }
    return _formatted(
        "# Generated from the OpenAPI document by `make sdk`. Do not edit.\n"
        '"""The lowest and highest value of each numeric option of a task."""\n'
        f"LIMITS: dict[str, tuple[float, float]] = {limits!r}\n"
    )


def models() -> str:
    """Return a module with a TypedDict for each schema, except the bodies that the client builds from arguments."""
    schemas = _schemas()
    requests = {"TaskOptions", *_with_dependencies([name for name in schemas if "Request" in name], schemas)}
    names = _with_dependencies([name for name in schemas if not name.endswith("Body")], schemas)
    return _formatted(
        "# Generated from the OpenAPI document by `make sdk`. Do not edit.\n"
        '"""The types of requests and responses. Values are plain dicts, and a newer server may add keys to them."""\n'
        "from collections.abc import Mapping, Sequence\n"
        "from datetime import datetime, timedelta\n"
        "from typing import Any, Literal, NotRequired, TypedDict\n"
        + "\n".join(_definition(name, schemas[name], name in requests) for name in dict.fromkeys(names))
    )


def _with_dependencies(names: list[str], schemas: Schema) -> Iterator[str]:
    """Yield each name after the names of the schemas that it refers to."""
    for name in names:
        yield from _with_dependencies(re.findall(r'"#/components/schemas/(\w+)"', json.dumps(schemas[name])), schemas)
        yield name


def _definition(name: str, schema: Schema, is_request: bool) -> str:
    if "properties" not in schema:
        return f"{name} = {_type(schema, is_request)}\n"
    fields = {}
    for field, value in schema["properties"].items():
        kind = _type(value, is_request)
        if is_request and field.endswith("_at"):
            kind = f"datetime | {kind}"
        if is_request and field.endswith(("_s", "_days", "_in")):
            kind = f"timedelta | {kind}"
        fields[field] = kind if field in schema.get("required", ()) else f"NotRequired[{kind}]"
    if any(keyword.iskeyword(field) or not field.isidentifier() for field in fields):
        return f"{name} = TypedDict({name!r}, {{{''.join(f'{field!r}: {kind},' for field, kind in fields.items())}}})\n"
    body = "".join(f"    {field}: {kind}\n{_docstring(schema['properties'][field])}" for field, kind in fields.items())
    return f"class {name}(TypedDict):\n{_docstring(schema)}{body or '    pass'}\n"


def _type(schema: Schema, is_request: bool) -> str:
    """Return the annotation for a schema. Requests take abstract containers, which are covariant."""
    if "$ref" in schema:
        return str(schema["$ref"].rpartition("/")[2])
    if options := schema.get("anyOf") or schema.get("oneOf"):
        return " | ".join(dict.fromkeys(_type(option, is_request) for option in options))
    if "enum" in schema:
        return f"Literal{schema['enum']!r}"
    kind = schema.get("type")
    if isinstance(kind, list):
        return _type({"anyOf": [schema | {"type": one} for one in kind]}, is_request)
    if kind == "array":  # Not Sequence, which would accept a string in place of a list of strings.
        return f"list[{_type(schema.get('items') or {}, is_request)}]"
    if kind == "object":
        values = schema.get("additionalProperties")
        value = _type(values if isinstance(values, dict) else {}, is_request)
        return f"{'Mapping' if is_request else 'dict'}[str, {value}]"
    return "Any" if kind is None else _SCALARS[kind]


def _docstring(schema: Schema) -> str:
    text = schema.get("description", "").replace("\\", "\\\\").replace('"', "'")
    return textwrap.fill(f'"""{text}"""', 116, initial_indent="    ", subsequent_indent="    ") + "\n" if text else ""


def _formatted(source: str) -> str:
    ruff = Path(sys.executable).with_name("ruff")
    for arguments in (["check", "--fix-only", "--select", "I,F401,F811,RUF036"], ["format"]):
        command = [ruff, *arguments, "--quiet", "--stdin-filename", PACKAGE / "generated.py"]
        source = subprocess.run(command, input=source, stdout=subprocess.PIPE, text=True, check=True, cwd=ROOT).stdout
    return source


GENERATED: dict[str, Callable[[], str]] = {
    "models.py": models,
    "tasks/option_limits.py": option_limits,
    "_sync/client.py": partial(blocking, "client.py"),
    "_sync/pool.py": partial(blocking, "pool.py"),
    "_sync/transport.py": partial(blocking, "transport.py"),
}
"""The generator of each file, by its path in the package."""


if __name__ == "__main__":
    for path, generate in GENERATED.items():
        (PACKAGE / path).write_text(generate())
