"""The settings of a supervisor, which it receives as JSON on its command line."""

from dataclasses import dataclass, field
from pathlib import Path

from executor.base.open_files import original_limit
from executor.base.output_limits import ATTEMPT_LOG_MIB_DEFAULT
from executor.base.owner import Owner
from executor.process.allow_list import Allowed
from executor.process.command import CommandDriver
from executor.process.container import ContainerDriver
from executor.process.docker import DockerClient
from executor.process.driver import ProcessDriver


@dataclass(frozen=True, kw_only=True, slots=True)
class Settings:
    """A supervisor runs containers if it has a `docker_socket`, and commands otherwise."""

    owner: Owner
    docker_socket: str | None = None
    allow_host_network: bool = False
    users: tuple[Allowed, ...] = ()
    mounts: tuple[Allowed, ...] = ()
    attempt_log_mib: int = ATTEMPT_LOG_MIB_DEFAULT
    open_files: int = field(default_factory=original_limit)
    """The node's soft limit before it raised it."""

    @property
    def kind(self) -> str:
        return "command" if self.docker_socket is None else "container"

    @property
    def socket(self) -> Path:
        return Path(self.owner.directory, f"{self.kind}.{self.owner.supervisor}.sock")

    @property
    def error_log(self) -> Path:
        """The file that receives the supervisor's standard error. It stays empty unless the supervisor has a bug."""
        return Path(self.owner.directory, "errors.log")

    def driver(self) -> ProcessDriver:
        if self.docker_socket is None:
            return CommandDriver(self.owner, self.users)
        engine = DockerClient(self.docker_socket)
        return ContainerDriver(engine, self.owner, allow_host_network=self.allow_host_network, mounts=self.mounts)
