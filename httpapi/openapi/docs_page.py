"""The API reference as one self-contained HTML page without scripts, generated from the OpenAPI document."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from html import escape
from typing import Any

Json = Mapping[str, Any]

STYLE = """
:root { color-scheme: light dark; --line: #8884; --soft: #8882; --accent: #0a6; }
* { box-sizing: border-box; }
body { font: 16px/1.5 system-ui, sans-serif; max-width: 60rem; margin: 0 auto; padding: 1rem; overflow-wrap: anywhere; }
h1 { margin: 0; } h2 { margin: 2.5rem 0 .5rem; border-bottom: 2px solid var(--line); text-transform: capitalize; }
nav { display: flex; flex-wrap: wrap; gap: .25rem 1rem; }
a { color: inherit; }
code, pre { font: .875em/1.45 ui-monospace, monospace; }
pre { background: var(--soft); padding: .75rem; border-radius: .4rem; overflow-x: auto; }
details { border: 1px solid var(--line); border-radius: .4rem; margin: .4rem 0; padding: .5rem .75rem; }
summary { cursor: pointer; } summary:focus-visible { outline: 2px solid var(--accent); }
.method { display: inline-block; min-width: 4.2rem; font-weight: 700; color: var(--accent); }
dl { margin: .25rem 0; } dt { margin-top: .4rem; } dd { margin: 0 0 0 1rem; }
.note { opacity: .75; }
"""
_ORDER = ("get", "post", "put", "patch", "delete")


def page_of(document: Json, *, style: str) -> str:
    """Return the page. `style` is the URL of its style sheet."""
    info = document["info"]
    tags = [tag["name"] for tag in document["tags"]]
    links = "".join(f'<a href="#{_text(tag)}">{_text(tag)}</a>' for tag in [*tags, "schemas"])
    sections = "".join(_section(tag, document) for tag in tags)
    return (
        '<!doctype html><html lang="en"><head><meta charset="utf-8">'
        '<meta name="viewport" content="width=device-width, initial-scale=1">'
        f'<title>{_text(info["title"])} API</title><link rel="stylesheet" href="{_text(style)}"></head><body>'
        f"<header><h1>{_text(info['title'])} API <small>{_text(info['version'])}</small></h1>"
        f"<p>{_text(info['description'])} Machine-readable version: "
        '<a href="openapi.json">openapi.json</a>.</p>'
        f"<nav>{links}</nav></header><main>{sections}{_schemas(document['components']['schemas'])}</main></body></html>"
    )


def _section(tag: str, document: Json) -> str:
    calls = "".join(
        _operation(method, path, operations[method])
        for path, operations in document["paths"].items()
        for method in _ORDER
        if tag in operations.get(method, {}).get("tags", ())
    )
    return f'<section id="{_text(tag)}"><h2>{_text(tag)}</h2>{calls}</section>'


def _operation(method: str, path: str, operation: Json) -> str:
    parts = [f"<p>{_text(operation['description'])}</p>" if "description" in operation else ""]
    parts.append(_listing("Parameters", (_parameter(parameter) for parameter in operation.get("parameters", ()))))
    if "requestBody" in operation:
        parts.append(_body(operation["requestBody"]))
    parts.append(_listing("Responses", (_response(*entry) for entry in operation["responses"].items())))
    return (
        f'<details id="{_text(operation["operationId"])}"><summary><span class="method">{method.upper()}</span>'
        f" <code>{_text(path)}</code> {_text(operation['summary'])}</summary>{''.join(parts)}</details>"
    )


def _parameter(parameter: Json) -> tuple[str, str]:
    place = f"{parameter['in']}, required" if parameter.get("required") else str(parameter["in"])
    return f"<code>{_text(parameter['name'])}</code> <span class=note>{place}</span>", (
        f"{_text(parameter['description'])} {_kind(parameter['schema'])}"
    )


def _body(body: Json) -> str:
    media, content = next(iter(body["content"].items()))
    optional = "" if body["required"] else " The body is optional."
    example = ""
    if "example" in content:
        shown = content["example"]
        text = shown if isinstance(shown, str) else json.dumps(shown, indent=2, ensure_ascii=False)
        example = f"<pre>{_text(text)}</pre>"
    return f"<h4>Body</h4><p><code>{_text(media)}</code> {_kind(content['schema'])}{optional}</p>{example}"


def _response(status: str, response: Json) -> tuple[str, str]:
    kinds = " ".join(_kind(content["schema"]) for content in response.get("content", {}).values())
    return f"<code>{_text(status)}</code>", f"{_text(response['description'])} {kinds}"


def _schemas(schemas: Json) -> str:
    shown = "".join(_schema(name, schema) for name, schema in schemas.items())
    return f'<section id="schemas"><h2>Schemas</h2>{shown}</section>'


def _schema(name: str, schema: Json) -> str:
    required = schema.get("required", ())
    fields = (
        (
            f"<code>{_text(field)}</code> <span class=note>{'required' if field in required else ''}</span>",
            f"{_text(member.get('description', ''))} {_kind(member)}",
        )
        for field, member in schema.get("properties", {}).items()
    )
    words = _text(schema.get("description", ""))
    return (
        f'<details id="{_text(name)}"><summary><code>{_text(name)}</code></summary><p>{words}</p>'
        f"{_listing('', fields)}</details>"
    )


def _listing(title: str, items: Iterable[tuple[str, str]]) -> str:
    shown = "".join(f"<dt>{term}</dt><dd>{words}</dd>" for term, words in items)
    if not shown:
        return ""
    return (f"<h4>{title}</h4>" if title else "") + f"<dl>{shown}</dl>"


def _kind(schema: Json) -> str:
    """Describe a value's type and default, with links to named schemas."""
    words = " or ".join(dict.fromkeys(_kinds(schema)))
    default = f", default <code>{_text(json.dumps(schema['default']))}</code>" if "default" in schema else ""
    return f'<span class="note">({words}{default})</span>' if words else ""


def _kinds(schema: Json) -> Iterator[str]:
    if "$ref" in schema:
        name = _text(schema["$ref"].rpartition("/")[2])
        yield f'<a href="#{name}">{name}</a>'
    elif "anyOf" in schema:
        for member in schema["anyOf"]:
            yield from _kinds(member)
    elif "enum" in schema:
        yield from (f"<code>{_text(json.dumps(value))}</code>" for value in schema["enum"])
    elif schema.get("type") == "array":
        yield f"list of {' or '.join(_kinds(schema.get('items', {}))) or 'anything'}"
    elif "type" in schema:
        yield _text(str(schema["type"]))


def _text(value: object) -> str:
    return escape(str(value), quote=True)
