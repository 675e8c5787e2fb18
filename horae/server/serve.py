"""Start-up and shutdown of a node.

    start:  validate settings, bind the API port, Raft process, state reader, runtime, API
    stop:   drain the runtime (the API keeps serving), API, executors, Raft process

If the node process or the Raft process dies, the node exits and its supervisor restarts both. If the database is
damaged, the node restarts itself and rebuilds it first (see rebuild.py).
"""

import asyncio
import contextlib
import logging
import os
import random
import signal
import socket
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from importlib.metadata import version
from pathlib import Path

import uvloop
from aiohttp import web

from executor.base import watchdog
from executor.base.interface import Executor
from executor.grpc import library as grpc_library
from executor.http.dialer import Dialer
from executor.http.webhook import WebhookSender
from horae.server.api_probe import ApiProbe
from horae.server.audit_stream import AuditStream, check_destination
from horae.server.bind_policy import open_probes
from horae.server.event_loop import new_loop, on_unhandled_exception
from horae.server.execution import StartError, bind_http, host_id, open_executors, set_up_process
from horae.server.joining import MembershipRequest, node_files
from horae.server.local_workers import LocalWorkers
from horae.server.needed_keys import check_required_keys
from horae.server.raft_process import OnUpgrade, check_halted, command_line, start_raft_process
from horae.server.rebuild import DamageHandler, DatabaseDamaged, record_alarms, wait_for_rebuild
from horae.server.sd_notify import Notifier
from horae.server.settings import ServeSettings
from horae.server.tls import NodeTls
from horae.server.upgrade import UpgradeStatus
from httpapi.aiohttp_adapter import verify_aiohttp
from httpapi.app import build_app, build_unavailable_app
from httpapi.framework.forwarding import PEERS, Peers
from httpapi.middleware.authorization import Access
from httpapi.server import BACKLOG, serving
from httpapi.sso.config import read_providers
from httpapi.sso.sign_on import SignOn
from node.alerts.sender import AlertSender
from node.archive.folder import FOLDER_NAME, ArchiveFolder
from node.archive.store import open_archive_bucket
from node.base.clock import SystemClock
from node.base.config import ConfigError, split_address
from node.base.keyring import KeyFile, KeyringError
from node.base.s3 import S3Store
from node.composition import Node, NodeDependencies, compose
from node.cron.schedule import pin_tzdata
from node.cron.zones import load_all_zones
from node.explain.member import check_dependencies
from node.interface.errors import Rebuilding
from node.runlogs.local import LogFolder
from node.runlogs.remote import open_log_store
from node.runlogs.store import RunLogs
from node.service.backups.scheduled import BackupSchedule
from node.service.backups.stores import open_backup_store
from node.service.core.base import Identity
from node.session.lag import CpuWaits
from node.telemetry.metrics import unavailable_metrics
from raftlog.base.config import MIB, RaftConfig
from raftlog.base.cpu_wait import CpuWait
from raftlog.base.errors import LogError, LogHalted
from raftlog.ipc.client import LogClient
from raftlog.process import EXIT_UNSUPPORTED_VERSION, database_path
from raftlog.storage.crash_handler import on_database_crash
from statemachine.reader import StateReader
lazy from httpapi.grpc.server import serving_grpc
lazy from httpapi.sso.provider import Provider
lazy from node.runner.tracing import AttemptTracer

LOGS_NAME = "logs"
API_CLOSE_S = 2.0
"""Grace period for requests in progress at shutdown."""

logger = logging.getLogger(__name__)


class StoppedEarly(Exception):
    """The node received a stop signal during start-up."""


class RaftProcessExited(Exception):
    """The Raft process exited unexpectedly. Its own log gives the reason."""


class InvariantViolated(Exception):
    """An invariant was violated. The node exits so that it can be restarted."""


