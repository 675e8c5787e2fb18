"""Tests for loading, verifying and reloading certificates."""

import asyncio
import shutil
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from aiohttp import web

from horae.server.tls import server_context
from horae_sdk import AsyncClient, Unreachable
from httpapi.formats.problem import PeerUnreachable
from httpapi.framework.forwarding import Peers
from httpapi.server import serving
from node.base.config import ConfigError
from raftlog.transport.tls_files import TlsFilesError, WatchedFiles, client_context, load_pair
from tests.support.certificates import Authority
from tests.support.horae.tls import tls_of


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


@asynccontextmanager
async def node_with(context: ssl.SSLContext) -> AsyncIterator[str]:
    """Serve a stub API over TLS and yield its 'host:port'."""

    async def handle(request: web.Request) -> web.Response:
        return web.json_response({"scheme": request.scheme, "from": request.headers.get("Horae-Forwarded-By")})

    app = web.Application()
    app.router.add_get("/v1/cluster", handle)
    listening = socket.create_server(("127.0.0.1", 0))
    port = listening.getsockname()[1]
    async with serving(app, listening, close_s=1.0, tls=context):
        yield f"127.0.0.1:{port}"


async def shown_by(address: str, ca: Path) -> bytes:
    """Return the certificate presented to a new connection."""
    host, port = address.split(":")

    def connect() -> bytes:
        with (
            socket.create_connection((host, int(port)), timeout=10) as plain,
            client_context(ca).wrap_socket(plain, server_hostname=host) as connection,
        ):
            return connection.getpeercert(binary_form=True) or b""

    return await asyncio.to_thread(connect)


async def test_client_that_trusts_the_ca_connects(authority: Authority, tmp_path: Path) -> None:
    async with node_with(server_context(*authority.issue("n1"))) as address:
        async with AsyncClient(f"https://{address}", tls=client_context(authority.file), retry_s=0) as client:
            assert (await client.cluster())["scheme"] == "https"
        response = await Peers("n2", client_context(authority.file)).request(
            "GET", address, "/v1/cluster", unreachable="?"
        )
        assert b'"from": "n2"' in (response.body or b"")  # type: ignore[operator]


async def test_certificate_from_an_untrusted_ca_is_rejected(authority: Authority, tmp_path: Path) -> None:
    other = Authority(tmp_path, "another")
    async with node_with(server_context(*authority.issue("n1"))) as address:
        async with AsyncClient(f"https://{address}", tls=client_context(other.file), retry_s=0) as client:
            with pytest.raises(Unreachable, match="certificate") as raised:
                await client.cluster()
            assert raised.value.certificate_rejected
        with pytest.raises(PeerUnreachable, match=r"certificate.*--tls-ca"):
            await Peers("n2", client_context(other.file)).request(
                "GET", address, "/v1/cluster", unreachable="no answer."
            )


async def test_certificate_for_another_address_is_rejected(authority: Authority) -> None:
    async with (
        node_with(server_context(*authority.issue("n1", "10.0.0.1"))) as address,
        AsyncClient(f"https://{address}", tls=client_context(authority.file), retry_s=0) as client,
    ):
        with pytest.raises(Unreachable, match=r"IP address mismatch.*127\.0\.0\.1"):
            await client.cluster()


async def test_plaintext_server_is_reported(authority: Authority) -> None:
    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        writer.close()
        await writer.wait_closed()

    server = await asyncio.start_server(handle, "127.0.0.1", 0)
    address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    async with server, AsyncClient(f"https://{address}", tls=client_context(authority.file), retry_s=0) as client:
        with pytest.raises(Unreachable, match="TLS handshake"):
            await client.cluster()


async def test_renewed_certificate_is_used_without_a_restart(authority: Authority, tmp_path: Path) -> None:
    certificate, key = authority.issue("n1")
    tls = tls_of(tmp_path, tls_cert=certificate, tls_key=key)
    [watched] = tls.watched
    assert tls.listener is not None
    async with node_with(tls.listener) as address:
        first = await shown_by(address, authority.file)
        assert not watched.reload()
        for new, old in zip(authority.issue("renewed"), (certificate, key), strict=True):
            shutil.copy(new, old)
        watcher = asyncio.create_task(tls.watch_files(every_s=0.01))
        async with asyncio.timeout(10):
            while (second := await shown_by(address, authority.file)) == first:
                pass
        watcher.cancel()

        certificate.write_text("half written")  # simulate a renewal in progress
        assert not watched.reload()
        assert await shown_by(address, authority.file) == second


def test_mismatched_key_is_logged_once(authority: Authority, caplog: pytest.LogCaptureFixture) -> None:
    certificate, key = authority.issue("n1")
    context = server_context(certificate, key)
    watched = WatchedFiles((certificate, key), lambda: load_pair(context, certificate, key))
    authority.issue("n2")[1].replace(key)  # a copy could have the same size and modification time
    assert [watched.reload() for _ in range(3)] == [False] * 3
    [record] = caplog.records
    assert f"{certificate}, tls-key {key}: the key does not match the certificate" in record.getMessage()


def test_file_changed_during_a_load_is_reloaded(tmp_path: Path) -> None:
    file, read = tmp_path / "file", []

    def load() -> None:
        read.append(file.read_text())
        if len(read) == 1:
            file.write_text("the newer one")

    file.write_text("the older")
    watched = WatchedFiles([file], load)
    assert (watched.reload(), read) == (True, ["the older", "the newer one"])


def test_error_names_the_unusable_file(authority: Authority, tmp_path: Path) -> None:
    certificate, key = authority.issue("n1")
    nothing, text = tmp_path / "none", tmp_path / "text"
    text.write_text("not PEM")
    for wrong, expected in (
        ((nothing, key), rf"tls-cert {nothing}: No such file"),
        ((certificate, nothing), rf"tls-key {nothing}: No such file"),
        ((text, key), f"tls-cert {text}"),
        ((certificate, authority.issue("n2")[1]), "tls-cert .*: the key does not match the certificate"),
    ):
        with pytest.raises(TlsFilesError, match=expected):
            server_context(*wrong)
        with pytest.raises(ConfigError, match=expected):
            tls_of(tmp_path, tls_cert=wrong[0], tls_key=wrong[1])
        with pytest.raises(ConfigError, match=f"raft-{expected}"):
            tls_of(tmp_path, raft_tls_cert=wrong[0], raft_tls_key=wrong[1], raft_tls_ca=authority.file)
    with pytest.raises(TlsFilesError, match=f"tls-ca {text}: contains no PEM certificates"):
        client_context(text)


def test_encrypted_key_is_rejected_without_a_prompt(authority: Authority, tmp_path: Path) -> None:
    from cryptography.hazmat.primitives import serialization

    certificate, key = authority.issue("n1")
    plain = serialization.load_pem_private_key(key.read_bytes(), None)
    locked = serialization.BestAvailableEncryption(b"secret")
    key.write_bytes(plain.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, locked))
    with pytest.raises(TlsFilesError, match="password-protected"):
        server_context(certificate, key)
