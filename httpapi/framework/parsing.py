"""Request parsing: size-limited JSON bodies, path variables and headers."""

import asyncio
import codecs
import json
import re
from collections.abc import Iterable
from functools import partial
from typing import Any

import msgspec
from aiohttp import web

from httpapi.formats.decode import shorten
from httpapi.formats.problem import TooSlow, UnsupportedMediaType, unreadable_body
from node.base.exact_json import decode_with_exact_args
from node.base.names import reason_error
from node.interface.errors import FieldError, Invalid, Malformed, NotFound, PreconditionFailed, TooLarge
from statemachine.model.limits import NAME_LENGTH_MAX, TEAM_LENGTH_MAX

BODY_BYTES_MAX = 1024 * 1024
BODY_TIMEOUT_S = 30.0
"""Time limit for receiving a body, so that slow clients cannot hold the node's request slots."""
NESTING_MAX = 64
"""Maximum JSON nesting depth. Python's recursion limit is not enough: a value that one request can decode might
overflow the stack in another that encodes it.
"""
VALUES_MAX = 70_000
"""Maximum JSON values in a body, since decoding time grows with their number. The largest `args` still fits."""
IDENTIFIER_LENGTH_MAX = 200
"""Length limit for run IDs and filter values."""
ID_LENGTH_MAX = 40
"""Length limit for job, backfill and token IDs. A ULID has 26 characters."""
IDEMPOTENCY_KEY_LENGTH_MAX = 255

_IDENTIFIER = re.compile(r"[0-9A-Za-z_-]+")
_STRING = re.compile(rb'"(?:[^"\\]++|\\.)*+"?')
_ENTITY_TAG = re.compile(r'"?([0-9]{1,15})"?')
_KEY = re.compile(r"[\x21-\x7e](?:[\x20-\x7e]*[\x21-\x7e])?")


async def read_json(request: web.Request, *, optional: bool = False) -> Any:
    """Decode the body as any JSON value. A missing body that is `optional` reads as an empty object.

    Raise TooLarge, TooSlow, UnsupportedMediaType or Malformed (not JSON).
    """
    if not optional:
        _require_json_type(request)  # before the body is read
        return decode_json(await read_body(request))
    body = await read_body(request) if request.body_exists else b""
    if not body:
        return {}
    _require_json_type(request)
    return decode_json(body)


def _require_json_type(request: web.Request) -> None:
    # Browsers send cross-site forms without a preflight request, but never with this content type.
    kind = request.content_type
    if "Content-Type" in request.headers and (
        kind == "application/json" or (kind.startswith("application/") and kind.endswith("+json"))
    ):
        return
    found = f"not {kind}" if "Content-Type" in request.headers else "but the header is missing"
    raise UnsupportedMediaType(f"Send JSON with Content-Type: application/json, {found}.")


async def read_body(request: web.Request) -> bytes:
    """Read the whole body, up to BODY_BYTES_MAX after decompression."""
    if (request.content_length or 0) > BODY_BYTES_MAX:
        raise _too_large()
    try:
        if request.content.is_eof():  # It has arrived completely, as most do, so it needs no timer.
            return await _collect(request)
        async with asyncio.timeout(BODY_TIMEOUT_S):
            return await _collect(request)
    except TimeoutError:
        raise TooSlow from None
    except ConnectionError as error:  # a disconnected client is not a server error
        raise unreadable_body(error) from None


async def _collect(request: web.Request) -> bytes:
    body = bytearray()
    while chunk := await request.content.readany():
        body += chunk
        if len(body) > BODY_BYTES_MAX:
            raise _too_large()
        if request.content.at_eof():
            break
        await asyncio.sleep(0)  # reading buffered data does not yield
    return bytes(body)


def has_undecoded_body(request: web.BaseRequest) -> bool:
    """Return whether part of a compressed or chunked body has not been decoded yet."""
    return not request.content.is_eof() and ("Content-Encoding" in request.headers or request.content_length is None)


def _too_large() -> TooLarge:
    return TooLarge(f"The body is larger than {BODY_BYTES_MAX} bytes.")


def decode_json(body: bytes, subject: str = "The body") -> Any:
    """Decode JSON, or raise Malformed with the error position. `subject` names the text in error messages."""
    body = body.removeprefix(codecs.BOM_UTF8)  # Windows tools write one, and RFC 8259 lets a parser ignore it.
    if not body:
        raise Malformed(f"{subject} is empty; a JSON object is expected.")
    if (
        len(body) > VALUES_MAX
        and _count_values(body) > VALUES_MAX
        and _count_values(_without_strings(body)) > VALUES_MAX
    ):
        raise Malformed(f"{subject} has more than {VALUES_MAX} JSON values.")
    try:
        value = decode_with_exact_args(body)
    except RecursionError:
        raise _too_deep() from None
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise Malformed(f"{subject} is not JSON: {_syntax_error(body, error)}") from None
    if body.count(b"[") + body.count(b"{") > NESTING_MAX and _is_too_deep(value):
        raise _too_deep()
    # A duplicate key loses a colon in decoding, and only an escape could add one.
    if b"\\u003" in body or msgspec.json.encode(value).count(b":") != body.count(b":"):
        json.loads(body, object_pairs_hook=partial(_reject_duplicate_keys, subject))
    return value