def run_node(settings: ServeSettings, on_listening: Callable[[], None] | None = None) -> int:
    """Run a node until SIGTERM or SIGINT. Return 0 after a clean shutdown, or 1 after a failure.

    Return EXIT_UNSUPPORTED_VERSION if this release does not support the cluster version.
    Blocks and installs signal handlers. Raises ConfigError for invalid settings or an incompatible aiohttp.
    Calls `on_listening` once the API accepts requests.
    """
    settings.validate()
    asyncio.run(verify_aiohttp())
    _log_store(settings)
    _archive_bucket(settings)
    _backup_schedule(settings)
    check_destination(settings.audit_log)
    providers = read_providers(settings.sso_config) if settings.sso_config else []
    sign_on = SignOn([Provider(config, SystemClock().wall_ms) for config in providers])
    keys = _key_file(settings)
    tls = NodeTls.of(settings, SystemClock().wall_ms)
    tracer = set_up_process(settings, settings.node_id)
    try:
        uvloop.run(_serve(settings, keys, tracer, tls, sign_on, on_listening), loop_factory=new_loop)
    except StoppedEarly:
        return 0
    except StartError as error:
        logger.critical("%s", error)
        return 1
    except (LogHalted, RaftProcessExited, DatabaseDamaged) as error:
        logger.critical("node %s is exiting: %s", settings.node_id, error)
        return EXIT_UNSUPPORTED_VERSION if isinstance(error, LogHalted) else 1
    except Exception:
        logger.critical("node %s is exiting after an internal error", settings.node_id, exc_info=True)
        return 1
    return 0


async def _serve(
    settings: ServeSettings,
    keys: KeyFile,
    tracer: AttemptTracer | None,
    tls: NodeTls,
    sign_on: SignOn,
    on_listening: Callable[[], None] | None,
) -> None:
    stop_requested = asyncio.Event()
    damage = _damage_handler(settings, stop_requested)
    notifier = Notifier.from_environment(os.environ, pid=os.getpid())
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop_requested.set)
    async with AsyncExitStack() as stack:
        # The port is bound first, to report a conflict early.
        listening = stack.enter_context(bind_http(settings.http, "the API", BACKLOG))
        stack.enter_context(damage.watching())
        if damage.pending is not None:
            await _rebuild(settings, damage, listening, tls, notifier, stop_requested)
        async with UpgradeStatus(settings, listening, tls, notifier) as upgrade:
            log = await stack.enter_async_context(_raft_process(settings, stop_requested, upgrade.report))
        damage.raft_pid = log.process_id
        reader = StateReader(str(database_path(settings.data_dir)), map_bytes=settings.map_bytes)
        stack.callback(reader.close)
        stack.callback(reader.raise_if_damaged)  # Damage found in a callback stops the node with another error.
        executors = await stack.enter_async_context(
            open_executors(settings, settings.egress_rules(), settings.data_dir, settings.node_id)
        )
        sender = WebhookSender(rules=settings.egress_rules())
        stack.push_async_callback(sender.close)
        alerts = AlertSender(Dialer(settings.egress_rules()), settings.smtp_url)
        stack.callback(alerts.close)
        if tracer is not None:
            stack.push_async_callback(asyncio.to_thread, tracer.close)
        node = _compose(settings, keys, log, reader, executors, sender, alerts, tracer, tls, _cpu_waits(stack, log))
        step_max_s = watchdog.STEP_MAX_S * settings.timeout_scale
        stack.enter_context(watchdog.watching(node.runtime.runner.report_stall, step_max_s))
        local_workers = LocalWorkers(settings, node.service.tokens)
        node.runtime.add_loop("gateway", local_workers.run)
        node.runtime.add_shutdown_step(local_workers.stop)
        audit_metrics = _stream_audit_log(stack, settings, node, log, reader)
        for provider in sign_on.providers:
            stack.callback(asyncio.create_task(provider.run()).cancel)
        app = build_app(
            node.service,
            node=settings.node_id,
            address=settings.http,
            advertised=settings.advertised_http,
            proxy=settings.reverse_proxy(),
            version=version("horae"),
            access_log=settings.access_log,
            access=Access(requires_tokens=settings.requires_tokens, open_probes=open_probes(settings.open)),
            sign_on=sign_on,
            requests_per_s=settings.requests_per_s,
            peer_tls=tls.peers,
            more_metrics=lambda: tls.expiry.metrics_text() + audit_metrics(),
        )
        # The probe shares the API's client, and so keeps the members' addresses resolved for forwarded requests.
        api_probe = ApiProbe(app[PEERS], node.service.cluster.node_addresses)
        node.runtime.add_loop("diagnosis", api_probe.run)
        membership = MembershipRequest(
            settings=settings, log=log, cluster=node.service.cluster, peers=app[PEERS], keys=keys, clock=SystemClock()
        )
        node.runtime.add_loop("membership", membership.run)
        node.runtime.conditions.add(lambda: [*api_probe.findings, *tls.expiry.findings(settings.node_id)])
        await stack.enter_async_context(serving(app, listening, close_s=API_CLOSE_S, tls=tls.listener))
        await _start_grpc(stack, settings, app, tls)
        reloading = asyncio.create_task(tls.watch_files())
        stack.callback(reloading.cancel)
        logger.info("node %s: API listening on %s", settings.node_id, settings.node_config().own_url)
        if on_listening is not None:
            on_listening()
        notifying = asyncio.create_task(notifier.run(node.service.cluster.ready))
        stack.callback(notifying.cancel)
        recording = asyncio.create_task(record_alarms(log, reader, settings.data_dir))
        stack.callback(recording.cancel)
        with damage.watching():  # restart at once, without waiting for requests and executors
            await _run_runtime(node, log, stop_requested, notifier)


