"""No text that a caller can send has a superlinear cost. The fields and parameters come from the API's declarations.

The measure is this thread's CPU time, because a regular expression is a single call. Only a ratio can fail a test.
"""

import contextlib
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from io import BytesIO
from itertools import count
from typing import Any, NamedTuple

import pytest
from aiohttp.test_utils import TestClient, TestServer
from msgspec import inspect, json

from executor.base.masking import MaskedOutput, masked
from executor.base.secret_refs import TEXT_FIELDS, expand
from executor.http.request import build_call
from httpapi.openapi import Described, described_routes
from node.alerts.destinations import SERVICES, service_of
from statemachine.model.limits import SECRET_SEALED_BYTES_MAX
from tests.support.httpapi.backend import JOB, Backend

pytestmark = pytest.mark.slow

UNITS = (*"a1 :/.-,@%$\\\né", "${", "${secret:", "${run:id", "a.", "a:", "1,", "1-", "*/", "?a=&", "a@")
"""Repeated to fill a text. Each is a token or a separator of some syntax that Horae parses."""
ENDING = "?\n\x00!"
"""Makes a pattern fail at the very end, so that it backtracks."""
DESTINATIONS = (*(f"{service.schemes[0]}://" for service in SERVICES), "https://")
PREFIXES = {
    "url": ("https://", "https://a.example/"),
    "token_url": ("https://",),
    "to": DESTINATIONS,
    "schedule": ("@every ", "* * * * "),
    "ca_cert": ("-----BEGIN CERTIFICATE-----\n",),
    "run_at": ("2027-01-01T00:00:00",),
}
"""The starts that take a text past a parser's first check, by field name."""
TARGETS: dict[object, dict[str, Any]] = {
    "http": {"url": "https://a.example/"},
    "container": {"image": "busybox:1"},
    "command": {"argv": ["/bin/true"]},
    "kubernetes": {"namespace": "a", "job_template": {}},
    "grpc": {"address": "a.example:443", "rpc": "a.B/C"},
    "task": {"application": "shop", "task": "remind"},
    "noop": {},
}
JSON_TYPE = {"Content-Type": "application/json"}
BEYOND_CHARS, PARAMETER_CHARS = 16_000, 2_400
NOTICEABLE_S = 0.008
RATIO_MAX = 8
"""The cost of a text over that of one a quarter as long. It is at most 4 if linear, and up to 16 if quadratic."""

Use = Callable[[str], Awaitable[object]]


class Place(NamedTuple):
    """A string in a request body. `fill` returns the valid body with a text in that place."""

    path: str
    limit: int | None
    fill: Callable[[str], Any]


def places(kind: inspect.Type, valid: Any, path: str = "", limit: int | None = None) -> Iterator[Place]:
    """Yield every string, key and list item within a type. `valid` is a value of the type, or None."""

    def within(inner: Iterator[Place], outer: Callable[[Any], Any]) -> Iterator[Place]:
        return (place._replace(fill=lambda text, fill=place.fill: outer(fill(text))) for place in inner)

    match kind:
        case inspect.Metadata():
            limits = kind.extra or {}
            yield from places(kind.type, valid, path, limits.get("item_length") or limits.get("max_length") or limit)
        case inspect.UnionType():
            for member in kind.types:
                yield from places(member, valid, path, limit)
        case inspect.StructType():
            if kind.tag_field is not None:
                valid, path = {kind.tag_field: kind.tag, **TARGETS[kind.tag]}, f"{path}({kind.tag})"
            base = valid or {field.encode_name: "a" for field in kind.fields if field.required}
            for field in kind.fields:
                name = field.encode_name
                inner = places(field.type, base.get(name), f"{path}.{name}")
                yield from within(inner, lambda value, name=name: base | {name: value})
        case inspect.CollectionType():
            yield from within(places(kind.item_type, None, path, limit), lambda value: [value])
        case inspect.DictType():
            yield Place(f"{path}(key)", limit, lambda text: {text: "a"})
            yield from within(places(kind.value_type, None, path, limit), lambda value: {"a": value})
        case inspect.StrType() | inspect.AnyType() | inspect.LiteralType():
            yield Place(path, limit, lambda text: text)


def text_of(prefix: str, unit: str, ending: str, length: int) -> str:
    return (prefix + unit * length)[: max(length - len(ending), 0)] + ending


async def cost_s(use: Use, text: str, tries: int) -> float:
    costs = []
    for _ in range(tries):
        started_s = time.thread_time()
        await use(text)
        costs.append(time.thread_time() - started_s)
    return min(costs)


