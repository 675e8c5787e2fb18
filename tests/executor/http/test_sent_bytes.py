"""A receiver gets the URL that the job wrote, and decodes each secret and run value to the original."""

import asyncio
import contextlib
import html
import json
import re
from collections.abc import AsyncIterator
from io import BytesIO
from typing import Any
from urllib.parse import parse_qsl, quote, unquote
from xml.etree import ElementTree

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from executor.base.interface import OutcomeKind
from executor.base.masking import MaskedOutput, masked
from executor.base.run_values import EXAMPLE
from executor.base.secret_refs import expand
from executor.http.executor import HttpExecutor
from executor.http.urls import parse_url, resolve_location
from executor.http.webhook import WebhookSender
from executor.registry import check_target
from tests.support.executor.servers import assignment, run
from tests.support.marks import example_count

KEY = "${secret:key}"
FORM, JSON, XML = "application/x-www-form-urlencoded", "application/json", "text/xml"
VALUES = ["p+ss&w=%41 d", "ab/../../admin", 'q"\\n\n\\', "a?b#c;é😀", "<a b='c'>&amp;]]>", "${secret:key}"]
VALID_TARGETS = [
    "/r?ids=a%2Cb,c&to=a%40b",
    "/%7e%7E~%41%2f%2F%3a:%40@%2B+%25%ff",
    "/a//b/./c/../%2E%2e/;x;?a=%3D%26%3B%2F%3F/?&&b&c=+%20%2b",
    "/!$&'()*+,;=?!$&'()*+,;=",
    "/r?",
    "//r",
]


class Receiver:
    """A server that keeps the bytes of each request. It answers /moved with a redirect to `location`."""

    def __init__(self) -> None:
        self.url, self.location = "", b""
        self.target, self.head, self.body = "", "", ""

    async def handle(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError):
            self.head = (await reader.readuntil(b"\r\n\r\n")).decode()
            length = re.search(r"Content-Length: (\d+)", self.head)
            self.body = (await reader.readexactly(int(length[1]) if length else 0)).decode()
            self.target = self.head.split(" ")[1]
            status = b"307 Moved\r\nLocation: " + self.location if self.target == "/moved" else b"200 OK"
            writer.write(b"HTTP/1.1 %s\r\nConnection: close\r\nContent-Length: 0\r\n\r\n" % status)

    async def call(self, http: HttpExecutor, path: str = "/", secret: str = "", **fields: Any) -> None:
        target = {"type": "http", "url": self.url + path} | fields
        assert check_target(target, has_run_values=True) == []
        outcome = await run(http, assignment(**expand(target, lambda _: secret, EXAMPLE)))
        assert outcome.kind is OutcomeKind.SUCCEEDED, outcome

    async def post(self, http: HttpExecutor, content_type: str | None, body: str, secret: str) -> str:
        await self.call(http, secret=secret, body=body, headers={"content-TYPE": content_type} if content_type else {})
        return self.body


@pytest.fixture
async def receiver() -> AsyncIterator[Receiver]:
    receiver = Receiver()
    async with await asyncio.start_server(receiver.handle, "127.0.0.1", 0) as server:
        receiver.url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        yield receiver


@pytest.mark.parametrize("target", VALID_TARGETS)
async def test_a_valid_url_is_sent_byte_for_byte(http: HttpExecutor, receiver: Receiver, target: str) -> None:
    await receiver.call(http, f"{target}#fragment")
    assert receiver.target == target

    await receiver.call(http, url=receiver.url.replace("//", "//me:p%40ss@") + target)
    assert receiver.target == target and "Authorization: Basic bWU6cEBzcw==\r\n" in receiver.head

    receiver.location = f"{receiver.url}{target}#fragment".encode()
    await receiver.call(http, "/moved", follow_redirects=True)
    assert receiver.target == target


@pytest.mark.parametrize("target", VALID_TARGETS)
async def test_a_notification_keeps_its_url(receiver: Receiver, target: str) -> None:
    sender = WebhookSender()
    assert await sender.send(receiver.url + target, b"{}", {}) is None
    await sender.close()
    assert receiver.target == target


@pytest.mark.parametrize(
    ("written", "sent"),
    [
        ("", "/"),
        ("?a=%2C", "/?a=%2C"),
        ("?", "/?"),
        ("/é%2C?a[]={é}|%2C", "/%C3%A9%2C?a%5B%5D=%7B%C3%A9%7D%7C%2C"),
        ("/100%?a=%zz%4", "/100%25?a=%25zz%254"),
    ],
)
async def test_only_what_a_url_cannot_have_is_encoded(
    http: HttpExecutor, receiver: Receiver, written: str, sent: str
) -> None:
    await receiver.call(http, written)
    assert receiver.target == sent


@pytest.mark.parametrize(
    ("location", "sent"),
    [
        (b"/r?ids=a%2Cb,c&to=a%40b", "/r?ids=a%2Cb,c&to=a%40b"),
        (b"a//b%2f;?", "/a//b%2f;?"),
        (b"?sig=%2B%3d", "/moved?sig=%2B%3d"),
        (b"/a b/\xc3\xa9/\xe9?%2C", "/a%20b/%C3%A9/%E9?%2C"),
    ],
)
async def test_a_relative_location_keeps_its_bytes(
    http: HttpExecutor, receiver: Receiver, location: bytes, sent: str
) -> None:
    receiver.location = location
    await receiver.call(http, "/moved", follow_redirects=True)
    assert receiver.target == sent


@settings(max_examples=example_count(100), deadline=None)
@given(st.lists(st.sampled_from([*"/?.~:@!$&'()*+,;=a", "%2f", "%2E", "%41", "%ff", "%25"])).map("".join))
def test_any_valid_url_is_unchanged(rest: str) -> None:
    url = parse_url(f"http://a.example/{rest}")
    assert url.raw_path_qs == resolve_location(url, str(url)).raw_path_qs == f"/{rest}"