def _stream_audit_log(
    stack: AsyncExitStack, settings: ServeSettings, node: Node, log: LogClient, reader: StateReader
) -> Callable[[], bytes]:
    """Stream the audit log, if configured, until `stack` is closed. Return the source of the stream's metrics."""
    if settings.audit_log is None:
        return bytes
    monotonic = SystemClock().monotonic
    stream = AuditStream(settings.audit_log, settings.data_dir, reader, lambda: log.status.cluster_id, monotonic)
    node.runtime.add_loop("audit", stream.run)
    stream.report_to(node.runtime.conditions, settings.node_id)
    stack.push_async_callback(stream.close)
    return stream.metrics_text


async def _start_grpc(stack: AsyncExitStack, settings: ServeSettings, app: web.Application, tls: NodeTls) -> None:
    """Serve the gRPC API, if configured, until `stack` is closed. Raises StartError."""
    if (address := settings.grpc_listen) is None:
        return
    grpc_library.load()
    server = serving_grpc(app, *split_address("grpc-listen", address), close_s=API_CLOSE_S, key_pair=tls.key_pair)
    try:
        await stack.enter_async_context(server)
    except OSError as error:
        reason = error.strerror or error
        raise StartError(f"cannot listen for gRPC on {address}: {reason}; choose another --grpc-listen") from None
    logger.info("node %s: gRPC API listening on %s", settings.node_id, address)


def _damage_handler(settings: ServeSettings, stop_requested: asyncio.Event) -> DamageHandler:
    try:
        damage = DamageHandler(settings.data_dir, stop_requested)
        if settings.bootstrap and damage.pending is None:
            _check_not_nested(settings.data_dir.resolve())
    except OSError as error:
        raise StartError(f"cannot read the data directory {settings.data_dir}: {error.strerror}") from None
    on_database_crash(settings.data_dir, damage.restart)
    return damage


