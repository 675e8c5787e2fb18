"""The route through which stateless workers connect. Its protocol is internal (node/base/worker_protocol.py)."""

from __future__ import annotations

from aiohttp import web

from httpapi.web import scopes
from httpapi.web.routing import Routes
from httpapi.wire.websocket import WebSocketChannel
from node.base.worker_protocol import CONNECT_PATH, WORKER_FRAME_BYTES_MAX
from node.interface.access import CALLER
from node.interface.errors import Malformed
from node.service.scheduler import Scheduler

route = Routes(tag="cluster")


@route("GET", CONNECT_PATH, role="worker", scope=scopes.in_handler)
async def connect(api: Scheduler, request: web.Request) -> web.StreamResponse:
    """Connect a worker."""
    caller, transport = CALLER.get(), request.transport
    # Compression would let a small frame cost much time, and pongs would be written without back-pressure.
    socket = web.WebSocketResponse(max_msg_size=WORKER_FRAME_BYTES_MAX, compress=False, autoping=False, autoclose=False)
    if caller is None or transport is None or not socket.can_prepare(request):
        raise Malformed("This path accepts only WebSocket connections from `horae worker`.")
    try:
        await socket.prepare(request)
    except ConnectionError:
        raise Malformed("The worker closed the connection.") from None
    await api.workers.serve(WebSocketChannel(socket, transport.abort), caller.caller_id)
    return socket
