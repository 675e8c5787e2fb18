"""TLS setup for tests."""

from pathlib import Path

from horae.server.settings import ServeSettings
from horae.server.tls import NodeTls


def tls_of(folder: Path, **files: Path) -> NodeTls:
    """Build the TLS setup from these files as `horae serve` does."""
    settings = ServeSettings(
        data_dir=folder,
        node_id="n1",
        http="127.0.0.1:8101",
        raft="127.0.0.1:7101",
        peers={"n1": "127.0.0.1:7101"},
        cluster_secret_file=folder / "secret",
        **files,  # type: ignore[arg-type]
    )
    return NodeTls.of(settings, lambda: 0)
