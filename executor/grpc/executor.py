"""The executor for gRPC targets. It imports grpcio when it runs its first attempt."""

import asyncio
from collections.abc import Awaitable, Callable

from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink
from executor.base.pacing import CURRENT_TEAM
from executor.base.resolver import Resolver
from executor.grpc import library
from executor.grpc.conversion import Converters
from executor.grpc.validation import check_grpc
from executor.http.dialer import Dialer
from executor.http.egress import EgressRules
from executor.http.tls import TlsContexts, tls_settings
lazy from executor.grpc.call import call

CALLS_MAX = 64
"""Concurrent gRPC attempts per node. Each may hold a whole response and its descriptors in memory."""


class GrpcExecutor:
    """Runs gRPC targets. It can be created outside an event loop, but must be used in only one."""

    def __init__(self, rules: EgressRules, resolver: Resolver | None = None) -> None:
        self._rules = rules
        self._dialer = Dialer(rules, resolver)
        self._tls = TlsContexts()
        self._converters = Converters()
        self._call: Callable[..., Awaitable[Outcome]] | None = None

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        # The values of secrets were not known when the job was validated.
        for path, message in check_grpc(assignment.target, self._rules.allow_link_local):
            return Outcome.failure(f"invalid target: {path} {message}")
        try:
            await self._tls.get(CURRENT_TEAM.get(), tls_settings(assignment.target), True)  # gRPC would not say why
        except ValueError as error:
            return Outcome.failure(f"invalid target: {error}")
        try:
            self._call = self._call or await asyncio.to_thread(_import_call)
            return await self._call(assignment, output, self._dialer, self._converters)
        except Exception as error:  # An unexpected library error must fail the attempt, not the node.
            return Outcome(kind=OutcomeKind.FAILED, detail=f"the call failed: {type(error).__name__}")

    async def close(self) -> None:
        self._dialer.close()
        await self._converters.close()


def _import_call() -> Callable[..., Awaitable[Outcome]]:
    library.load()
    return call
