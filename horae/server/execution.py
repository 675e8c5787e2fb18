"""The settings and start-up steps for running attempts, which `horae serve` and `horae worker` share."""

import contextlib
import gc
import logging
import os
import socket
from collections.abc import AsyncIterator, Iterator, Mapping
from dataclasses import dataclass, field, fields, replace
from hashlib import blake2b
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path

from executor.base import open_files
from executor.base.interface import Executor
from executor.base.output_limits import ATTEMPT_LOG_MIB_DEFAULT
from executor.base.owner import Owner
from executor.http.egress import EgressRules, parse_networks
from executor.http.proxy import parse_proxy
from executor.process.allow_list import Allowed, parse_mounts, parse_users
from executor.process.mounts import check_mounts
from executor.process.users import check_switching
from executor.registry import build_executors
from node.base.config import (
    AHEAD_DEFAULT,
    GC_THRESHOLDS,
    SHUTDOWN_TIMEOUT_S_DEFAULT,
    SLOTS_DEFAULT,
    ConfigError,
    NodeConfig,
    check_otel_endpoint,
    split_address,
)
from node.telemetry.log_format import set_up_logging
lazy from node.runner.tracing import AttemptTracer

CONTAINER_SLOTS_DEFAULT = 32
"""Concurrent containers per node. Each costs memory and Docker start-up time."""
HEAVY_SLOTS_DEFAULT = 256
HEAVY_KINDS = ("command", "grpc", "kubernetes")
"""Target types that get only HEAVY_SLOTS_DEFAULT of the default slots, because a waiting attempt is expensive."""
API_FILES_MAX, OTHER_FILES_MAX = 4_096, 1_024
"""File descriptors that HTTP attempts leave for the API's connections, and for everything else."""
PRIVATE_SETTINGS = ("data_dir", "kubeconfig", "_file", "_key", "_store")
"""The endings of the names of the settings whose paths jobs must not reach."""
LOG_LEVELS = ("debug", "info", "warning", "error")
LOG_FORMATS = ("text", "json")

logger = logging.getLogger(__name__)


