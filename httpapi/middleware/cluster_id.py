"""The header with which a client notices that an address now leads to another cluster."""

from aiohttp import web
from aiohttp.typedefs import Handler

from httpapi.formats.problem import SAFE_METHODS, WrongCluster
from httpapi.framework.routing import SCHEDULER
from node.base.worker_protocol import CLUSTER_ID_HEADER
from node.interface.errors import Unavailable


@web.middleware
async def same_cluster(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Reject a request for another cluster. This precedes authentication, whose failure would hide the cause."""
    expected = request.headers.get(CLUSTER_ID_HEADER)
    if expected and expected != (actual := request.app[SCHEDULER].cluster.cluster_id):
        if actual:
            raise WrongCluster(f"This node belongs to cluster {actual!a}, but the client expects {expected[:64]!a}.")
        if request.method not in SAFE_METHODS:  # The node could found a cluster while the write waits.
            raise Unavailable("This node has not joined a cluster yet; nothing was changed.")
    return await handler(request)


async def add_cluster_id(request: web.Request, response: web.StreamResponse) -> None:
    """Handle aiohttp's on_response_prepare signal."""
    if cluster_id := request.app[SCHEDULER].cluster.cluster_id:
        response.headers[CLUSTER_ID_HEADER] = cluster_id
