"""Rotate the keys of a running test cluster."""

from node.launcher.cluster import LocalCluster
from tests.support.cluster.cli import horae


async def rotate_keys(cluster: LocalCluster, *flags: str) -> None:
    """Run `horae cluster keys rotate` and assert that it succeeds.

    The nodes share one secret file, so nothing is copied. If a member is down, pass "--nodes" with the others.
    """
    server = ",".join(cluster.urls[name] for name in cluster.running)
    code, output = await horae(
        *(
            "cluster",
            "keys",
            "rotate",
            "--cluster-secret-file",
            str(cluster.secret_file),
            "--server",
            server,
            "--timeout",
            "60",
            *flags,
        )
    )
    assert code == 0, output
