"""gRPC attempts against a real server."""

import asyncio
import json
import socket
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc
import pytest
import pytest_asyncio
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.duration_pb2 import Duration
from msgspec.structs import replace

from executor.base.interface import Outcome, OutcomeKind
from executor.base.secret_refs import expand
from executor.grpc.executor import GrpcExecutor
from executor.http.egress import EgressRules, parse_networks
from executor.http.proxy import parse_proxy
from tests.support.certificates import Authority
from tests.support.examples import run_example
from tests.support.executor.grpc_server import ANY, REPORTS, RPC, SERVICE, Report, descriptor_set, grpc_server
from tests.support.executor.proxy import tinyproxy
from tests.support.executor.servers import Collected, assignment
from tests.support.ports import free_port

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.slow]
DESCRIPTORS = descriptor_set(REPORTS, ANY)


async def loopback(host: str, port: int) -> list[Any]:
    return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port))]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def executor() -> AsyncIterator[GrpcExecutor]:
    """One executor for all tests, because starting its converter process is slow."""
    shared = GrpcExecutor(EgressRules(), loopback)
    yield shared
    await shared.close()


async def attempt(
    executor: GrpcExecutor, address: str, args: bytes = b"null", timeout_s: float = 60, **fields: Any
) -> tuple[Outcome, str]:
    target, output = {"type": "grpc", "address": address, "rpc": RPC, "plaintext": True} | fields, Collected()
    outcome = await executor.run(replace(assignment("", args=args, timeout_s=timeout_s), target=target), output)
    return outcome, bytes(output.data).decode()


async def attempt_under(rules: EgressRules, address: str) -> Outcome:
    executor = GrpcExecutor(rules, loopback)
    try:
        return (await attempt(executor, address))[0]
    finally:
        await executor.close()


def children() -> list[str]:
    return Path("/proc/thread-self/children").read_text().split()


def server_credentials(authority: Authority, name: str, *, wants_client: bool = False) -> grpc.ServerCredentials:
    certificate, key = authority.issue("server", name)
    pairs = [(key.read_bytes(), certificate.read_bytes())]
    return grpc.ssl_server_credentials(pairs, authority.file.read_bytes() if wants_client else None, wants_client)


async def test_long_response_is_logged_with_its_end_and_the_size_of_the_cut(executor: GrpcExecutor) -> None:
    async def respond(request: Any, context: Any) -> bytes:
        return Report(title="x" * 2_000_000, rows=7).SerializeToString()

    output = Collected()
    async with grpc_server(respond) as server:
        target = {"type": "grpc", "address": server.address, "rpc": RPC, "plaintext": True}
        await executor.run(replace(assignment("", args=b"null", timeout_s=60), target=target), output)
    shown = json.loads(output.data)
    assert (len(output.data), len(shown["title"]) + output.skipped, shown["rows"]) == (2**20, 2_000_000, 7)


async def test_example(tmp_path: Path) -> None:
    async def echo_token(request: Any, context: Any) -> bytes:
        return Report(title=dict(context.invocation_metadata())["authorization"], rows=request.days).SerializeToString()

    authority = Authority(tmp_path)
    secrets = {"reports-token": "s3cret-token", "reports-ca": authority.file.read_text()}
    async with grpc_server(echo_token, credentials=server_credentials(authority, "127.0.0.1")) as server:
        result = await run_example("grpc", tmp_path, {"reports.example.com:443": server.address}, secrets=secrets)
    result.assert_succeeded()
    [(request, metadata)] = server.calls
    assert (request.kind, metadata["authorization"]) == ("daily", "Bearer s3cret-token")
    assert json.loads(result.log) == {"title": "Bearer ***", "rows": 1}


