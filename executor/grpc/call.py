"""One unary gRPC call, on a channel of its own. Messages are opaque bytes here; conversion.py converts them."""

import asyncio
import re
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any

import grpc
import msgspec

from executor.base.environment import attempt_metadata
from executor.base.interface import Assignment, Outcome, OutcomeKind, OutputSink
from executor.base.output_limits import TAIL_BYTES_MAX
from executor.base.pacing import write_paced
from executor.base.text import one_line
from executor.grpc.conversion import Conversion, Converted, Converters
from executor.grpc.tunnel import Tunnel
from executor.grpc.validation import BINARY_SUFFIX, decode_base64
from executor.http.dialer import Dialer
from executor.http.urls import endpoint_of, parse_url

RESPONSE_BYTES_MAX = 4 * 1024 * 1024
"""The usual limit of gRPC clients. It applies after decompression too."""
REFLECTED_BYTES_MAX = 2 * 1024 * 1024
REFLECTION_REQUESTS_MAX = 100
DECODE_TIMEOUT_S = 30.0
"""Time to convert a response, including the wait for a converter. The call has succeeded by then."""
REFLECTION_PATHS = tuple(f"/grpc.reflection.{name}.ServerReflection/ServerReflectionInfo" for name in ("v1", "v1alpha"))
CHANNEL_OPTIONS = (
    ("grpc.enable_retries", 0),  # also disables transparent retries
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),  # no connection or backoff is shared with other attempts
    ("grpc.enable_channelz", 0),
    ("grpc.max_receive_message_length", RESPONSE_BYTES_MAX),
    ("grpc.http2.bdp_probe", 0),  # keeps the receive window small, so unread messages cannot pile up
    ("grpc.primary_user_agent", "Horae"),
)

_TUNNEL_PREFIX = re.compile(r"^failed to connect to all addresses; last error: \w+: |unix-abstract:[\w-]+:? ?")

Metadata = list[tuple[str, str | bytes]]


class _Failed(Exception):
    """A failure without a status of the called method. The message is the attempt's detail."""


async def call(assignment: Assignment, output: OutputSink, dialer: Dialer, converters: Converters) -> Outcome:
    """Run the attempt of a valid target. The outcome's status is the gRPC status code, if the method was called."""
    target = assignment.target
    host, port, *_ = endpoint_of(parse_url(f"https://{target['address']}"))
    async with Tunnel(partial(dialer.connect, host, port)) as tunnel, _channel(tunnel.address, target) as channel:
        messages = _Messages(channel, target, converters)
        try:
            response = await _send(assignment, channel, messages)
        except TimeoutError:
            detail = f"no response within {assignment.timeout_s:g} s"
            return Outcome(kind=OutcomeKind.TIMED_OUT, detail=detail, is_unsent=_never_connected(channel, tunnel))
        except _Failed as error:
            return Outcome.failure(tunnel.error or str(error), is_unsent=_never_connected(channel, tunnel))
        except grpc.aio.AioRpcError as error:
            is_unsent = _never_connected(channel, tunnel)
            is_unconfirmed = not is_unsent and _is_cut_off(channel, tunnel, error.code())
            outcome = await _failed(error, output) if tunnel.error is None else Outcome.failure(tunnel.error)
            return replace(outcome, is_unsent=is_unsent, is_unconfirmed=is_unconfirmed)
        return await _succeeded(messages, response, output)


def _is_cut_off(channel: grpc.aio.Channel, tunnel: Tunnel, code: grpc.StatusCode) -> bool:
    """Return whether a deadline, a reset stream or a broken connection ended the call, and not the method itself."""
    # The channel can still be ready for a moment after it has failed the call.
    is_open = tunnel.is_connected and channel.get_state() is grpc.ChannelConnectivity.READY
    is_broken = code is grpc.StatusCode.UNAVAILABLE and not is_open
    return is_broken or code in (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED)


def _never_connected(channel: grpc.aio.Channel, tunnel: Tunnel) -> bool:
    """Return whether no connection opened, or the only one never became ready. A later break leaves the channel idle.

    The status cannot tell, because a server may send UNAVAILABLE, with any text, after it has done the work.
    """
    states = (grpc.ChannelConnectivity.CONNECTING, grpc.ChannelConnectivity.TRANSIENT_FAILURE)
    return (tunnel.dials > 0 and not tunnel.has_connected) or (tunnel.dials <= 1 and channel.get_state() in states)


async def _send(assignment: Assignment, channel: grpc.aio.Channel, messages: _Messages) -> bytes:
    target, loop = assignment.target, asyncio.get_running_loop()
    deadline_s = loop.time() + assignment.timeout_s
    async with asyncio.timeout_at(deadline_s):
        text = target.get("request")
        request = await messages.convert(assignment.args if text is None else text.encode(), is_response=False)
    method: Any = channel.unary_unary(f"/{target['rpc']}")
    return await method(request.data, metadata=_metadata(assignment), timeout=deadline_s - loop.time()) or b""