async def superlinear(
    name: str, use: Use, sizes: dict[int, str], prefixes: tuple[str, ...] = (), units: tuple[str, ...] = UNITS
) -> list[str]:
    """Describe the first text that has a superlinear cost, if there is one. `sizes` has the ending for each length."""
    for prefix in prefixes or ("",):
        for unit in units:
            for length, ending in sizes.items():
                long, short = (text_of(prefix, unit, ending, size) for size in (length, length // 4))
                for tries in (1, 2, 5):  # A garbage collection or a first use is not repeated.
                    long_s = await cost_s(use, long, tries)
                    if long_s < NOTICEABLE_S or long_s < RATIO_MAX * await cost_s(use, short, tries):
                        break
                else:
                    return [f"{name}: {prefix!r} + {unit!r} up to {length} characters takes {long_s * 1000:.0f} ms"]
    return []


@pytest.fixture
async def api(backend: Backend) -> AsyncIterator[TestClient]:
    """A client whose responses are not checked against the OpenAPI document, which would cost more than they do."""
    async with TestClient(TestServer(backend.app())) as client:
        yield client


async def paths_of(api: TestClient, backend: Backend) -> list[tuple[Described, str]]:
    """Return the API's operations, each with a path that names existing resources."""
    job_id = await backend.create_job()
    known = {"job_id": job_id, "run_id": backend.fire(job_id)}
    return [
        (route, re.sub(r"\{(\w+)\}", lambda match: known.get(match[1], "a"), route.path))
        for route in described_routes(api.app)
    ]


@pytest.mark.parametrize("units", [("a", " ", "${"), pytest.param(UNITS, marks=pytest.mark.long)], ids=["few", "all"])
async def test_body_fields(api: TestClient, backend: Backend, units: tuple[str, ...]) -> None:
    numbers, found, seen = count(), [], set()

    async def send(method: str, path: str, place: Place, text: str) -> None:
        body = place.fill(text)
        if path == "/v1/jobs" and place.path != ".name":
            body["name"] = f"job-{next(numbers)}"
        response = await api.request(method, path, data=BytesIO(json.encode(body)), headers=JSON_TYPE)
        reply = await response.read()
        assert response.status != 500, (path, place.path, text[:40], reply)
        if path == "/v1/jobs" and response.status == 201:
            await (await api.get(response.headers["Location"])).read()

    for route, path in await paths_of(api, backend):
        kind = route.operation.body
        if (
            kind is None
            or kind in seen
            or route.operation.body_is_patch
            or not isinstance(route.operation.example, dict)
        ):
            continue
        seen.add(kind)
        for place in places(
            inspect.type_info(kind), JOB | {"tz": "UTC"} if path == "/v1/jobs" else route.operation.example
        ):
            sizes = {max(BEYOND_CHARS, 2 * (place.limit or 0)): ENDING}
            if place.limit is None or place.limit > 512:  # A shorter text cannot take a noticeable time.
                sizes[place.limit or BEYOND_CHARS - 1] = ""
            prefixes = PREFIXES.get(place.path.rpartition(".")[2], ())
            use = partial(send, route.method, path, place)
            found += await superlinear(f"{route.method} {route.path} {place.path}", use, sizes, prefixes, units)
    assert len(seen) > 20
    assert found == []


async def test_parameters(api: TestClient, backend: Backend) -> None:
    async def send(method: str, path: str, name: str, location: str, text: str) -> None:
        header = re.sub(r"[^ -~]", "!", text).strip()
        options = {"params": {name: text}} if location == "query" else {"headers": {name: header}}
        async with api.request(method, path, **options) as response:
            assert response.status != 500, (path, name, text[:40])

    found, seen = [], set()
    for route, path in await paths_of(api, backend):
        for parameter in set(route.operation.parameters) - seen:
            seen.add(parameter)
            use = partial(send, route.method, path, parameter.name, parameter.location)
            found += await superlinear(f"{route.path} {parameter.name}", use, {PARAMETER_CHARS: ENDING})
    assert len(seen) > 20
    assert found == []


async def test_secret_values() -> None:
    async def in_request(field: str, value: str) -> None:
        reference = "${secret:a}"
        setting = {"url": f"https://a.example/{reference}", "headers": {"A": reference}}.get(field, reference)
        with contextlib.suppress(ValueError):
            build_call(expand({"type": "http", **TARGETS["http"], field: setting}, lambda _: value), b"").prepare()

    async def in_output(value: str) -> None:
        with contextlib.closing(MaskedOutput(BytesIO(), [value])) as output:
            output.write(value[:-1].encode() * 2)
        masked(value[:500], [value])

    async def as_destination(value: str) -> None:
        with contextlib.suppress(ValueError):
            service_of(value)

    sizes = {SECRET_SEALED_BYTES_MAX: ENDING, SECRET_SEALED_BYTES_MAX - 1: ""}
    found = await superlinear("output", in_output, sizes)
    found += await superlinear("destination", as_destination, sizes, DESTINATIONS)
    for field in ("url", *(field for field in TEXT_FIELDS if "." not in field)):
        found += await superlinear(field, partial(in_request, field), sizes)
    assert found == []


async def test_a_quadratic_pattern_is_found() -> None:
    async def use(text: str) -> None:
        re.fullmatch(r"ntfy://[^/?]*[^?]*", text)

    assert await superlinear("planted", use, {4_000: ENDING}, ("ntfy://",))
