"""Check that this member can call the API of the others, which it needs for run logs and history files."""

import asyncio
from collections.abc import Callable, Mapping

from httpapi.formats.problem import PeerUnreachable
from httpapi.framework.forwarding import Peers
from node.interface.explanations import Finding, warning

PROBE_EVERY_S = 15.0
RETRY_EVERY_S = 2.0
REMEDY = "Check its --advertise-http, the names in its certificate, and the firewall."


class ApiProbe:
    """A background check, so that no diagnosis waits for a member. `addresses` returns the live members' APIs."""

    def __init__(self, peers: Peers, addresses: Callable[[], Mapping[str, str]]) -> None:
        self._peers, self._addresses = peers, addresses
        self._results: dict[str, Finding | None] = {}

    @property
    def findings(self) -> list[Finding]:
        return [finding for finding in self._results.values() if finding is not None]

    async def run(self) -> None:
        while True:
            await asyncio.sleep(RETRY_EVERY_S if self.findings else PROBE_EVERY_S)
            await self.probe()

    async def probe(self) -> None:
        """Call every other member once, and update `findings`."""
        others = dict(self._addresses())
        own = others.pop(self._peers.node, None)
        self._results = {node: self._results.get(node) for node in others}

        async def update(node: str) -> None:  # A member that hangs must not keep another's outdated finding alive.
            self._results[node] = await self._call(node, others[node], own)

        await asyncio.gather(*map(update, others))

    async def _call(self, node: str, address: str, own: str | None) -> Finding | None:
        failed = f"Node {self._peers.node} cannot call the API of {node} at {address}"
        if address == own:
            return warning("api_unreachable", f"{failed}, which is its own address.", REMEDY, node)
        try:
            response = await self._peers.request("GET", address, "/healthz", unreachable=f"{failed}.")
        except PeerUnreachable as error:
            detail = getattr(getattr(error.__cause__, "certificate_error", None), "verify_message", None)
            return warning("api_unreachable", f"{failed}: {detail}." if detail else str(error), REMEDY, node)
        if response.status >= 500:
            return warning("api_unreachable", f"{failed}: it responds with {response.status}.", REMEDY, node)
        return None
