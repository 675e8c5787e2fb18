"""A real gRPC server for the service reports.v1.Reports, which only its descriptors make known to a client."""

import base64
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

import grpc
from google.protobuf import any_pb2, descriptor_pool, duration_pb2, message_factory, text_format
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet
from grpc_reflection.v1alpha import reflection, reflection_pb2

SERVICE = "reports.v1.Reports"
RPC = f"{SERVICE}/Generate"
_REPORTS = """
name: "reports.proto" package: "reports.v1" syntax: "proto3" dependency: "google/protobuf/any.proto"
message_type {
  name: "Request"
  field { name: "kind" number: 1 type: TYPE_STRING label: LABEL_OPTIONAL }
  field { name: "days" number: 2 type: TYPE_INT32 label: LABEL_OPTIONAL }
}
message_type {
  name: "Report"
  field { name: "title" number: 1 type: TYPE_STRING label: LABEL_OPTIONAL }
  field { name: "rows" number: 2 type: TYPE_INT32 label: LABEL_OPTIONAL }
  field { name: "extra" number: 3 type: TYPE_MESSAGE type_name: ".google.protobuf.Any" label: LABEL_OPTIONAL }
}
service {
  name: "Reports"
  method { name: "Generate" input_type: ".reports.v1.Request" output_type: ".reports.v1.Report" }
  method { name: "Watch" input_type: ".reports.v1.Request" output_type: ".reports.v1.Report" server_streaming: true }
}
"""
ANY, DURATION = (FileDescriptorProto.FromString(each.DESCRIPTOR.serialized_pb) for each in (any_pb2, duration_pb2))
REPORTS = text_format.Parse(_REPORTS, FileDescriptorProto())
_POOL = descriptor_pool.DescriptorPool()
for _file in (ANY, DURATION, REPORTS):
    _POOL.Add(_file)
Request, Report = (
    message_factory.GetMessageClass(_POOL.FindMessageTypeByName(f"reports.v1.{name}")) for name in ("Request", "Report")
)

Respond = Callable[[Any, Any], Awaitable[bytes]]
"""Returns the serialized response, given the request and the call's context."""


def descriptor_set(*files: FileDescriptorProto) -> str:
    return base64.encodebytes(FileDescriptorSet(file=files).SerializeToString()).decode()


@dataclass
class Server:
    """A running server, and the request and metadata of each call that it has received."""

    port: int = 0
    calls: list[tuple[Any, dict[str, Any]]] = field(default_factory=list)

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"


async def _report(request: Any, context: Any) -> bytes:
    return Report(title=request.kind, rows=request.days).SerializeToString()


@asynccontextmanager
async def grpc_server(
    respond: Respond = _report,
    *,
    reflects: Iterable[str] = ("v1",),
    rewrite: Callable[[Any], None] = lambda response: None,
    credentials: grpc.ServerCredentials | None = None,
) -> AsyncIterator[Server]:
    """Serve on loopback. `reflects` are the versions of reflection, and `rewrite` may change its responses."""
    running, servicer = Server(), reflection.aio.ReflectionServicer([SERVICE], _POOL)

    async def generate(request: Any, context: Any) -> bytes:
        running.calls.append((request, dict(context.invocation_metadata())))
        return await respond(request, context)

    async def reflect(requests: Any, context: Any) -> AsyncIterator[bytes]:
        async for response in servicer.ServerReflectionInfo(requests, context):
            rewrite(response)
            yield response.SerializeToString()

    reflecting = grpc.stream_stream_rpc_method_handler(reflect, reflection_pb2.ServerReflectionRequest.FromString)
    services = {f"grpc.reflection.{name}.ServerReflection": {"ServerReflectionInfo": reflecting} for name in reflects}
    services[SERVICE] = {"Generate": grpc.unary_unary_rpc_method_handler(generate, Request.FromString)}
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler(*item) for item in services.items()])
    address = "127.0.0.1:0"
    running.port = server.add_secure_port(address, credentials) if credentials else server.add_insecure_port(address)
    await server.start()
    try:
        yield running
    finally:
        await server.stop(None)
