"""The HTTP examples, applied with the CLI and run by a node."""

from __future__ import annotations

from pathlib import Path

from tests.support.examples import run_example
from tests.support.node.http_sink import Sink, sink

__all__ = ["sink"]


async def test_http_example(tmp_path: Path, sink: Sink) -> None:
    address = {"https://billing.example.com/reports": sink.url}
    result = await run_example("http", tmp_path, address, secrets={"billing-token": "s3cret-token"})
    result.assert_succeeded()
    assert sink.seen[0]["Authorization"] == "Bearer s3cret-token"
    assert result.log.endswith("done")
