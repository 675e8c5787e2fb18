"""The runner's adaptive limit against a real gRPC server. The clock advances only between rounds of calls."""

import asyncio
from copy import replace
from typing import Any

import grpc
import msgspec
import pytest

from executor.grpc.executor import GrpcExecutor
from executor.http.egress import EgressRules
from node.runner.attempts import Attempts
from node.runner.concurrency_limit import FIRST_CALL_ALONE_S, WINDOW_INITIAL
from statemachine.model.targets import GrpcTarget
from tests.support.executor.grpc_server import ANY, REPORTS, RPC, descriptor_set, grpc_server
from tests.support.node.runner import NO_SECRETS, Clock, RecordingSink, claimed

pytestmark = pytest.mark.slow
OK = grpc.StatusCode.OK


async def calls_per_round(executor: GrpcExecutor, codes: list[grpc.StatusCode]) -> list[int]:
    """Answer each round of a backlog with the next code, and return how many calls the server received in each."""
    sink, clock, counts = RecordingSink(), Clock(), list[int]()
    attempts = Attempts(
        slots=100,
        kind_slots={},
        start_report_after_s=1.0,
        clock=clock,
        executors={"grpc": executor},
        sink=sink,
        logs=sink,
        may_start=lambda: True,
        secrets=NO_SECRETS,
    )

    async def respond(request: Any, context: Any) -> bytes:
        context.set_code(codes[len(counts)])
        return b""

    async with grpc_server(respond) as server, asyncio.timeout(60):
        target = GrpcTarget(
            address=server.address, rpc=RPC, plaintext=True, descriptor_set=descriptor_set(REPORTS, ANY)
        )
        definition = replace(
            claimed("", target).definition,
            target=msgspec.to_builtins(target),
            destination=target.canonical_destination(),
        )
        attempts.take([replace(claimed(f"r{number}"), definition=definition) for number in range(100)])
        for _ in codes:
            attempts.step()
            while len(attempts):
                sink.has_ended.clear()
                await sink.has_ended.wait()
            counts.append(len(server.calls) - sum(counts))
            clock.now_s += 2 * FIRST_CALL_ALONE_S
    return counts


async def test_limit_grows_with_answers_and_ignores_refusals() -> None:
    executor = GrpcExecutor(EgressRules())
    try:
        for code in (OK, grpc.StatusCode.INVALID_ARGUMENT):
            counts = await calls_per_round(executor, [code] * 4)
            assert counts[0] == 1 and WINDOW_INITIAL <= counts[-1] < 64, (code, counts)
        for code in (grpc.StatusCode.RESOURCE_EXHAUSTED, grpc.StatusCode.UNAVAILABLE):
            counts = await calls_per_round(executor, [code] * 4 + [OK] * 2)
            assert counts[1:5] == [WINDOW_INITIAL] * 4 and counts[5] > WINDOW_INITIAL, (code, counts)
    finally:
        await executor.close()
