"""The live client classifies failures as definite or indefinite."""

import pytest

from chaos.live.http import NodeHttp, open_session
from chaos.workload.requests import NodeUnreachable
from tests.support.dying_server import dying_server


@pytest.mark.parametrize("method", ["PUT", "DELETE", "POST"])
async def test_failure_after_sending_is_indefinite(method: str) -> None:
    """Regression: aiohttp retried a PUT whose node was killed, and the refused retry was reported as definite."""
    async with dying_server() as address, open_session() as session:
        node = NodeHttp(session, f"http://{address}")
        with pytest.raises(NodeUnreachable) as failure:
            await node.request(method, "/v1/jobs/a", body={})
        assert not failure.value.definite
        with pytest.raises(NodeUnreachable) as failure:
            await node.request(method, "/v1/jobs/a", body={})
        assert failure.value.definite
