"""What a client of the live cluster takes for done, for not done, and for unknown."""

from __future__ import annotations

import pytest

from chaos.live.http import NodeHttp, open_session
from chaos.workload.requests import NodeUnreachable
from tests.support.dying_server import dying_server


@pytest.mark.parametrize("method", ["PUT", "DELETE", "POST"])
async def test_a_request_that_left_may_have_been_done(method: str) -> None:
    """Found live: a PUT whose node was killed was repeated by the library, to nobody, and taken for not done."""
    async with dying_server() as address, open_session() as session:
        node = NodeHttp(session, f"http://{address}")
        with pytest.raises(NodeUnreachable) as gone:
            await node.ask(method, "/v1/jobs/a", body={})
        assert not gone.value.definite
        with pytest.raises(NodeUnreachable) as gone:
            await node.ask(method, "/v1/jobs/a", body={})
        assert gone.value.definite
