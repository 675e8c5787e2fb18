"""The CLI and the SDK stay with one cluster, and a context follows its members."""

from collections.abc import Awaitable, Callable, Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from horae.cli.main import main
from horae.cli.support.contexts import contexts_path, read_contexts
from horae_sdk import Client, NoQuorum, WrongCluster
from node.interface.errors import Unavailable
from tests.support.httpapi.threaded import Server, serve_in_thread

JOB: Any = {"name": "beat", "schedule": "@every 5s", "target": {"type": "noop"}}
CREATE = ("job", "create", "--name", "beat", "--schedule", "@every 5s", "--noop")


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    with serve_in_thread() as server:
        enter(server, "first")
        yield server


def enter(node: Server, cluster_id: str) -> None:
    node.backend.log.status_changes["cluster_id"] = cluster_id


def run(*arguments: str, exit_code: int = 0, **environment: str) -> str:
    result = CliRunner(env=environment).invoke(main, arguments, catch_exceptions=False)
    assert result.exit_code == exit_code, result.output
    return result.output


def job_count(node: Server) -> int:
    with Client(node.address) as client:
        return len(client.jobs()["items"])


@pytest.mark.slow
@pytest.mark.parametrize(("cluster_id", "error"), [("second", WrongCluster), ("", NoQuorum)])
def test_client_writes_nothing_to_a_node_that_left_its_cluster(node: Server, cluster_id: str, error: Any) -> None:
    with Client(node.address, retry_s=0) as client:
        client.jobs()
        enter(node, cluster_id)
        with pytest.raises(error) as raised:
            client.create_job(JOB)
    assert raised.value.definite and job_count(node) == 0


def test_client_fails_over_to_its_own_cluster(node: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    with serve_in_thread() as other:
        enter(other, "second")
        monkeypatch.setenv("HORAE_CLUSTER_ID", "first")
        with Client(f"{other.address},{node.address}") as client:
            client.create_job(JOB)
        monkeypatch.delenv("HORAE_CLUSTER_ID")
        assert (job_count(node), job_count(other)) == (1, 0)


def test_context_refuses_another_cluster_until_it_is_accepted(node: Server) -> None:
    run("context", "set", "prod", "--server", node.address)
    run("job", "list")
    enter(node, "second")
    assert "horae context accept-cluster prod" in run(*CREATE, exit_code=1)
    run(*CREATE, "--server", node.address, exit_code=1)
    run("job", "list", HORAE_CLUSTER_ID="second")
    assert job_count(node) == 0
    assert "different_clusters" in run("doctor", exit_code=1)
    run("context", "accept-cluster")
    run(*CREATE)
    enter(node, "first")
    run("job", "list", exit_code=1)


def test_context_works_if_its_cluster_id_cannot_be_stored(node: Server) -> None:
    run("context", "set", "prod", "--server", node.address)
    contexts_path().with_name("clusters").touch()
    run(*CREATE)


def test_contexts_that_list_the_members_follow_removals_and_additions(node: Server) -> None:
    def servers() -> list[tuple[str, ...]]:
        return [context.servers for context in read_contexts(contexts_path()).known.values()]

    n1, n2, balancer = node.address, "http://127.0.0.2:1", "http://127.0.0.3:1"
    node.backend.open_session(n1.removeprefix("http://"))
    node.backend.add_peer("n2").open_session(n2.removeprefix("http://"))
    for name, listed in {"all": f"{n1},{n2}", "one": n2, "balanced": balancer}.items():
        run("context", "set", name, "--server", listed)
    run("cluster", "remove", "n2")
    assert servers() == [(n1,), (n1,), (balancer,)]
    run("cluster", "add", "n2", "--raft", "127.0.0.1:7101")
    assert servers() == [(n1, n2), (n1, n2), (balancer,)]


def test_add_waits_for_a_moved_node_and_the_context_gets_its_new_address(
    node: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    moved = node.backend.add_peer("n2")
    node.backend.open_session(node.address.removeprefix("http://"))
    moved.open_session("127.0.0.2:1", "127.0.0.2:2")
    moved.expire_session()
    run("context", "set", "prod", "--server", node.address)
    add = ("cluster", "add", "n2", "--raft", "127.0.0.5:2")
    with monkeypatch.context() as patch:
        patch.setattr("horae.cli.cluster.nodes.STARTING_S", 0)
        assert "not running" in run(*add, exit_code=1)
    assert "waiting" not in run("cluster", "add", "n2", "--raft", "127.0.0.2:2")

    polls = count()

    async def connect_later(status: Callable[..., Awaitable[Any]], **options: Any) -> Any:
        poll = next(polls)
        if poll == 0:
            raise Unavailable("The node that responds is starting too.")
        if poll == 3:
            moved.open_session("127.0.0.5:1", "127.0.0.5:2")
        return await status(**options)

    node.backend.intercept("cluster.status", connect_later)
    run(*add)
    assert "http://127.0.0.5:1" in read_contexts(contexts_path()).known["prod"].servers
