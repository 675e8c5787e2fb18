"""Compare the replicas on disk. The nodes are killed first, so only durable state counts."""

from bench.harness.api import Api
from node.launcher.cluster import LocalCluster
from statemachine.reader import StateReader
from tests.support.cluster.conditions import until

ATTEMPTS = 10


async def digests_at_one_index(cluster: LocalCluster, api: Api) -> dict[str, str]:
    """Kill all nodes and return each one's state digest at the same applied index. The cluster stays down.

    Sessions are renewed constantly, so the nodes may die at different indexes. In that case, restart them and retry.
    """
    states: dict[str, tuple[int, str]] = {}
    for _ in range(ATTEMPTS):
        await until("equal applied indices", lambda: _equal_indices(cluster, api), 30)
        await cluster.kill(*cluster.places)
        states = {name: _index_and_digest(cluster, name) for name in cluster.places}
        if len({index for index, _ in states.values()}) == 1:
            return {name: digest for name, (_, digest) in states.items()}
        cluster.start(*cluster.places)
        await cluster.wait_ready(*cluster.places)
    raise AssertionError(f"the nodes never stopped at the same index: {states}")


async def _equal_indices(cluster: LocalCluster, api: Api) -> bool:
    views = [await api.call("GET", "/v1/cluster?consistency=local", node=name) for name in cluster.places]
    return len({view["applied_index"] for view in views}) == 1


def _index_and_digest(cluster: LocalCluster, name: str) -> tuple[int, str]:
    reader = StateReader(str(cluster.places[name].data_dir / "db"))
    try:
        with reader.read_view() as view:
            return view.applied_index(), view.digest()
    finally:
        reader.close()
