"""Escape values for their places in a URL or a body, so that the receiver decodes exactly those values.

A `Syntax` gets the literal texts before, between and after the values, and yields the escape for each value.
"""

import html
import json
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise, repeat
from urllib.parse import quote

import msgspec

Escape = Callable[[str], str]
Syntax = Callable[[Sequence[str]], Iterator[Escape]]
_CDATA_START, _CDATA_END = "<![CDATA[", "]]>"


def in_text(texts: Sequence[str]) -> Iterator[Escape]:
    """Leave every value as it is."""
    return repeat(str, len(texts) - 1)


def in_url(texts: Sequence[str]) -> Iterator[Escape]:
    is_path = True
    for before in texts[:-1]:
        is_path &= "?" not in before
        yield _path if is_path else _component


def in_json_strings(texts: Sequence[str]) -> Iterator[Escape]:
    return repeat(_json_characters, len(texts) - 1)


def in_body(content_type: str | None, texts: Sequence[str]) -> Iterator[Escape]:
    """Follow the job's Content-Type. A value that is the whole body is already a document, and stays as it is."""
    if len(texts) == 2 and not "".join(texts).strip():
        return in_text(texts)
    if content_type is None:
        return _in_json(texts) if _is_json_document("0".join(texts)) else in_text(texts)
    media_type = content_type.partition(";")[0].strip().lower()
    if media_type == "application/x-www-form-urlencoded":
        return _in_form(texts)
    if "json" in media_type:  # Also application/problem+json, application/x-ndjson and application/x-amz-json-1.1.
        return _in_json(texts)
    return _in_xml(texts) if media_type.endswith(("/xml", "+xml")) else in_text(texts)


def escaped_forms(value: str) -> list[str]:
    """Return each text that a value can become in a request, except for the quotes around a JSON string."""
    escapes = (str, _path, _component, _json_characters, html.escape, _cdata)
    return list(dict.fromkeys(escape(value) for escape in escapes))


def _in_form(texts: Sequence[str]) -> Iterator[Escape]:
    """A value that stands alone between two `&` holds encoded fields, such as `user=a&password=b`."""
    padded = [f"&{texts[0]}", *texts[1:]]
    padded[-1] = f"{padded[-1].rstrip()}&"
    for before, after in pairwise(padded):
        yield str if before.endswith("&") and after.startswith("&") else _component


def _in_json(texts: Sequence[str]) -> Iterator[Escape]:
    quotes = 0
    for before in texts[:-1]:
        quotes += before.replace("\\\\", "").replace('\\"', "").count('"')
        yield _json_characters if quotes % 2 else _json_value


def _in_xml(texts: Sequence[str]) -> Iterator[Escape]:
    is_cdata = False
    for before in texts[:-1]:
        if _CDATA_START in before or _CDATA_END in before:
            is_cdata = before.rfind(_CDATA_START) > before.rfind(_CDATA_END)
        yield _cdata if is_cdata else html.escape


def _component(value: str) -> str:
    return quote(value, safe="")


def _path(value: str) -> str:
    """Keep slashes, because the secret part of a webhook's URL often has several segments, unless they lead out."""
    return quote(value, safe="/" if {".", ".."}.isdisjoint(value.split("/")) else "")


def _json_characters(value: str) -> str:
    return json.dumps(value, ensure_ascii=False)[1:-1]


def _json_value(value: str) -> str:
    return value if _is_json(value) else f'"{_json_characters(value)}"'


def _cdata(value: str) -> str:
    return value.replace(_CDATA_END, f"]]{_CDATA_END}{_CDATA_START}>")


def _is_json_document(text: str) -> bool:
    return text.lstrip().startswith(("{", "[")) and _is_json(text)


def _is_json(text: str) -> bool:
    try:
        msgspec.json.decode(text, type=msgspec.Raw)
    except ValueError, RecursionError:
        return False
    return True
