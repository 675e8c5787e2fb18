"""The client's call that creates many jobs at once."""

from __future__ import annotations

import secrets
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from httpapi.client.client_requests import Calls, Json
from httpapi.client.errors import Unreachable
from httpapi.wire.operations import NDJSON


class BatchCalls(Calls):
    """A part of Client; each may raise a ClientError."""

    async def create_jobs(
        self, drafts: Sequence[Mapping[str, Any] | bytes], *, idempotency_key: str | None = None
    ) -> list[Json]:
        """Create many jobs in one request, 10,000 and 32 MiB at most; answers a verdict for each, in order: `line`
        (from 1), `status`, and what `create_job` answers, or the `problem` of one that was refused. Drafts that are
        bytes are sent as they are, a line each; blank ones have no verdict. The same key and drafts again make no
        second ones."""
        lines = [draft if isinstance(draft, bytes) else msgspec.json.encode(draft) for draft in drafts]
        headers = {"Content-Type": NDJSON, "Idempotency-Key": idempotency_key or secrets.token_hex(16)}
        answer = await self._transport.send("POST", "/v1/jobs:batch", headers=headers, content=b"\n".join(lines))
        try:
            return [dict(msgspec.json.decode(line)) for line in answer.body.splitlines() if line]
        except (msgspec.DecodeError, TypeError, ValueError):
            raise Unreachable(["what answers there is not Horae, or it broke off"], definite=False) from None