class StartError(Exception):
    """The process cannot start. The message is a one-line reason."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ExecutionSettings:
    """Settings of a process that runs attempts. Each field is documented by the option of the same name."""

    slots: int | None = None
    container_slots: int = CONTAINER_SLOTS_DEFAULT
    command_slots: int | None = None
    tags: Mapping[str, str] = frozendict()
    ahead: int = AHEAD_DEFAULT
    callback_url: str | None = None
    otel_endpoint: str | None = None
    allow_link_local: bool = False
    allow_egress: str = ""
    deny_egress: str = ""
    proxy: str | None = field(default=None, repr=False)
    no_proxy: str = ""
    proxy_resolves_names: bool = False
    allow_aws_identity: str = ""
    allow_commands: bool = False
    docker_socket: str | None = None
    allow_host_network: bool = False
    kubernetes: bool = False
    kubeconfig: Path | None = None
    allow_users: str = ""
    allow_mounts: str = ""
    attempt_log_mib: int = ATTEMPT_LOG_MIB_DEFAULT
    shutdown_timeout: float = SHUTDOWN_TIMEOUT_S_DEFAULT
    stop_attempts_on_exit: bool = False
    log_level: str = "info"
    log_format: str = "text"

    def execution_config(self, node: str) -> NodeConfig:
        """Return the configuration of a node without addresses. The default container limit is capped at `slots`."""
        slots, containers = SLOTS_DEFAULT if self.slots is None else self.slots, self.container_slots
        if containers == CONTAINER_SLOTS_DEFAULT:
            containers = min(containers, slots)
        heavy = dict.fromkeys(HEAVY_KINDS, HEAVY_SLOTS_DEFAULT) if self.slots is None else {}
        commands = {} if self.command_slots is None else {"command": self.command_slots}
        return NodeConfig(
            node=node,
            http="",
            raft="",
            callback_url=self.callback_url,
            slots=slots,
            ahead=self.ahead,
            kind_slots={"container": containers} | heavy | commands,
            connections_max=connections_max(),
            tags=self.tags,
            attempt_log_mib=self.attempt_log_mib,
            shutdown_timeout_s=self.shutdown_timeout,
            stop_attempts_on_exit=self.stop_attempts_on_exit,
        )

    def check_execution(self) -> None:
        """Raise ConfigError for an invalid Docker socket, allow-list, Kubernetes access or tracing endpoint."""
        if self.docker_socket is not None:
            socket_path(self.docker_socket)
        if self.allowed_users() and not self.allow_commands:
            raise ConfigError("allow-users: requires --allow-commands")
        if self.allowed_mounts() and self.docker_socket is None:
            raise ConfigError("allow-mounts: requires --docker-socket")
        check_otel_endpoint(self.otel_endpoint)
        if self.kubernetes or self.kubeconfig is not None:
            _check_kubernetes(self.kubeconfig)

    def allowed_users(self) -> tuple[Allowed, ...]:
        with blaming("allow-users", ConfigError):
            return parse_users(self.allow_users)

    def allowed_mounts(self) -> tuple[Allowed, ...]:
        with blaming("allow-mounts", ConfigError):
            return parse_mounts(self.allow_mounts)

    def private_paths(self) -> list[Path]:
        """Return the files and directories that hold secrets or jobs' data."""
        values = (getattr(self, item.name) for item in fields(self) if item.name.endswith(PRIVATE_SETTINGS))
        return [Path(value) for value in values if isinstance(value, str | Path) and Path(value).exists()]

    def _egress_rules(self, *, allow_loopback: bool) -> EgressRules:
        """Return the rules and the proxy for targets and notifications. Raises ConfigError."""
        with blaming("allow_egress", ConfigError):
            allow = parse_networks(self.allow_egress)
        with blaming("deny_egress", ConfigError):
            deny = parse_networks(self.deny_egress)
        rules = EgressRules(
            allow_link_local=self.allow_link_local, allow_loopback=allow_loopback, allow=allow, deny=deny
        )
        if not self.proxy:
            return rules
        try:
            return replace(
                rules, proxy=parse_proxy(self.proxy, self.no_proxy, resolves_names=self.proxy_resolves_names)
            )
        except ValueError as error:
            raise ConfigError(str(error)) from None

    @property
    def runs_processes(self) -> bool:
        return self.allow_commands or self.docker_socket is not None


