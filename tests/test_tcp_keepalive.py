"""Every kind of long-lived connection sends keepalive probes before a NAT forgets it. The sockets are real."""

import asyncio
import json
import socket
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from pathlib import Path

import pytest

from executor.grpc import library
from executor.grpc.executor import GrpcExecutor
from executor.http.egress import EgressRules
from executor.http.executor import HttpExecutor
from executor.http.proxy import parse_proxy
from executor.kubernetes.api import KubernetesApi
from horae.cli.support.api import connect as cli_client
from horae.server.worker_channel import WorkerConnector
from horae_sdk import AsyncClient
from httpapi.framework.forwarding import Peers
from httpapi.server import Listener
from node.base.s3 import S3Store
from raftlog.base.addresses import stream_socket
from tests.support.executor.servers import Collected, assignment

SILENCE_S_MAX = 60
"""A quarter of the shortest common idle timeout, which is Azure's."""


def assert_keepalive(local_address: object) -> None:
    """Check this process's connected socket that has the given local address."""
    found = []
    # `fromfd` leaks its duplicate of a descriptor that is not a socket.
    for path in [path for path in Path("/proc/self/fd").iterdir() if path.is_socket()]:
        with suppress(OSError), socket.fromfd(int(path.name), socket.AF_INET, socket.SOCK_STREAM) as sock:
            if sock.getsockname() == local_address and sock.getpeername():
                times_s = [sock.getsockopt(socket.SOL_TCP, one) for one in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL)]
                found.append((sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE), max(times_s) <= SILENCE_S_MAX))
    assert found == [(1, True)]


async def http_target(address: str, folder: Path) -> None:
    await HttpExecutor().run(assignment(f"http://{address}/"), Collected())


async def proxy(address: str, folder: Path) -> None:
    rules = EgressRules(proxy=parse_proxy(f"http://{address}"))
    await HttpExecutor(rules=rules).run(assignment("https://192.0.2.1/"), Collected())


async def grpc_target(address: str, folder: Path) -> None:
    library.load()
    executor, target = GrpcExecutor(EgressRules()), {"type": "grpc", "address": address, "rpc": "a.B/C"}
    try:
        await executor.run(assignment("", **target), Collected())  # type: ignore[arg-type]
    finally:
        await executor.close()


async def kubernetes(address: str, folder: Path) -> None:
    config = {
        "current-context": "c",
        "contexts": [{"name": "c", "context": {"cluster": "c"}}],
        "clusters": [{"name": "c", "cluster": {"server": f"http://{address}"}}],
    }
    (folder / "kubeconfig").write_text(json.dumps(config))
    api = KubernetesApi(folder / "kubeconfig")
    try:
        await api.call("GET", "/version")
    finally:
        await api.close()


async def s3(address: str, folder: Path) -> None:
    await S3Store("s3://bucket", f"http://{address}", "log-store").get("key")


async def client(address: str, folder: Path) -> None:
    async with AsyncClient(address, retry_s=0) as opened:
        await opened.cluster()


async def proxied_client(address: str, folder: Path) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("https_proxy", address)
        await client("https://horae.invalid", folder)


async def cli(address: str, folder: Path) -> None:
    async with cli_client(address, None, None) as opened:
        await opened.cluster()


async def worker(address: str, folder: Path) -> None:
    connector = WorkerConnector("token", tls=None)
    try:
        await connector.connect(f"http://{address}")
    finally:
        await connector.close()


async def forwarded_request(address: str, folder: Path) -> None:
    async with aclosing(Peers("n1").archive_request(address, b"")) as response:
        await anext(response)


async def raft(address: str, folder: Path) -> None:
    with stream_socket(socket.AF_INET) as sock:
        await asyncio.get_running_loop().sock_connect(sock, ("127.0.0.1", int(address.rpartition(":")[2])))
        await asyncio.Event().wait()


@pytest.mark.slow
@pytest.mark.parametrize(
    "connect",
    [http_target, proxy, grpc_target, kubernetes, s3, client, proxied_client, cli, worker, forwarded_request, raft],
)
async def test_outgoing_connection_has_keepalive(
    connect: Callable[[str, Path], Awaitable[None]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "id")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "key")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.setblocking(False)
        task = asyncio.ensure_future(connect(f"127.0.0.1:{silent.getsockname()[1]}", tmp_path))
        accepted, address = await asyncio.wait_for(asyncio.get_running_loop().sock_accept(silent), 30)
        with accepted:
            try:
                if connect in (client, proxied_client, cli):  # These set the options between connecting and sending.
                    await asyncio.get_running_loop().sock_recv(accepted, 1)
                assert_keepalive(address)
            finally:
                task.cancel()
                await asyncio.wait([task])


async def test_connection_to_the_api_server_has_keepalive() -> None:
    accepted: asyncio.Future[asyncio.BaseTransport] = asyncio.Future()

    class Accepted(asyncio.Protocol):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            accepted.set_result(transport)

    listening = socket.create_server(("127.0.0.1", 0))
    listener = Listener(listening, Accepted, None)
    with socket.create_connection(listening.getsockname()):
        transport = await accepted
        assert_keepalive(listening.getsockname())
        transport.close()
    listener.close()