def _syntax_error(body: bytes, error: Exception) -> str:
    if (encoding := json.detect_encoding(body)).startswith(("utf-16", "utf-32")):
        return f"it is encoded as {encoding.upper()}; send it as UTF-8."
    if isinstance(error, UnicodeDecodeError):
        return "it is not valid UTF-8; send it in that encoding."
    return str(error)


def _count_values(text: bytes) -> int:
    return text.count(b",") + text.count(b"[") + text.count(b"{")


def _without_strings(text: bytes) -> bytes:
    return _STRING.sub(b"", text, count=2 * VALUES_MAX)


def _reject_duplicate_keys(subject: str, members: list[tuple[str, Any]]) -> None:
    """Reject duplicate keys, which would silently lose a value. msgspec cannot detect them, hence the second parse."""
    seen: set[str] = set()
    for name, _ in members:
        if name in seen:
            raise Malformed(f"{subject} has {shorten(name)!r} twice in one object.")
        seen.add(name)


def _is_too_deep(value: Any) -> bool:
    """Check the depth without recursion, which could overflow the stack."""
    level = [value]
    for _ in range(NESTING_MAX):
        level = [member for node in level for member in _members(node)]
    return any(isinstance(node, dict | list) for node in level)


def _members(value: Any) -> Iterable[Any]:
    if isinstance(value, dict):
        return value.values()
    return value if isinstance(value, list) else ()


def _too_deep() -> Malformed:
    return Malformed(f"The body is nested more than {NESTING_MAX} levels deep.")


def path_id(request: web.Request, name: str) -> str:
    """Return an ID from the path. Raise NotFound for an invalid one, so that it never becomes a database key."""
    text = request.match_info[name]
    length_max = IDENTIFIER_LENGTH_MAX if name == "run_id" else ID_LENGTH_MAX
    if len(text) > length_max or not _IDENTIFIER.fullmatch(text):
        raise NotFound(f"There is no such {name.removesuffix('_id')}.")
    return text


def path_name(request: web.Request, name: str) -> str:
    """Return the name of a resource from the path. Raise NotFound if it is too long to exist."""
    text = request.match_info[name]
    if len(text) > (NAME_LENGTH_MAX if name == "task" else TEAM_LENGTH_MAX):
        raise NotFound(f"There is no such {name}.")
    return text


def expected_version(request: web.Request) -> int | None:
    """Return the version in If-Match, or None for any. Raise Malformed, or PreconditionFailed for a weak ETag."""
    text = request.headers.get("If-Match", "*").strip()
    if text == "*":
        return None
    if text.startswith("W/"):
        raise PreconditionFailed("If-Match requires a strong ETag; send the ETag without W/.")
    tag = _ENTITY_TAG.fullmatch(text)
    if tag is None:
        raise Malformed(
            "If-Match must be a single ETag.",
            [FieldError(path="If-Match", message='use the value of the ETag header, for example "3"')],
        )
    return int(tag[1])


def checked_reason(text: str | None) -> str | None:
    """Return the `reason` field of a request, or None if it is empty. Raises Invalid."""
    if message := reason_error(text or ""):
        raise Invalid(errors=[FieldError(path="reason", message=message)])
    return text or None


def on_one_line(text: str | None) -> str | None:
    """Replace control characters with spaces. Rejecting a target's report for them would lose the run's result."""
    return None if text is None else "".join(char if char.isprintable() else " " for char in text)


def idempotency_key(request: web.Request) -> str | None:
    """Return the Idempotency-Key header, without the quotes of the IETF draft's format. Raises Invalid."""
    key = request.headers.get("Idempotency-Key")
    if len(request.headers.getall("Idempotency-Key", ())) > 1:
        raise Invalid(errors=[FieldError(path="Idempotency-Key", message="is given more than once")])
    if key is not None and len(key) > 1 and key[0] == key[-1] == '"':
        key = key[1:-1]
    check_idempotency_key("Idempotency-Key", key)
    return key


def merge_idempotency_keys(header: str | None, in_body: str | None) -> str | None:
    """Return the key from the header or the body. Raise Invalid if both are set and differ."""
    check_idempotency_key("idempotency_key", in_body)
    if header is not None and in_body is not None and header != in_body:
        message = "differs from the Idempotency-Key header; send only one, or the same value in both"
        raise Invalid(errors=[FieldError(path="idempotency_key", message=message)])
    return header or in_body


def check_idempotency_key(path: str, key: str | None) -> None:
    """Raise Invalid for a malformed key."""
    if key is not None and (len(key) > IDEMPOTENCY_KEY_LENGTH_MAX or not _KEY.fullmatch(key)):
        message = f"must be 1 to {IDEMPOTENCY_KEY_LENGTH_MAX} printable ASCII characters, with no surrounding spaces"
        raise Invalid(errors=[FieldError(path=path, message=message)])