@pytest.mark.parametrize("value", VALUES)
async def test_a_secret_in_a_url(http: HttpExecutor, receiver: Receiver, value: str) -> None:
    await receiver.call(http, f"/hooks/{KEY}/end?key={KEY}&at=${{run:due_at}}#{KEY}", value)
    path, _, query = receiver.target.partition("?")
    assert [unquote(segment) for segment in path.split("/")] == ["", "hooks", value, "end"]
    assert parse_qsl(query) == [("key", value), ("at", EXAMPLE.due_at)]


@pytest.mark.parametrize(
    ("value", "sent"),
    [("T0/B0/x.y", "T0/B0/x.y"), ("../a", "..%2Fa"), ("abc/..", "abc%2F.."), ("a/./b", "a%2F.%2Fb")],
)
async def test_a_secret_may_have_segments_that_stay_below_its_place(
    http: HttpExecutor, receiver: Receiver, value: str, sent: str
) -> None:
    await receiver.call(http, f"/services/{KEY}", value)
    assert receiver.target == f"/services/{sent}"


@pytest.mark.parametrize("value", VALUES)
async def test_a_secret_in_a_form(http: HttpExecutor, receiver: Receiver, value: str) -> None:
    body = await receiver.post(http, f"{FORM}; charset=utf-8", f"{KEY}=1&at=${{run:due_at}}&a%2C={KEY}", value)
    assert parse_qsl(body) == [(value, "1"), ("at", EXAMPLE.due_at), ("a,", value)]


@pytest.mark.parametrize("content_type", [JSON, "Application/vnd.api+JSON", "application/x-amz-json-1.1", None])
@pytest.mark.parametrize("value", VALUES)
async def test_a_secret_in_json(http: HttpExecutor, receiver: Receiver, content_type: str | None, value: str) -> None:
    template = r'{"a\"": "x\"KEY\\", "bare": KEY, "KEY": ["KEYKEY", ${run:attempt}]}'.replace("KEY", KEY)
    body = await receiver.post(http, content_type, template, value)
    assert json.loads(body) == {'a"': f'x"{value}\\', "bare": value, value: [value * 2, 1]}


@pytest.mark.parametrize(
    ("value", "decoded"),
    [("1234", 1234), ('{"a": [1]}', {"a": [1]}), ('"text"', "text"), ('1, "admin": true', '1, "admin": true')],
)
async def test_a_secret_outside_a_string_is_one_json_value(
    http: HttpExecutor, receiver: Receiver, value: str, decoded: Any
) -> None:
    assert json.loads(await receiver.post(http, JSON, f'{{"key": {KEY}}}', value)) == {"key": decoded}


@pytest.mark.parametrize("value", VALUES)
async def test_a_secret_in_xml(http: HttpExecutor, receiver: Receiver, value: str) -> None:
    template = f"<a b='{KEY}'><c><![CDATA[{KEY} {KEY}]]></c><d>{KEY}</d></a>"
    root = ElementTree.fromstring(await receiver.post(http, "application/soap+xml", template, value))
    assert [child.text for child in root] == [f"{value} {value}", value]
    assert root.get("b") == value.replace("\n", " ")  # An XML parser does this to every attribute.


@pytest.mark.parametrize(
    ("content_type", "body"),
    [
        *((content_type, body) for content_type in (FORM, JSON, XML, None) for body in (KEY, f"{KEY}\n")),
        (FORM, f"a=1&{KEY}&b=2"),
        ("text/plain", f'{{"a": "{KEY}"}}'),
        (None, f'[job] "{KEY}"'),
        (None, f"key={KEY}"),
    ],
)
async def test_a_whole_body_and_plain_text_are_not_escaped(
    http: HttpExecutor, receiver: Receiver, content_type: str | None, body: str
) -> None:
    value = 'a=b%20c&d="<e>"'
    assert await receiver.post(http, content_type, body, value) == body.replace(KEY, value)


async def test_a_secret_in_a_header_is_unchanged_and_cannot_add_one(http: HttpExecutor, receiver: Receiver) -> None:
    await receiver.call(http, secret='p+ss&w "%41"', headers={"X-Key": f"Key {KEY}"})
    assert '\r\nX-Key: Key p+ss&w "%41"\r\n' in receiver.head
    target = expand({"url": f"{receiver.url}/second", "headers": {"X-Key": KEY}}, lambda _: "a\r\nX-Admin: 1")
    assert (await run(http, assignment(**target))).kind is OutcomeKind.FAILED
    assert receiver.target == "/"


@pytest.mark.parametrize("content_type", [FORM, JSON, XML])
@pytest.mark.parametrize("value", VALUES)
async def test_what_was_sent_is_masked_when_a_response_quotes_it(
    http: HttpExecutor, receiver: Receiver, content_type: str, value: str
) -> None:
    fields = {"headers": {"Content-Type": content_type}, "body": f'"~~{KEY}~~<![CDATA[~~{KEY}~~]]>"'}
    await receiver.call(http, f"/~~{KEY}~~?~~{KEY}~~", value, **fields)
    for sent in (receiver.target, receiver.body):
        echoes = [sent, json.dumps(sent), json.dumps(sent, ensure_ascii=False), html.escape(sent)]
        for echo in [*echoes, quote(sent, safe="")] if sent is receiver.target else echoes:
            log = BytesIO()
            with contextlib.closing(MaskedOutput(log, [value])) as output:
                output.write(echo.encode())
            assert log.getvalue().decode().split("~~")[1::2] == masked(echo, [value]).split("~~")[1::2] == ["***"] * 2