@pytest.mark.parametrize(
    ("reflects", "fields"), [(["v1"], {}), (["v1alpha"], {}), ([], {"descriptor_set": DESCRIPTORS})]
)
async def test_call_sends_args_and_the_run_and_logs_the_response(
    executor: GrpcExecutor, reflects: list[str], fields: dict[str, str]
) -> None:
    async with grpc_server(reflects=reflects) as server:
        metadata = {"X-Env": "prod", "key-bin": "AP8="}
        outcome, log = await attempt(
            executor, server.address, '{"kind": "täglich"}'.encode(), metadata=metadata, **fields
        )
    assert outcome == Outcome(kind=OutcomeKind.SUCCEEDED, status=0)
    assert json.loads(log) == {"title": "täglich", "rows": 0}
    [(_, received)] = server.calls
    assert received.pop("user-agent").startswith("Horae")
    assert received == {
        "x-env": "prod",
        "key-bin": b"\0\xff",
        "horae-run-id": "0193f2aa-01JD",
        "horae-job-id": "01JD",
        "horae-attempt": "2",
        "horae-due-at": "2026-11-30T01:00:00.000Z",
        "horae-fence-token": "7",
        "idempotency-key": "0193f2aa-01JD",
    }


async def test_a_secret_arrives_unchanged(executor: GrpcExecutor) -> None:
    value, written = 'p+ss&w"\\n, "days": 1', {"request": '{"kind": "${secret:a}"}', "metadata": {"key": "${secret:a}"}}
    async with grpc_server() as server:
        _, log = await attempt(executor, server.address, b"null", **expand(written, lambda _: value))
    assert (json.loads(log)["title"], server.calls[0][1]["key"]) == (value, value)


async def test_imports_and_any_types_are_requested_separately(executor: GrpcExecutor) -> None:
    def without_imports(response: Any) -> None:
        del response.file_descriptor_response.file_descriptor_proto[1:]

    async def respond(request: Any, context: Any) -> bytes:
        report = Report(title=request.kind)
        report.extra.Pack(Duration(seconds=3))
        return report.SerializeToString()

    async with grpc_server(respond, rewrite=without_imports) as server:
        _, log = await attempt(executor, server.address, b'{"kind": "args"}', request='{"kind": "own"}')
    extra = {"@type": "type.googleapis.com/google.protobuf.Duration", "value": "3s"}
    assert json.loads(log) == {"title": "own", "rows": 0, "extra": extra}


@pytest.mark.parametrize(
    ("reflects", "fields", "named"),
    [
        ([], {}, "target.descriptor_set"),
        (["v1"], {"rpc": "reports.v1.Other/Generate"}, "target.rpc"),
        (["v1"], {"rpc": f"{SERVICE}/Print"}, "Generate, Watch"),
        (["v1"], {"rpc": f"{SERVICE}/Watch"}, "streaming"),
        (["v1"], {"request": '{"knid": 1}'}, "knid"),
        (["v1"], {"request": "[]"}, "JSON object"),
        (["v1"], {"descriptor_set": descriptor_set(REPORTS)}, "--include_imports"),
        (["v1"], {"descriptor_set": "////"}, "target.descriptor_set"),
        (["v1"], {"descriptor_set": descriptor_set(FileDescriptorProto(name="a", dependency=["a"]))}, "invalid"),
        (["v1"], {"metadata": {"a": "secret\n"}}, "target.metadata.a"),
        (["v1"], {"plaintext": False}, "target.plaintext"),
    ],
)
async def test_unusable_target_fails_before_the_call(
    executor: GrpcExecutor, reflects: list[str], fields: dict[str, Any], named: str
) -> None:
    async with grpc_server(reflects=reflects) as server:
        outcome, _ = await attempt(executor, server.address, **fields)
    assert (outcome.kind, outcome.status, server.calls) == (OutcomeKind.FAILED, None, [])
    assert named in outcome.detail


async def test_error_status_is_reported_and_not_retried(executor: GrpcExecutor) -> None:
    async def respond(request: Any, context: Any) -> bytes:
        await context.abort(grpc.StatusCode.UNAVAILABLE, "try\nlater")

    async with grpc_server(respond) as server:
        outcome, log = await attempt(executor, server.address)
    assert outcome == Outcome(kind=OutcomeKind.FAILED, status=14, detail="gRPC UNAVAILABLE: try later")
    assert not outcome.is_unconfirmed
    assert (json.loads(log), len(server.calls)) == ({"code": "UNAVAILABLE", "message": "try\nlater"}, 1)


