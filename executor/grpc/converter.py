"""The converter process: the only code that parses untrusted protobuf descriptors and messages (see conversion.py)."""

import json
import resource
import signal
import sys
from graphlib import TopologicalSorter
from typing import Any

import msgspec
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from google.protobuf.descriptor import Descriptor, MethodDescriptor
from google.protobuf.message import DecodeError
from grpc_reflection.v1alpha.reflection_pb2 import ServerReflectionRequest, ServerReflectionResponse

from executor.base.output_limits import TAIL_BYTES_MAX
from executor.base.text import one_line
from executor.grpc.conversion import CPU_S_MAX, LENGTH_BYTES, MEMORY_BYTES_MAX, Conversion, Converted, frame

JSON_BYTES_MAX = 1024 * 1024
"""A longer response loses its middle, because each running call holds its JSON in the node's memory."""
REQUEST_BYTES_MAX = JSON_BYTES_MAX


class _Rejected(Exception):
    """The conversion is impossible. The message is the attempt's detail."""


class _NeedsReflection(Exception):
    """The server must answer the serialized reflection requests in `args` first."""


class _Schema:
    """The descriptors of one conversion."""

    def __init__(self, conversion: Conversion) -> None:
        self._is_reflected = conversion.descriptor_set is None
        self._source = "server reflection" if self._is_reflected else "target.descriptor_set"
        self._asked = {query for query, _ in conversion.reflected}
        self._pool = descriptor_pool.DescriptorPool()
        try:
            files = {file.name: file for file in _files(conversion)}
            if missing := sorted({name for file in files.values() for name in file.dependency} - set(files)):
                raise self._missing(f"the imported file {missing[0]}", "file_by_filename", missing)
            for name in TopologicalSorter({name: file.dependency for name, file in files.items()}).static_order():
                self._pool.Add(files[name])
        except (DecodeError, TypeError, ValueError) as error:
            raise _Rejected(f"{self._source} has invalid descriptors: {error}") from None

    def method(self, rpc: str) -> MethodDescriptor:
        service, _, name = rpc.partition("/")
        try:
            methods = self._pool.FindServiceByName(service).methods_by_name
        except KeyError:
            raise self._missing(f"the service {service} of target.rpc", "file_containing_symbol", [service]) from None
        if name not in methods:
            raise _Rejected(f"target.rpc: {service} has no method {name}; use one of {', '.join(methods)}")
        method: MethodDescriptor = methods[name]
        if method.client_streaming or method.server_streaming:
            raise _Rejected(f"target.rpc: {rpc} is a streaming method; only unary methods can be called")
        return method

    def FindMessageTypeByName(self, name: str) -> Descriptor:  # noqa: N802
        """Look up the type in a google.protobuf.Any, as json_format expects of a descriptor pool."""
        try:
            found: Descriptor = self._pool.FindMessageTypeByName(name)
        except KeyError:
            raise self._missing(f"the message type {name}", "file_containing_symbol", [name]) from None
        return found

    def _missing(self, what: str, query_field: str, names: list[str]) -> Exception:
        if not self._is_reflected:
            return _Rejected(f"target.descriptor_set lacks {what}; build it with protoc --include_imports")
        queries = [ServerReflectionRequest(**{query_field: name}).SerializeToString() for name in names]
        if queries[0] in self._asked:
            return _Rejected(f"server reflection does not know {what}; check the name, or set target.descriptor_set")
        return _NeedsReflection(*queries)


def _files(conversion: Conversion) -> list[descriptor_pb2.FileDescriptorProto]:
    if conversion.descriptor_set is not None:
        return list(descriptor_pb2.FileDescriptorSet.FromString(conversion.descriptor_set).file)
    return [
        descriptor_pb2.FileDescriptorProto.FromString(file)
        for _, response in conversion.reflected
        for file in ServerReflectionResponse.FromString(response).file_descriptor_response.file_descriptor_proto
    ]


def _convert(conversion: Conversion) -> bytes:
    schema: Any = _Schema(conversion)
    method = schema.method(conversion.rpc)
    if conversion.is_response:
        response = message_factory.GetMessageClass(method.output_type).FromString(conversion.data)
        value = json_format.MessageToDict(response, always_print_fields_with_no_presence=True, descriptor_pool=schema)
        return json.dumps(value, ensure_ascii=False, indent=2).encode() + b"\n"
    request, value = message_factory.GetMessageClass(method.input_type)(), json.loads(conversion.data)
    if value is not None:
        if not isinstance(value, dict) and method.input_type.file.package != "google.protobuf":
            raise _Rejected(f"the request (target.request or args) must be a JSON object for {method.input_type.name}")
        try:
            json_format.ParseDict(value, request, descriptor_pool=schema)
        except json_format.ParseError as error:
            raise _Rejected(f"the request (target.request or args) is invalid: {error}") from None
    if request.ByteSize() > REQUEST_BYTES_MAX:
        raise _Rejected(f"the request is larger than {REQUEST_BYTES_MAX} bytes")
    return request.SerializeToString()


def _shortened(data: bytes) -> Converted:
    """Cut a long response. A request always fits."""
    if len(data) <= JSON_BYTES_MAX:
        return Converted(data=data)
    kept = data[: JSON_BYTES_MAX - TAIL_BYTES_MAX] + data[-TAIL_BYTES_MAX:]
    return Converted(data=kept, cut_bytes=len(data) - len(kept))


def _respond(conversion: Conversion) -> Converted:
    try:
        return _shortened(_convert(conversion))
    except _NeedsReflection as needed:
        return Converted(queries=list(needed.args))
    except MemoryError:
        raise
    except Exception as error:  # protobuf reports unusable descriptors and messages with many exception types
        return Converted(error=one_line(str(error)))


def main() -> None:
    """Serve conversions on standard input and output until the node closes them."""
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    while length := int.from_bytes(sys.stdin.buffer.read(LENGTH_BYTES)):
        conversion = msgspec.msgpack.decode(sys.stdin.buffer.read(length), type=Conversion)
        signal.setitimer(signal.ITIMER_PROF, CPU_S_MAX)  # SIGPROF ends the process, even inside C code
        sys.stdout.buffer.write(frame(_respond(conversion)))
        sys.stdout.buffer.flush()


if __name__ == "__main__":
    main()
