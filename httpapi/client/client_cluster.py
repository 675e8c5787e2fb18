"""The client's calls about the cluster: its nodes, who leads them, and a backup of it."""

from __future__ import annotations

from collections.abc import AsyncIterator

from httpapi.client.client_requests import Calls, Json, query_of


class ClusterCalls(Calls):
    """A part of Client; each may raise a ClientError."""

    async def cluster(self, *, consistency: str | None = None) -> Json:
        return await self._json("GET", "/v1/cluster", query=query_of(consistency=consistency))

    async def transfer_leadership(self, *, to: str | None = None) -> Json:
        """Hand the leadership to that node, or to the one that has most of the log; answers the leader after it."""
        return await self._json("POST", "/v1/cluster:transfer", body={} if to is None else {"to": to})

    async def drain(self, *, node: str | None = None, undo: bool = False) -> Json:
        """Let a node (the one that answers, if none is named) take no more claims and buckets, or again; answers it."""
        return await self._json("POST", "/v1/cluster:drain", body={"node": node, "undo": undo})

    async def add_member(self, node: str, *, raft: str) -> Json:
        """Give a vote to a node that runs, listens on `raft` and has caught up; answers the `members` then."""
        return await self._json("POST", "/v1/cluster/members", body={"node": node, "raft": raft})

    async def remove_member(self, node: str) -> Json:
        """Take the vote from a node, dead or alive; answers the `members` then."""
        return await self._json("DELETE", "/v1/cluster/members", query=query_of(node=node))

    def backup(self) -> AsyncIterator[bytes]:
        """The bytes of a backup (`horae cluster backup`)."""
        return self._transport.stream("/v1/cluster/snapshot")
