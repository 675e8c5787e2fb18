"""Certificates: which files are refused, and what becomes of new ones while a node runs."""

from __future__ import annotations

import asyncio
import shutil
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from aiohttp import web

from horae.server.tls import client_context, server_context
from httpapi.client.client import Client, Unreachable
from httpapi.server.server import serving
from httpapi.web.forwarding import Peers
from httpapi.wire.problem import PeerUnreachable
from node.base.config import ConfigError
from raftlog.transport.tls_files import TlsFilesError, WatchedFiles, load_pair
from tests.support.certificates import Authority
from tests.support.horae.tls import tls_of


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


@asynccontextmanager
async def node_with(context: ssl.SSLContext) -> AsyncIterator[str]:
    """The 'host:port' of something that answers there."""

    async def answer(request: web.Request) -> web.Response:
        return web.json_response({"scheme": request.scheme, "from": request.headers.get("Horae-Forwarded-By")})

    app = web.Application()
    app.router.add_get("/v1/cluster", answer)
    listening = socket.create_server(("127.0.0.1", 0))
    port = listening.getsockname()[1]
    async with serving(app, listening, close_s=1.0, tls=context):
        yield f"127.0.0.1:{port}"


async def shown_by(address: str, ca: Path) -> bytes:
    """The certificate that a new connection is shown."""
    host, port = address.split(":")

    def connect() -> bytes:
        with (
            socket.create_connection((host, int(port)), timeout=10) as plain,
            client_context(ca).wrap_socket(plain, server_hostname=host) as connection,
        ):
            return connection.getpeercert(binary_form=True) or b""

    return await asyncio.to_thread(connect)


async def test_whoever_trusts_the_authority_is_answered(authority: Authority, tmp_path: Path) -> None:
    async with node_with(server_context(*authority.issue("n1"))) as address:
        async with Client(f"https://{address}", tls=client_context(authority.file)) as client:
            assert (await client.cluster())["scheme"] == "https"
        answer = await Peers("n2", client_context(authority.file)).ask("GET", address, "/v1/cluster", unreachable="?")
        assert b'"from": "n2"' in (answer.body or b"")  # type: ignore[operator]


async def test_nobody_else_is_and_is_told_why(authority: Authority, tmp_path: Path) -> None:
    other = Authority(tmp_path, "another")
    async with node_with(server_context(*authority.issue("n1"))) as address:
        async with Client(f"https://{address}", tls=client_context(other.file)) as client:
            with pytest.raises(Unreachable, match="its certificate is not accepted"):
                await client.cluster()
        with pytest.raises(PeerUnreachable, match=r"no answer: its certificate is not accepted here \(--tls-ca\)"):
            await Peers("n2", client_context(other.file)).ask("GET", address, "/v1/cluster", unreachable="no answer.")


async def test_a_certificate_for_another_address_is_refused(authority: Authority) -> None:
    async with (
        node_with(server_context(*authority.issue("n1", "10.0.0.1"))) as address,
        Client(f"https://{address}", tls=client_context(authority.file)) as client,
    ):
        with pytest.raises(Unreachable, match=r"not accepted: IP address mismatch.*127\.0\.0\.1"):
            await client.cluster()


async def test_what_speaks_no_tls_is_told_apart(authority: Authority) -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        writer.close()
        await writer.wait_closed()

    server = await asyncio.start_server(answer, "127.0.0.1", 0)
    address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    async with server, Client(f"https://{address}", tls=client_context(authority.file)) as client:
        with pytest.raises(Unreachable, match="TLS handshake"):
            await client.cluster()


async def test_a_new_certificate_is_shown_without_a_restart(authority: Authority, tmp_path: Path) -> None:
    certificate, key = authority.issue("n1")
    tls = tls_of(tmp_path, tls_cert=certificate, tls_key=key)
    [watched] = tls.watched
    assert tls.listener is not None
    async with node_with(tls.listener) as address:
        first = await shown_by(address, authority.file)
        assert not watched.reload()
        for new, old in zip(authority.issue("renewed"), (certificate, key), strict=True):
            shutil.copy(new, old)
        looking = asyncio.create_task(tls.watch_files(every_s=0.01))
        async with asyncio.timeout(10):
            while (second := await shown_by(address, authority.file)) == first:
                pass
        looking.cancel()

        certificate.write_text("half written")  # and the key that goes with it is not there yet
        assert not watched.reload()
        assert await shown_by(address, authority.file) == second


def test_a_pair_that_cannot_be_used_is_logged_once_and_named(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    certificate, key = authority.issue("n1")
    context = server_context(certificate, key)
    watched = WatchedFiles((certificate, key), lambda: load_pair(context, certificate, key))
    shutil.copy(authority.issue("n2")[1], key)
    assert [watched.reload() for _ in range(3)] == [False] * 3
    [record] = caplog.records
    assert f"{certificate}, tls-key {key}: the key is not that of the certificate" in record.getMessage()


def test_what_changes_while_it_is_read_is_read_again(tmp_path: Path) -> None:
    file, read = tmp_path / "file", []

    def load() -> None:
        read.append(file.read_text())
        if len(read) == 1:
            file.write_text("the newer one")

    file.write_text("the older")
    watched = WatchedFiles([file], load)
    assert (watched.reload(), read) == (True, ["the older", "the newer one"])


def test_files_that_cannot_be_used_are_named(authority: Authority, tmp_path: Path) -> None:
    certificate, key = authority.issue("n1")
    nothing, text = tmp_path / "none", tmp_path / "text"
    text.write_text("not PEM")
    for wrong, says in (
        ((nothing, key), rf"tls-cert {nothing}: No such file"),
        ((certificate, nothing), rf"tls-key {nothing}: No such file"),
        ((text, key), f"tls-cert {text}"),
        ((certificate, authority.issue("n2")[1]), "tls-cert .*: the key is not that of the certificate"),
    ):
        with pytest.raises(TlsFilesError, match=says):
            server_context(*wrong)
        with pytest.raises(ConfigError, match=says):
            tls_of(tmp_path, tls_cert=wrong[0], tls_key=wrong[1])
        with pytest.raises(ConfigError, match=f"raft-{says}"):
            tls_of(tmp_path, raft_tls_cert=wrong[0], raft_tls_key=wrong[1], raft_tls_ca=authority.file)
    with pytest.raises(TlsFilesError, match=f"tls-ca {text}: holds no certificates in PEM"):
        client_context(text)


def test_a_key_with_a_password_is_refused_and_asks_nobody(authority: Authority, tmp_path: Path) -> None:
    from cryptography.hazmat.primitives import serialization

    certificate, key = authority.issue("n1")
    plain = serialization.load_pem_private_key(key.read_bytes(), None)
    locked = serialization.BestAvailableEncryption(b"secret")
    key.write_bytes(plain.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, locked))
    with pytest.raises(TlsFilesError, match="asks for a password"):
        server_context(certificate, key)