def _check_not_nested(data_dir: Path) -> None:
    """Raise StartError instead of founding an empty cluster when a backup was restored one level too high."""
    misplaced = database_path(data_dir.parent)
    if not database_path(data_dir).exists() and os.path.exists(misplaced / "data.mdb"):  # noqa: PTH110 - never raises
        raise StartError(
            f"refusing to start a new cluster in {data_dir}, because its parent is a Horae data directory; if you "
            f"restored a backup there, move {misplaced} into {data_dir}, and otherwise choose another data_dir"
        )


async def _rebuild(
    settings: ServeSettings,
    damage: DamageHandler,
    listening: socket.socket,
    tls: NodeTls,
    notifier: Notifier,
    stop_requested: asyncio.Event,
) -> None:
    """Run only the Raft process, and reject all requests, until the new database has joined the cluster."""
    assert damage.pending is not None
    async with AsyncExitStack() as stack:
        app = build_unavailable_app(lambda _: Rebuilding(), partial(unavailable_metrics, is_rebuilding=True))
        await stack.enter_async_context(serving(app, listening.dup(), close_s=API_CLOSE_S, tls=tls.listener))
        log = await stack.enter_async_context(_raft_process(settings, stop_requested))
        notifying = asyncio.create_task(notifier.run(lambda: str(Rebuilding())))
        stack.callback(notifying.cancel)
        if await wait_for_rebuild(log, settings.data_dir, damage.pending, stop_requested):
            return
    if stop_requested.is_set():
        raise StoppedEarly
    raise RaftProcessExited(f"the Raft process exited ({log.end}); see its log messages above")


async def _run_runtime(node: Node, log: LogClient, stop_requested: asyncio.Event, notifier: Notifier) -> None:
    """Run the node's runtime until it has drained. Raises if a component fails."""
    work = asyncio.create_task(node.runtime.run())
    draining = asyncio.create_task(_drain_on_stop(node, stop_requested, notifier))
    asyncio.get_running_loop().set_exception_handler(lambda _, context: on_unhandled_exception(work, context))
    try:
        await asyncio.wait((work, log.closed), return_when=asyncio.FIRST_COMPLETED)
        if not work.done():
            await log.close()
            raise RaftProcessExited(f"the Raft process exited ({log.end}); see its log messages above")
        if work.cancelled():
            raise InvariantViolated("unhandled exception; see the log above")
        work.result()
    finally:
        draining.cancel()
        work.cancel()
        with contextlib.suppress(asyncio.CancelledError, Exception):
            await work


async def _drain_on_stop(node: Node, stop_requested: asyncio.Event, notifier: Notifier) -> None:
    """Drain the runtime on a stop signal, including one that arrived before the runtime existed."""
    await stop_requested.wait()
    notifier.notify_stopping()
    node.runtime.stop()


def _key_file(settings: ServeSettings) -> KeyFile:
    """Open the cluster secret file. Raises ConfigError."""
    try:
        keys = KeyFile(settings.cluster_secret_file, SystemClock().monotonic)
    except KeyringError as error:
        raise ConfigError(str(error)) from None
    assert keys.keyring is not None
    check_required_keys(settings.data_dir, keys.keyring, settings.cluster_secret_file)
    return keys


def _cpu_waits(stack: AsyncExitStack, log: LogClient) -> CpuWaits:
    """Watch the threads that run the event loops of both processes."""
    node, raft = CpuWait(), CpuWait()
    stack.callback(node.close)
    stack.callback(raft.close)
    node.watch(os.getpid(), main_only=True)
    assert log.process_id is not None
    raft.watch(log.process_id, main_only=True)
    return lambda: (node.seconds(), raft.seconds())


