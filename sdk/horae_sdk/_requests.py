"""The parts of a request: addresses, TLS settings, paths, queries and headers."""

import os
import re
import secrets
import socket
import ssl
from collections.abc import Mapping, Sequence
from datetime import date
from functools import cache
from typing import Any
from urllib.parse import quote, urlencode

import httpx

from horae_sdk.errors import BadAddress, BadArgument, BadHeader

DEFAULT_ADDRESS = "http://127.0.0.1:8101"
NDJSON = "application/x-ndjson"
OWN_TEAM = "-"
"""The `team` parameter that stands for the token's team, or for `default`."""
BATCH_NAMES_MAX = 500
UNSET = sentinel("UNSET")
"""The default of an argument for which None is a value."""

_KEEPALIVE = {"TCP_KEEPIDLE": 30, "TCP_KEEPALIVE": 30, "TCP_KEEPINTVL": 15, "TCP_KEEPCNT": 10}
SOCKET_OPTIONS = [(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)] + [
    (socket.IPPROTO_TCP, getattr(socket, name), value) for name, value in _KEEPALIVE.items() if hasattr(socket, name)
]
"""TCP keepalive, because NAT gateways forget idle flows. macOS calls the first option TCP_KEEPALIVE."""

_CONTROL = re.compile(r"[\x00-\x1f\x7f]")


def parse_addresses(text: str) -> tuple[str, ...]:
    """Return the base URLs in a list such as "http://a:8101,b:8101". Raises BadAddress."""
    try:
        addresses = tuple(base_url(part.strip()) for part in text.split(",") if part.strip())
    except BadAddress:
        if "@" not in text:
            raise
        # A password with a comma or a slash has no recognizable end, so no part of the text is safe to show.
        raise BadAddress(
            "A server address is not valid. Use http://[USER:PASSWORD@]HOST:PORT with a percent-encoded password."
        ) from None
    if not addresses:
        raise BadAddress(f"No server address was given. Use a URL such as {DEFAULT_ADDRESS}")
    return addresses


def base_url(text: str) -> str:
    """Return an HTTP or HTTPS URL with a scheme and without a trailing slash. Raises BadAddress."""
    url = text if "://" in text else f"http://{text}"
    try:
        parts = httpx.URL(url)
        usable = parts.scheme in ("http", "https") and parts.host and (parts.port is None or 0 < parts.port < 65536)
        parts.raw_host.decode().encode("idna")  # The resolver raises UnicodeError for an empty or overlong label.
    except httpx.InvalidURL, ValueError:
        usable = False
    if not usable or "[" in parts.host or "%5B" in parts.host.upper():
        raise BadAddress(f"{without_password(text)} is not a valid server address. Use a URL such as {DEFAULT_ADDRESS}")
    return url.rstrip("/")


def without_password(address: str) -> str:
    """Return an address without the credentials for a proxy that it may contain."""
    return re.sub(r"[^/]*@", "", address, count=1)


def default_tls(addresses: Sequence[str]) -> ssl.SSLContext:
    """Return a context that trusts the file HORAE_CACERT, or else the system's CAs. Raises BadArgument."""
    if not any(address.lower().startswith("https:") for address in addresses):
        return _without_cas()
    file = os.environ.get("HORAE_CACERT", "").strip()
    if not file:
        return system_cas()
    try:
        return ssl.create_default_context(cafile=os.path.expanduser(file))  # noqa: PTH111
    except OSError as error:
        reason = "no PEM certificates found" if isinstance(error, ssl.SSLError) else error.strerror
        raise BadArgument(f"Cannot load the CA file {file} that HORAE_CACERT names: {reason}") from None


# Loading the system's CAs takes tens of milliseconds, which httpx would spend on every connection, even without TLS.
system_cas = cache(ssl.create_default_context)
_without_cas = cache(lambda: ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))


def encode_headers(headers: Mapping[str, str]) -> dict[bytes, bytes]:
    """Return headers as they are sent. Raises BadHeader if a value contains a control character."""
    for name, value in headers.items():
        if _CONTROL.search(value):
            subject = "The token" if name == "Authorization" else name
            raise BadHeader(
                f"{subject} contains a line break or control character. Check that it was copied correctly."
            )
    return {name.encode(): value.strip().encode(errors="replace") for name, value in headers.items()}


def path_of(kind: str, name: str, rest: str = "") -> str:
    """Return the path /v1/KIND/NAME followed by `rest`, with the name percent-encoded."""
    segment = name.replace(".", "%2E") if name in (".", "..") else quote(name, safe="", errors="replace")
    return f"/v1/{kind}/{segment}{rest}"


def with_query(path: str, parameters: Mapping[str, Any]) -> str:
    """Append the parameters that are not None. A list or tuple repeats its parameter, and `from_` becomes `from`."""
    pairs = [
        (name.removesuffix("_"), item.isoformat() if isinstance(item, date) else item)
        for name, value in parameters.items()
        for item in (value if isinstance(value, list | tuple) else [value])
        if item is not None
    ]
    return f"{path}?{urlencode(pairs, errors='replace')}" if pairs else path


def if_match(version: int | None) -> dict[str, str]:
    """Return the If-Match header for a version, or no header for None."""
    return {} if version is None else {"If-Match": f'"{version}"'}


def task_path(application: str, task: str, suffix: str) -> str:
    return path_of("applications", application, path_of("tasks", task, suffix).removeprefix("/v1"))


RETRY_KEY_PREFIX = "horae-retry-"
"""The cluster keeps an idempotency key with this prefix for only an hour."""


def idempotency_header(key: str | None, spec: Mapping[str, Any] | None = None) -> dict[str, str]:
    """Return the header for the caller's key, or for a random one unless the job `spec` has a key."""
    if key is None and spec is not None and spec.get("idempotency_key") is not None:
        return {}
    return {"Idempotency-Key": key or RETRY_KEY_PREFIX + secrets.token_hex(16)}


def name_of(spec: Mapping[str, Any]) -> str:
    """Return a job's name. Raises BadArgument if it has none."""
    name = spec.get("name")
    if not (isinstance(name, str) and name):
        raise BadArgument("name: a job needs a name, as a string.")
    return name


def batches_of(names: Sequence[str]) -> list[list[str]]:
    """Split names into lists that each fit in a request. Raises BadArgument for a single string."""
    if isinstance(names, str):
        raise BadArgument("names: pass a list of names, not one string.")
    listed = list(names)
    return [listed[start : start + BATCH_NAMES_MAX] for start in range(0, len(listed), BATCH_NAMES_MAX)]


def without_none(**fields: Any) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}