async def test_server_gets_the_deadline_and_the_cancellation(executor: GrpcExecutor) -> None:
    remaining_s: asyncio.Queue[float] = asyncio.Queue()
    ended = asyncio.Event()

    async def respond(request: Any, context: Any) -> bytes:
        remaining_s.put_nowait(context.time_remaining())
        try:
            return await asyncio.Future()
        finally:
            ended.set()

    async with grpc_server(respond) as server, asyncio.timeout(60):
        running = asyncio.create_task(attempt(executor, server.address, timeout_s=600))
        assert 540 < await remaining_s.get() < 610
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running
        await ended.wait()
        outcome, _ = await attempt(executor, server.address, timeout_s=0.2)
        assert outcome.kind == OutcomeKind.TIMED_OUT
        assert outcome.is_unconfirmed or remaining_s.empty()  # On a busy machine, it may time out before the call.


async def test_timeout_does_not_kill_a_starting_converter() -> None:
    executor = GrpcExecutor(EgressRules())
    try:
        async with grpc_server() as server, asyncio.timeout(60):
            await attempt(executor, server.address, timeout_s=0.01)
            started = children()
            assert (await attempt(executor, server.address))[0].kind == OutcomeKind.SUCCEEDED
            assert children() == started
    finally:
        await executor.close()