async def _failed(error: grpc.aio.AioRpcError, output: OutputSink) -> Outcome:
    code = error.code()
    await write_paced(msgspec.json.encode({"code": code.name, "message": error.details()}) + b"\n", output.write)
    kind = OutcomeKind.TIMED_OUT if code is grpc.StatusCode.DEADLINE_EXCEEDED else OutcomeKind.FAILED
    return Outcome(kind=kind, status=code.value[0], detail=one_line(_describe(error)))


async def _succeeded(messages: _Messages, response: bytes, output: OutputSink) -> Outcome:
    """Log the response. The call has succeeded even if that fails, and a retry would repeat its work."""
    detail = None
    try:
        async with asyncio.timeout(DECODE_TIMEOUT_S):
            converted = await messages.convert(response, is_response=True)
    except (_Failed, TimeoutError) as error:
        detail = one_line(f"the response cannot be shown as JSON: {str(error) or 'timed out'}")
    else:
        await _write(converted, output)
    return Outcome(kind=OutcomeKind.SUCCEEDED, status=grpc.StatusCode.OK.value[0], detail=detail)


async def _write(response: Converted, output: OutputSink) -> None:
    rest = response.data
    if response.cut_bytes:
        await write_paced(rest[:-TAIL_BYTES_MAX], output.write)
        output.skip(response.cut_bytes)
        rest = rest[-TAIL_BYTES_MAX:]
    await write_paced(rest, output.write)


def _channel(destination: str, target: Mapping[str, Any]) -> grpc.aio.Channel:
    options = [*CHANNEL_OPTIONS, ("grpc.default_authority", target["address"])]  # also the name that TLS verifies
    if target.get("plaintext"):
        return grpc.aio.insecure_channel(destination, options)
    tls = target.get("tls") or {}
    pems = [text.encode() if (text := tls.get(name)) else None for name in ("ca_cert", "client_key", "client_cert")]
    return grpc.aio.secure_channel(destination, grpc.ssl_channel_credentials(*pems), options)


def _job_metadata(target: Mapping[str, Any]) -> Metadata:
    return [
        (key.lower(), (decode_base64(value) or b"") if key.lower().endswith(BINARY_SUFFIX) else value)
        for key, value in (target.get("metadata") or {}).items()
    ]


def _metadata(assignment: Assignment) -> Metadata:
    own = attempt_metadata(assignment)
    return [*(item for item in _job_metadata(assignment.target) if item[0] not in own), *own.items()]


def _describe(error: grpc.aio.AioRpcError) -> str:
    reason = _TUNNEL_PREFIX.sub("", error.details() or "")
    hint = " (if the server does not use TLS, set target.plaintext)" if "WRONG_VERSION_NUMBER" in reason else ""
    return f"gRPC {error.code().name}{hint}: {reason}".removesuffix(": ")


class _Messages:
    """Converts the messages of one call, and asks the server for the descriptors that the converter needs."""

    def __init__(self, channel: grpc.aio.Channel, target: Mapping[str, Any], converters: Converters) -> None:
        self._channel = channel
        self._target = target
        self._converters = converters
        self._descriptor_set = decode_base64(target.get("descriptor_set") or "") or None
        self._reflected: list[tuple[bytes, bytes]] = []
        self._paths = list(REFLECTION_PATHS)

    async def convert(self, data: bytes, *, is_response: bool) -> Converted:
        """Convert the JSON request to protobuf, or the protobuf response to JSON. Raises _Failed."""
        while True:
            converted = await self._converters.convert(
                Conversion(
                    rpc=self._target["rpc"],
                    data=data,
                    is_response=is_response,
                    descriptor_set=self._descriptor_set,
                    reflected=self._reflected,
                )
            )
            if converted.error is not None:
                raise _Failed(converted.error)
            if not converted.queries:
                return converted
            for query in converted.queries:
                self._reflected.append((query, await self._reflect(query)))
                size = sum(len(response) for _, response in self._reflected)
                if size > REFLECTED_BYTES_MAX or len(self._reflected) > REFLECTION_REQUESTS_MAX:
                    raise _Failed("server reflection returns too many descriptors; set target.descriptor_set")

    async def _reflect(self, query: bytes) -> bytes:
        """Send one request on a reflection stream of its own, which on the wire is a unary call."""
        while self._paths:
            method: Any = self._channel.unary_unary(self._paths[0])
            try:
                return await method(query, metadata=_job_metadata(self._target)) or b""
            except grpc.aio.AioRpcError as error:
                if error.code() is not grpc.StatusCode.UNIMPLEMENTED:
                    raise _Failed(f"server reflection failed: {_describe(error)}") from None
            del self._paths[0]
        raise _Failed("the server does not support reflection; enable it, or set target.descriptor_set")
