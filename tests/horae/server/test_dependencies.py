"""The services in "What a node waits on" (node/DESIGN.md), when they respond byte by byte or fail."""

import asyncio
import errno
import json
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from executor.grpc.conversion import Conversion, Converters
from executor.http.webhook import WebhookSender
from executor.kubernetes.executor import KubernetesExecutor
from executor.process.docker import DockerClient, DockerError, DockerUnavailable
from horae.server.api_probe import ApiProbe
from httpapi.framework.forwarding import Peers
from httpapi.sso.config import ProviderConfig
from httpapi.sso.provider import Provider
from node.base.s3 import S3Store
from node.explain.member import check_dependencies
from node.interface.errors import HoraeError, NotFound, Unavailable
from node.runlogs.live_log import FLUSH_BYTES
from node.runlogs.local import LogFolder
from node.runlogs.store import RunLogs
from node.runner.orphans import Reaper
from tests.support.httpapi.backend import Backend
from tests.support.httpapi.fixtures import backend
from tests.support.node.archive import archive_of, archive_runs, files_of
from tests.support.raftlog.sample_status import STATUS

__all__ = ["backend"]

LIMIT_S = 0.05
RUN_ID = f"{1_796_004_000_000:012x}-job"
HEAD = b"HTTP/1.1 %d X\r\nApi-Version: 1.47\r\nConnection: close\r\nContent-Length: %d\r\n\r\n"
RESPONSES = {
    "drips headers": b"HTTP/1.1 200 OK\r\nX: ",
    "drips body": HEAD % (200, 10**9),
    "drips error": HEAD % (500, 10**9),
    "truncates": HEAD % (200, 10**9),
    "closes": b"",
    "is not HTTP": b"SSH-2.0\r\n\r\n",
    "fails": HEAD % (503, 6) + b"<html>",
    "denies": HEAD % (403, 0),
    "is empty": HEAD % (200, 0),
}


def faults(*harmless: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("fault", [fault for fault in RESPONSES if fault not in harmless])


@pytest.fixture
async def address(fault: str) -> AsyncIterator[str]:
    """The HOST:PORT of a server with the fault. That is also the name of its abstract Unix socket."""
    writers: list[asyncio.StreamWriter] = []

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers.append(writer)
        with suppress(OSError, asyncio.CancelledError):
            await reader.read(65536)
            writer.write(RESPONSES[fault])
            while fault.startswith("drips") and not writer.is_closing():
                writer.write(b" ")
                await asyncio.sleep(LIMIT_S / 5)
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with await asyncio.start_unix_server(respond, f"\0{address}"):
            yield address
            for writer in writers:
                writer.close()


@faults()
async def test_identity_provider(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("httpapi.sso.provider.TIMEOUT_S", LIMIT_S)
    provider = Provider(ProviderConfig(issuer=f"http://{address}", rules=[]), int)
    await provider.refresh()
    assert address in str(provider.problem)


@faults("drips body", "truncates", "is empty")
async def test_notification_receiver(address: str) -> None:
    sender = WebhookSender(timeout_s=LIMIT_S)
    assert await sender.send(f"http://{address}", b"", {})
    await sender.close()


@pytest.mark.slow
@faults("denies", "is empty")
async def test_api_of_a_member(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("httpapi.framework.forwarding.PEER_TIMEOUT_S", LIMIT_S)
    probe = ApiProbe(Peers("n1"), lambda: {"n2": address})
    await probe.probe()
    assert [(one.code, one.node) for one in probe.findings] == [("api_unreachable", "n2")]


@pytest.mark.parametrize("fault", ["drips body", "truncates", "fails"])
async def test_history_file_of_a_member(
    address: str, backend: Backend, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    await archive_runs(backend)
    store, [file] = archive_of(backend)._deps.archive, files_of(backend)
    store.folder.path_of(file).unlink()
    backend.add_peer().open_session(address)
    monkeypatch.setattr("node.archive.store.SILENCE_S", 2 * LIMIT_S)
    with pytest.raises(Unavailable):
        await asyncio.wait_for(store.fetch([file]), 30)
    assert "n2: " in caplog.text and "no known address" not in caplog.text


@faults()
async def test_docker(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(DockerClient._call, "__kwdefaults__", {"timeout_s": LIMIT_S})
    engine = DockerClient(f"\0{address}")
    with pytest.raises((DockerError, DockerUnavailable)):
        await engine.labelled({})  # Any other error would keep the node from starting.
    await engine.close()


@pytest.mark.slow
@faults("denies")
async def test_kubernetes(address: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(f"{Reaper.__module__}.REAP_TIMEOUT_S", LIMIT_S)
    config = {
        "current-context": "a",
        "contexts": [{"name": "a", "context": {"cluster": "a"}}],
        "clusters": [{"name": "a", "cluster": {"server": f"http://{address}"}}],
    }
    (tmp_path / "config").write_text(json.dumps(config))
    reaper = Reaper({"kubernetes": (executor := KubernetesExecutor(tmp_path / "config"))})
    await reaper.reap()
    await executor.close()
    assert "credentials" not in reaper.unavailable["kubernetes"]


@pytest.mark.slow
@faults()
async def test_log_store(address: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.base.s3.RETRIES_MAX", 0)
    monkeypatch.setenv("AWS_SKIP_SIGNATURE", "true")
    store = S3Store("s3://logs", f"http://{address}", "log-store", LIMIT_S)
    logs = RunLogs(LogFolder(tmp_path, bytes_max=10**9), node="n1", store=store)
    (live := logs.open(RUN_ID, 1)).write(b"output")
    logs.close(live)
    await logs.flush()
    assert logs._remote is not None and not await logs._remote._upload(f"{RUN_ID}.1.log.gz")
    assert [one.code for one in check_dependencies(STATUS, [store])] == ["s3_unavailable"]
    with pytest.raises(HoraeError):
        await logs.read_archived(RUN_ID, 1)
    assert await logs.read(RUN_ID, 1)
    await logs.remove(RUN_ID, 1, in_store=False)
    assert await logs._remote._upload(f"{RUN_ID}.1.log.gz") and not list(check_dependencies(STATUS, [store]))


@pytest.mark.parametrize("script", ["exec sleep 600", "while printf 1; do sleep 0.01; done", "exit 1"])
async def test_grpc_converter(script: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("executor.grpc.conversion.module_command", lambda _: ["/bin/sh", "-c", script])
    monkeypatch.setattr("executor.grpc.conversion.TIMEOUT_S", LIMIT_S)
    request = Conversion(rpc="a/b", data=b"", is_response=False, descriptor_set=None, reflected=[])
    assert (await asyncio.wait_for(Converters().convert(request), 60)).error


@pytest.mark.parametrize("step", ["start", "read", "follow"])
async def test_failing_run_log_disk(step: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: Any) -> None:
        raise OSError(errno.EIO, "I/O error")

    logs = RunLogs(LogFolder(tmp_path, bytes_max=10**9), node="n1")
    (live := logs.open(RUN_ID, 1)).write(bytes(FLUSH_BYTES))
    await live.contents()
    with monkeypatch.context() as patch:
        for name in ("open", "iterdir"):
            patch.setattr(Path, name, fail)
        if step == "start":
            await logs.start()  # An error would stop the node.
        else:
            with pytest.raises(NotFound, match="unreadable"):
                await (logs.read(RUN_ID, 1) if step == "read" else anext(logs.follow(RUN_ID, 1, 0)))
        logs.close(live)
        await logs.flush()
    assert logs.stats.lost == 1
