"""Print the public names of the build that Python imports, as JSON. It must also run on the promised release.

Each name is a list of its parts from the outside in, such as ["cluster add", "--dir"].
"""

import annotationlib
import inspect
import json
import re
from collections.abc import Iterator
from contextlib import redirect_stdout, suppress
from importlib import import_module
from io import StringIO
from typing import Any

import click
from aiohttp import web
from click.testing import CliRunner

from horae.cli.main import main
from horae_sdk.__main__ import main as sdk_main
from httpapi.app import ROUTE_TABLES
from httpapi.openapi import described_routes, document
from tests.support.horae.commands import commands

Name = tuple[str, ...]
SDK_MODULES = ("horae_sdk", "horae_sdk.tasks", "horae_sdk.testing", "horae_sdk.models")


def cli_names() -> Iterator[Name]:
    """Yield each command, its visible flags, their choices and their environment variables."""
    for path, command in [(("horae",), main), *commands(main)]:
        words = " ".join(path)
        yield (words,)
        for option in command.params:
            if not isinstance(option, click.Option) or option.hidden:
                continue
            yield from ((words, flag) for flag in [*option.opts, *option.secondary_opts])
            yield from ((words, option.opts[-1], str(choice)) for choice in getattr(option.type, "choices", ()))
            if isinstance(option.envvar, str):
                yield words, option.envvar


def task_worker_names() -> Iterator[Name]:
    """Yield the commands of `python -m horae_sdk`, and the flags of its worker."""
    commands_named = re.findall(r"^ {4}(\w+) ", _sdk_help(), re.MULTILINE)
    yield from ((f"python -m horae_sdk {command}",) for command in commands_named)
    yield from (("python -m horae_sdk worker", flag) for flag in re.findall(r"--[\w-]+", _sdk_help("worker")))


def _sdk_help(*command: str) -> str:
    with redirect_stdout(StringIO()) as output, suppress(SystemExit):
        sdk_main([*command, "--help"])
    return output.getvalue()


def schema_names(schema: Any, root: Any, place: Name = (), seen: tuple[str, ...] = ()) -> Iterator[Name]:
    """Yield the path of each field in a JSON Schema, and of each value of an enumeration."""
    if not isinstance(schema, dict):
        return
    if (reference := schema.get("$ref")) and reference not in seen:
        target = root
        for key in reference.split("/")[1:]:
            target = target[key]
        yield from schema_names(target, root, place, (*seen, reference))
    yield from ((*place, str(value)) for value in schema.get("enum", ()))
    for field, inner in schema.get("properties", {}).items():
        yield (*place, field)
        yield from schema_names(inner, root, (*place, field), seen)
    alternatives = [inner for key in ("anyOf", "oneOf", "allOf") for inner in schema.get(key, ())]
    for inner in [*alternatives, *map(schema.get, ("items", "additionalProperties", "then", "else"))]:
        yield from schema_names(inner, root, place, seen)


def manifest_names() -> Iterator[Name]:
    schema = json.loads(CliRunner().invoke(main, ["job", "schema"], catch_exceptions=False).stdout)
    return schema_names(schema, schema)


def api_names() -> Iterator[Name]:
    """Yield each operation, its parameters, its successful statuses, and the fields of its request and responses."""
    app = web.Application()
    for table in ROUTE_TABLES:
        app.add_routes(table)
    root = document(described_routes(app), version="")
    for path, operations in root["paths"].items():
        for method, operation in operations.items():
            place = (f"{method.upper()} {path}",)
            yield place
            yield from ((*place, parameter["name"]) for parameter in operation.get("parameters", ()))
            yield from _body_names(operation.get("requestBody", {}), root, (*place, "request"))
            for status, response in operation["responses"].items():
                if status.startswith("2"):
                    yield (*place, status)
                    yield from _body_names(response, root, (*place, "response"))


def _body_names(body: Any, root: Any, place: Name) -> Iterator[Name]:
    for content in body.get("content", {}).values():
        yield from schema_names(content.get("schema"), root, place)


def sdk_names() -> Iterator[Name]:
    """Yield each exported name, the members of classes, and the parameters of what can be called."""
    for module in map(import_module, SDK_MODULES):
        own = [name for name, value in vars(module).items() if getattr(value, "__module__", "") == module.__name__]
        for name in getattr(module, "__all__", own):
            value = getattr(module, name)
            yield from _with_parameters((module.__name__, name), value)
            for member in _members(value):
                yield from _with_parameters((module.__name__, name, member), getattr(value, member, None))


def _members(value: object) -> list[str]:
    if not inspect.isclass(value):
        return []
    as_text = annotationlib.Format.STRING
    fields = [field for base in value.__mro__ for field in annotationlib.get_annotations(base, format=as_text)]
    return [name for name in [*dir(value), *fields] if not name.startswith("_")]


def _with_parameters(name: Name, value: object) -> Iterator[Name]:
    yield name
    function = value.__init__ if inspect.isclass(value) else value
    if inspect.isfunction(function):
        code = inspect.unwrap(function).__code__
        yield from ((*name, parameter) for parameter in code.co_varnames[: code.co_argcount + code.co_kwonlyargcount])


KINDS = {"cli": cli_names, "api": api_names, "manifest": manifest_names, "sdk": sdk_names, "worker": task_worker_names}

if __name__ == "__main__":
    print(json.dumps({kind: sorted(set(names())) for kind, names in KINDS.items()}))
