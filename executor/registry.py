"""Which executor runs which kind of target."""

from __future__ import annotations

from executor.base.interface import Executor
from executor.base.owner import Owner
from executor.http.egress import EgressRules
from executor.http.executor import HttpExecutor
from executor.noop import NoopExecutor
from executor.process.command import CommandExecutor
from executor.process.container import ContainerExecutor
from executor.process.docker import DockerClient

NOBODY = Owner(cluster="", node="", incarnation="")
"""For executors of kinds that leave nothing behind."""
_REMEDIES = {
    "command": "this node runs no commands: start it with --allow-commands",
    "container": "this node runs no containers: start it with --docker-socket",
}


def build_executors(
    *,
    allow_link_local: bool = False,
    rules: EgressRules | None = None,
    allow_commands: bool = False,
    docker_socket: str | None = None,
    allow_host_network: bool = False,
    owner: Owner = NOBODY,
) -> dict[str, Executor]:
    """One executor a target type that this node runs. They open nothing before their first run; close each one when
    the node stops. `owner` names the node among all clusters, and this start of it."""
    executors: dict[str, Executor] = {
        "http": HttpExecutor(allow_link_local=allow_link_local, rules=rules),
        "noop": NoopExecutor(),
    }
    if allow_commands:
        executors["command"] = CommandExecutor(owner)
    if docker_socket is not None:
        executors["container"] = ContainerExecutor(
            DockerClient(docker_socket), owner, allow_host_network=allow_host_network
        )
    return executors


def describe_missing(kind: str) -> str:
    """Why a run of a kind that has no executor here failed, and what to do about it."""
    return _REMEDIES.get(kind, f"this node cannot run targets of type {kind}")
