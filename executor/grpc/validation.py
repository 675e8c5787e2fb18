"""Validation of gRPC targets. It needs neither grpcio nor protobuf."""

import base64
import re
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from executor.base.secret_refs import FieldError, is_placeholder
from executor.http.request import FRAMING_HEADERS, IDEMPOTENCY_KEY, RESERVED_PREFIX
from executor.http.tls import check_tls
from executor.http.urls import url_error

_ADDRESS = re.compile(r"([\w.-]+|\[[0-9a-fA-F:.]+\]):[0-9]{1,5}", re.ASCII)
_RPC = re.compile(r"[A-Za-z_]\w*(\.[A-Za-z_]\w*)*/[A-Za-z_]\w*", re.ASCII)
_METADATA_KEY = re.compile(r"[0-9A-Za-z_.-]+")
_METADATA_VALUE = re.compile(r"[ -~]*")
_TRANSPORT_KEYS = FRAMING_HEADERS | {"content-type", "host", "user-agent"}
BINARY_SUFFIX = "-bin"


def check_grpc(target: Mapping[str, Any], allow_link_local: bool) -> Iterator[FieldError]:
    """Yield the errors in a gRPC target."""
    address = target.get("address", "")
    if not _ADDRESS.fullmatch(address):
        yield "target.address", "must be HOST:PORT without a scheme, such as reports.example.com:443"
    elif (error := url_error(f"https://{address}", allow_link_local)) is not None:
        yield "target.address", error.replace("URL", "address")
    if not _RPC.fullmatch(target.get("rpc", "")):
        yield "target.rpc", "must be PACKAGE.SERVICE/METHOD, such as grpc.health.v1.Health/Check"
    if (request := target.get("request")) is not None and not _is_json(request):
        yield "target.request", 'must be JSON, such as {"name": "daily"}; write secret references inside strings'
    for key, value in (target.get("metadata") or {}).items():
        if (error := _metadata_error(key, value)) is not None:
            yield f"target.metadata.{key}", error
    if (descriptor_set := target.get("descriptor_set")) is not None and not _is_descriptor_set(descriptor_set):
        yield "target.descriptor_set", "must be the output of protoc --include_imports --descriptor_set_out, in base64"
    if target.get("tls") is not None:
        if target.get("plaintext"):
            yield "target.tls", "cannot be combined with plaintext; remove one of them"
        yield from check_tls(target)


def decode_base64(text: str) -> bytes | None:
    """Decode base64 that may be wrapped in lines. Return None if it is invalid."""
    try:
        return base64.b64decode("".join(text.split()), validate=True)
    except ValueError:
        return None


def _is_descriptor_set(text: str) -> bool:
    """Check the first byte too, the tag of `FileDescriptorSet.file`, because many words and paths are valid base64."""
    return (decode_base64(text) or b"").startswith(b"\x0a")


def _is_json(text: str) -> bool:
    try:
        msgspec.json.decode(text, type=msgspec.Raw)
    except msgspec.DecodeError, RecursionError:
        return False
    return True


def _metadata_error(key: str, value: str) -> str | None:
    if not _METADATA_KEY.fullmatch(key):
        return "is not a valid metadata key; use letters, digits, '_', '.' and '-'"
    key = key.lower()
    if key.startswith((RESERVED_PREFIX, "grpc-")) or key == IDEMPOTENCY_KEY or key in _TRANSPORT_KEYS:
        return "is set by Horae or by gRPC and cannot be overridden"
    if key.endswith(BINARY_SUFFIX):
        is_valid = is_placeholder(value) or decode_base64(value) is not None
        return None if is_valid else f"must be base64, because its key ends in {BINARY_SUFFIX}"
    return None if _METADATA_VALUE.fullmatch(value) else "must be printable ASCII, without line breaks"