def connections_max() -> int:
    """Return the number of connections to HTTP targets that the limit on open files allows."""
    files = open_files.highest_limit()
    return max(files - min(API_FILES_MAX, files // 2) - min(OTHER_FILES_MAX, files // 4), 1)


@contextlib.asynccontextmanager
async def open_executors(
    settings: ExecutionSettings, rules: EgressRules, data_dir: Path | None, node: str
) -> AsyncIterator[dict[str, Executor]]:
    """Yield the enabled executors by target type, and close them afterwards. Raises StartError."""
    try:
        owner = Owner.of(data_dir, node) if data_dir is not None and settings.runs_processes else None
    except OSError as error:
        raise StartError(f"cannot use {error.filename or data_dir}: {error.strerror}") from None
    with blaming("allow-users", StartError):
        check_switching(settings.allowed_users(), settings.private_paths())
    with blaming("allow-mounts", StartError):
        sockets = [Path(socket_path(settings.docker_socket))] if settings.docker_socket else []
        check_mounts(settings.allowed_mounts(), settings.private_paths() + sockets)
    executors = build_executors(
        rules=rules,
        aws_identity_teams=settings.allow_aws_identity.replace(",", " ").split(),
        connections_max=min(connections_max(), max(settings.slots or 0, SLOTS_DEFAULT)),
        allow_commands=settings.allow_commands,
        docker_socket=None if settings.docker_socket is None else socket_path(settings.docker_socket),
        allow_host_network=settings.allow_host_network,
        kubernetes=settings.kubernetes,
        kubeconfig=settings.kubeconfig,
        users=settings.allowed_users(),
        mounts=settings.allowed_mounts(),
        owner=owner,
        attempt_log_mib=settings.attempt_log_mib,
    )
    try:
        yield executors
    finally:
        for executor in executors.values():
            await executor.close()


@contextlib.contextmanager
def blaming(setting: str, kind: type[Exception]) -> Iterator[None]:
    """Convert a ValueError to `kind`, with the name of the setting."""
    try:
        yield
    except ValueError as error:
        raise kind(f"{setting}: {error}") from None


def set_up_process(settings: ExecutionSettings, node: str) -> AttemptTracer | None:
    """Configure logging, the garbage collector and open files, and return the tracer, if any. Raises ConfigError."""
    set_up_logging(node=node, level=settings.log_level, log_format=settings.log_format)
    gc.set_threshold(*GC_THRESHOLDS)
    _raise_open_files(settings.slots or SLOTS_DEFAULT)
    return open_tracer(settings.otel_endpoint, node)


def _raise_open_files(slots: int) -> None:
    open_files.raise_limit()
    if connections_max() < slots:
        logger.warning(
            "the hard limit of %d open files allows only %d concurrent HTTP calls, although there are %d slots; "
            "raise it to %d (`ulimit -Hn`, or LimitNOFILE in systemd)",
            open_files.highest_limit(),
            connections_max(),
            slots,
            slots + API_FILES_MAX + OTHER_FILES_MAX,
        )


def open_tracer(endpoint: str | None, node: str) -> AttemptTracer | None:
    """Return a tracer for the OTLP receiver at `endpoint`, if any, without connecting yet. Raises ConfigError."""
    if endpoint is None:
        return None
    try:
        from node.runner import tracing
    except ModuleNotFoundError as missing:
        if not str(missing.name).startswith("opentelemetry"):
            raise
        raise ConfigError(
            "otel-endpoint: requires the 'otel' extra; in the Horae checkout, run: pip install '.[otel]'"
        ) from None
    return tracing.tracer_of(tracing.sender_to(endpoint), node=node, version=version("horae"))


def host_id(data_dir: Path) -> str:
    """Return an ID of this machine and data directory that stays the same across restarts and reboots."""
    machine = b""
    with contextlib.suppress(OSError):
        machine = Path("/etc/machine-id").read_bytes()
    place = os.fsencode(f"{socket.gethostname()}:{data_dir.resolve()}")
    return blake2b(machine + place, digest_size=8).hexdigest()


def bind_http(address: str, purpose: str, backlog: int | None = None) -> socket.socket:
    """Bind the address of the `--http` option. Raises StartError."""
    host, port = split_address("http", address)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return socket.create_server((host, port), family=family, backlog=backlog, dualstack_ipv6=host == "::")
    except OSError as error:
        reason = error.strerror or error
        raise StartError(f"cannot listen for {purpose} on {address}: {reason}; choose another --http") from None


def socket_path(address: str) -> str:
    """Return the path of a Docker socket given as `unix:///path` or `/path`. Raises ConfigError.

    Remote engines are rejected because containers left there by a dead node could not be cleaned up.
    """
    path = address.removeprefix("unix://")
    if not path.startswith("/"):
        raise ConfigError(f"docker_socket {address!r}: must be a Unix socket, such as unix:///var/run/docker.sock")
    return path


def _check_kubernetes(kubeconfig: Path | None) -> None:
    if find_spec("kubernetes_asyncio") is None:
        raise ConfigError("kubernetes: requires an extra; run `pip install '.[kubernetes]'` in the Horae checkout")
    if kubeconfig is None and "KUBERNETES_SERVICE_HOST" not in os.environ:
        raise ConfigError("kubernetes: this process is not in a pod and has no service account; use --kubeconfig FILE")
    if kubeconfig is not None and not os.access(kubeconfig, os.R_OK):
        raise ConfigError(f"kubeconfig: cannot read {kubeconfig}; check the path and its permissions")