async def test_tls_verifies_the_name_and_sends_the_client_certificate(executor: GrpcExecutor, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    certificate, key = authority.issue("client")
    ca = {"ca_cert": authority.file.read_text()}
    client = {"client_cert": certificate.read_text(), "client_key": key.read_text()}
    async with grpc_server(credentials=server_credentials(authority, "reports.test", wants_client=True)) as server:

        async def outcome(host: str, tls: dict[str, str]) -> Outcome:
            return (await attempt(executor, f"{host}:{server.port}", plaintext=False, tls=tls))[0]

        assert (await outcome("reports.test", ca | client)).kind == OutcomeKind.SUCCEEDED
        for host, tls in (("other.test", ca | client), ("reports.test", ca), ("reports.test", client)):
            assert (await outcome(host, tls)).kind == OutcomeKind.FAILED
        assert "tls.client_key" in (await outcome("reports.test", client | {"client_key": "junk"})).detail
    assert len(server.calls) == 1


async def test_egress_rules_apply_to_the_resolved_address() -> None:
    async with grpc_server() as server:
        outcome = await attempt_under(EgressRules(deny=parse_networks("127.0.0.0/8")), f"rebound.test:{server.port}")
    assert (outcome.kind, server.calls) == (OutcomeKind.FAILED, [])
    assert "--deny-egress" in outcome.detail


async def test_proxy_variables_are_ignored(executor: GrpcExecutor, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("grpc_proxy", "https_proxy", "http_proxy"):
        monkeypatch.setenv(name, f"http://127.0.0.1:{free_port()}")
    async with grpc_server() as server:
        assert (await attempt(executor, f"reports.test:{server.port}"))[0].kind == OutcomeKind.SUCCEEDED


async def test_call_goes_through_the_proxy_of_the_node(tmp_path: Path) -> None:
    with tinyproxy(tmp_path) as proxy:
        async with grpc_server() as server:
            outcome = await attempt_under(EgressRules(proxy=parse_proxy(proxy.url)), f"reports.test:{server.port}")
        assert outcome.kind == OutcomeKind.SUCCEEDED
        assert f"CONNECT {server.address}" in str(proxy.requests())


@pytest.mark.parametrize("compression", [grpc.Compression.NoCompression, grpc.Compression.Gzip])
async def test_oversized_response_fails(executor: GrpcExecutor, compression: grpc.Compression) -> None:
    async def respond(request: Any, context: Any) -> bytes:
        context.set_compression(compression)
        return Report(title="x" * 5_000_000).SerializeToString()

    async with grpc_server(respond) as server:
        outcome, _ = await attempt(executor, server.address)
    assert (outcome.kind, outcome.status) == (OutcomeKind.FAILED, 8)


async def test_endless_imports_are_not_followed(executor: GrpcExecutor) -> None:
    def with_more_imports(response: Any) -> None:
        name = response.original_request.file_by_filename or "a"
        file = FileDescriptorProto(name=name, dependency=[f"{name}{number}" for number in range(200)])
        response.file_descriptor_response.file_descriptor_proto.append(file.SerializeToString())

    async with grpc_server(rewrite=with_more_imports) as server:
        outcome, _ = await attempt(executor, server.address)
    assert "too many descriptors" in outcome.detail


async def test_endless_frames_are_not_read(executor: GrpcExecutor) -> None:
    async def flood(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"\0\0\0\4\0\0\0\0\0")  # SETTINGS
        with suppress(ConnectionError):
            while True:
                writer.write((b"\0\x40\0\xee\0\0\0\0\0" + bytes(0x4000)) * 16)  # an unknown type, which is ignored
                await writer.drain()
        writer.close()

    async with await asyncio.start_server(flood, "127.0.0.1") as server:
        outcome, _ = await attempt(executor, f"127.0.0.1:{server.sockets[0].getsockname()[1]}")
    assert "more than 16 MiB" in outcome.detail


async def test_response_that_expands_to_gigabytes_is_not_shown_and_the_call_succeeds(executor: GrpcExecutor) -> None:
    """Each two bytes of the response are an empty message with 2,000 fields."""
    file = FileDescriptorProto.FromString(REPORTS.SerializeToString())
    report = file.message_type[1]
    report.field.add(name="all", number=4, type="TYPE_MESSAGE", type_name=".reports.v1.Report", label="LABEL_REPEATED")
    for number in range(5, 2_000):
        report.field.add(name=f"f{number}", number=number, type="TYPE_STRING", label="LABEL_OPTIONAL")

    async def respond(request: Any, context: Any) -> bytes:
        return b"\x22\0" * request.days

    async with grpc_server(respond) as server:
        fields = {"descriptor_set": descriptor_set(file, ANY)}
        outcome, log = await attempt(executor, server.address, b'{"days": 1000000}', **fields)
        assert (outcome.kind, log) == (OutcomeKind.SUCCEEDED, "")
        assert "cannot be shown" in outcome.detail
        assert (await attempt(executor, server.address, **fields))[0].detail is None


@pytest.mark.parametrize("fields", [{}, {"descriptor_set": DESCRIPTORS}])
async def test_call_that_never_connected_is_unsent(executor: GrpcExecutor, fields: dict[str, Any]) -> None:
    refused, _ = await attempt(executor, f"127.0.0.1:{free_port()}", **fields)
    async with grpc_server() as server:
        no_tls, _ = await attempt(executor, server.address, plaintext=False, **fields)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        timed_out, _ = await attempt(executor, f"127.0.0.1:{silent.getsockname()[1]}", timeout_s=0.5, **fields)
    assert [(one.kind, one.is_unsent) for one in (refused, no_tls, timed_out)] == [
        ("failed", True),
        ("failed", True),
        ("timed_out", True),
    ]


async def test_call_whose_connection_breaks_is_not_unsent(executor: GrpcExecutor) -> None:
    received = asyncio.Event()

    async def respond(request: Any, context: Any) -> bytes:
        received.set()
        return await asyncio.Future()

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(65536):
            writer.write(data)

    # A server that stops may answer first, so a relay cuts the connection.
    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        server_reader, server_writer = await asyncio.open_connection("127.0.0.1", server.port)
        copies = [asyncio.create_task(copy(*ends)) for ends in ((reader, server_writer), (server_reader, writer))]
        await received.wait()
        for one in copies:
            one.cancel()
        writer.transport.abort()
        server_writer.transport.abort()

    async with grpc_server(respond) as server, await asyncio.start_server(relay, "127.0.0.1", 0) as front:
        outcome, _ = await attempt(executor, f"127.0.0.1:{front.sockets[0].getsockname()[1]}")
    assert (outcome.kind, outcome.is_unsent, outcome.is_unconfirmed) == ("failed", False, True)