def _compose(
    settings: ServeSettings,
    keys: KeyFile,
    log: LogClient,
    reader: StateReader,
    executors: dict[str, Executor],
    sender: WebhookSender,
    alerts: AlertSender,
    tracer: AttemptTracer | None,
    tls: NodeTls,
    cpu_waits: CpuWaits,
) -> Node:
    log_store, bucket = _log_store(settings), _archive_bucket(settings)
    own = tls.own
    dependencies = NodeDependencies(
        log=log,
        reader=reader,
        executors=executors,
        logs=_logs(settings, log_store),
        archive_folder=ArchiveFolder(settings.data_dir / FOLDER_NAME),
        archive_bucket=bucket,
        archive_transport=Peers(settings.node_id, tls.peers).archive_request,
        sender=sender,
        alerts=alerts,
        clock=SystemClock(),
        random=random.SystemRandom(),
        cpu_waits=cpu_waits,
        tracer=tracer,
        backups=_backup_schedule(settings),
        node_files=None if own is None else lambda: node_files(settings, own.authority),
    )
    load_all_zones()
    identity = Identity(
        node=settings.node_id,
        raft_addresses=settings.peers,
        tzdata=pin_tzdata(),
    )
    node = compose(
        replace(settings.node_config(), keys=keys, host=host_id(settings.data_dir)),
        dependencies,
        identity,
        version=version("horae"),
        allow_link_local=settings.allow_link_local,
    )
    stores = list(filter(None, (log_store, bucket)))
    node.runtime.conditions.add(lambda: check_dependencies(log.status, stores))
    for store in stores:
        node.runtime.add_loop("archive" if store is bucket else "run_logs", store.watch)
    return node


def _logs(settings: ServeSettings, store: S3Store | None) -> RunLogs:
    folder = LogFolder(settings.data_dir / LOGS_NAME, bytes_max=settings.log_mib * MIB)
    return RunLogs(folder, node=settings.node_id, store=store, attempt_log_mib=settings.attempt_log_mib)


def _log_store(settings: ServeSettings) -> S3Store | None:
    """Open the remote log store, if configured. Raises ConfigError."""
    return None if settings.log_store is None else open_log_store(settings.log_store, settings.log_store_endpoint)


def _archive_bucket(settings: ServeSettings) -> S3Store | None:
    """Open the S3 location of the history archive, if configured. Raises ConfigError."""
    address = settings.archive_store
    return None if address is None else open_archive_bucket(address, settings.archive_store_endpoint)


def _backup_schedule(settings: ServeSettings) -> BackupSchedule | None:
    """Return the schedule of backups, if configured. Raises ConfigError."""
    if settings.backup_store is None:
        return None
    store = open_backup_store(settings.backup_store, settings.backup_store_endpoint)
    return BackupSchedule(store=store, interval_s=settings.backup_interval_s, keep=settings.backup_keep)


@asynccontextmanager
async def _raft_process(
    settings: ServeSettings, stop_requested: asyncio.Event, on_upgrade: OnUpgrade | None = None
) -> AsyncIterator[LogClient]:
    """Start the Raft process and yield its client. Raises StartError, StoppedEarly or LogHalted.

    A failure after a stop request counts as StoppedEarly: the same signal may have killed the starting Raft process.
    """
    config = RaftConfig().scaled(settings.timeout_scale)
    try:
        starting = start_raft_process(command_line(settings), settings.data_dir, config, on_upgrade)
        log = await _unless_stopped(starting, stop_requested)
    except LogHalted:
        raise
    except (LogError, OSError) as error:
        if stop_requested.is_set():
            raise StoppedEarly from None
        raise StartError(str(error)) from None
    try:
        if stop_requested.is_set():
            raise StoppedEarly
        yield log
    finally:
        await log.close()
        check_halted(log.exit_code)


async def _unless_stopped(starting: Coroutine[None, None, LogClient], stop_requested: asyncio.Event) -> LogClient:
    """Wait for the Raft process, but raise StoppedEarly on a stop request, because an upgrade may wait for ever."""
    start, stop = asyncio.create_task(starting), asyncio.create_task(stop_requested.wait())
    stop.add_done_callback(lambda _: start.cancel())
    try:
        return await start
    except asyncio.CancelledError:
        if stop_requested.is_set():
            raise StoppedEarly from None
        raise
    finally:
        stop.cancel()
