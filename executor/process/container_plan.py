"""Build the name, labels and create request of a container attempt."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from executor.base.environment import attempt_variables
from executor.base.interface import Assignment
from executor.base.owner import Owner
from executor.process.validation import Mount, check_container, parse_mount

MIB = 1024 * 1024
NANO = 1_000_000_000
PIDS_MAX = 4096
"""Processes and threads per container, so that a fork bomb cannot take down the node."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ContainerPlan:
    name: str
    image: str
    pull: str
    memory_mb: int | None
    uses_host_network: bool
    mounts: tuple[Mount, ...]
    registry_auth: str | None = field(repr=False)
    """USER:PASSWORD."""
    given: Mapping[str, str] = field(repr=False)
    """The job's own variables."""
    body: Mapping[str, Any] = field(repr=False)
    """The body of the engine's create request, without the image and the mounts."""


def plan_container(assignment: Assignment, owner: Owner) -> ContainerPlan:
    """Return the container to create. Raises ValueError for an invalid target."""
    target = assignment.target
    for path, message in check_container(target):
        raise ValueError(f"{path} {message}")
    given = target.get("env") or {}
    environment = given | attempt_variables(assignment)
    return ContainerPlan(
        # A cluster that was restored from another's backup has the same run ids and tokens.
        name=f"horae-{assignment.run_id}-{assignment.fence_token}-{owner.instance}",
        image=target["image"],
        pull=target.get("pull") or "missing",
        memory_mb=target.get("memory_mb"),
        uses_host_network=target.get("network") == "host",
        mounts=tuple(map(parse_mount, target.get("mounts") or ())),
        registry_auth=target.get("registry_auth"),
        given=given,
        body={
            "Entrypoint": list(target.get("entrypoint") or ()) or None,
            "Cmd": list(target.get("command") or ()) or None,
            "Env": [f"{name}={value}" for name, value in environment.items()],
            "User": target.get("user") or "",
            "WorkingDir": target.get("workdir") or "",
            "Labels": _labels(assignment, owner),
            "Tty": False,
            "OpenStdin": False,
            "HostConfig": dict(_host_config(target)),
        },
    )


def _labels(assignment: Assignment, owner: Owner) -> dict[str, str]:
    return owner.labels | {
        "horae.supervisor": owner.supervisor,
        "horae.run_id": assignment.run_id,
        "horae.job_id": assignment.job_id,
        "horae.attempt": str(assignment.attempt),
        "horae.fence_token": str(assignment.fence_token),
    }


def _host_config(target: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    yield "LogConfig", {"Type": "none"}  # Horae keeps the output; the engine's copy would be unbounded
    yield "RestartPolicy", {"Name": "no"}
    yield "PidsLimit", PIDS_MAX
    if (network := target.get("network")) is not None:
        yield "NetworkMode", network
    if (cpu := target.get("cpu")) is not None:
        yield "NanoCpus", round(cpu * NANO)
    if (memory_mb := target.get("memory_mb")) is not None:
        yield "Memory", memory_mb * MIB
        yield "MemorySwap", memory_mb * MIB  # memory plus swap, so no swap
