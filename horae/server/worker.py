"""Start-up and shutdown of a stateless worker."""

import asyncio
import logging
import os
import random
import signal
import ssl
import tempfile
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from importlib.metadata import version
from pathlib import Path

import uvloop
lazy from aiohttp import web

from executor.base import watchdog
from horae.server.event_loop import new_loop, on_unhandled_exception
from horae.server.execution import StartError, bind_http, host_id, open_executors, set_up_process
from horae.server.sd_notify import Notifier
from horae.server.worker_channel import WorkerConnector
from horae.server.worker_settings import WorkerSettings
from node.base.clock import SystemClock
from node.base.config import ConfigError
from node.base.worker_protocol import JoinRejected
from node.worker.worker import Worker
from raftlog.transport.tls_files import (
    RELOAD_PERIOD_S,
    TlsFilesError,
    WatchedFiles,
    client_context,
    load_ca_certificates,
)
lazy from node.runner.tracing import AttemptTracer

EXIT_REJECTED = 78
"""Exit code after the cluster has rejected the worker for good: EX_CONFIG, because a restart cannot help."""

logger = logging.getLogger(__name__)


def run_worker(settings: WorkerSettings) -> int:
    """Run a worker until SIGTERM or SIGINT. Return 0 after a clean shutdown, EXIT_REJECTED, or 1 after a failure.

    Blocks and installs signal handlers. Raises ConfigError for invalid settings.
    """
    settings.validate()
    node, token, tls = settings.choose_node_id(), settings.read_token(), tls_context(settings)
    tracer = set_up_process(settings, node)
    code = 0
    try:
        uvloop.run(_run(settings, node, token, tls, tracer), loop_factory=new_loop)
    except* (JoinRejected, StartError) as errors:
        logger.critical("worker %s is exiting: %s", node, errors.exceptions[0])
        code = EXIT_REJECTED if errors.subgroup(JoinRejected) else 1
    except* Exception, asyncio.CancelledError:
        logger.critical("worker %s is exiting after an internal error", node, exc_info=True)
        code = 1
    return code


def tls_context(settings: WorkerSettings) -> ssl.SSLContext | None:
    """Return the context that verifies the members, or None without TLS. Raises ConfigError."""
    try:
        return client_context(settings.tls_ca) if settings.has_tls else None
    except TlsFilesError as error:
        raise ConfigError(str(error)) from None


async def follow_ca_file(tls: ssl.SSLContext, ca: Path, *, every_s: float = RELOAD_PERIOD_S) -> None:
    """Trust the CAs that are added to the file, as members do, until cancelled."""
    watched = WatchedFiles((ca,), lambda: load_ca_certificates(tls, ca))
    while True:
        await asyncio.sleep(every_s)
        watched.reload()


@asynccontextmanager
async def open_worker(
    settings: WorkerSettings, node: str, connector: WorkerConnector, tracer: AttemptTracer | None = None
) -> AsyncIterator[Worker]:
    """Yield a worker that is ready to run, with its executors. Raises StartError."""
    async with AsyncExitStack() as stack:
        config, data_dir = settings.execution_config(node), settings.data_dir
        if data_dir is None and settings.runs_processes:  # The supervisor needs a directory for its socket.
            data_dir = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="horae-worker-")))
            config = replace(config, stop_attempts_on_exit=True)
        executors = await stack.enter_async_context(open_executors(settings, settings.egress_rules(), data_dir, node))
        yield Worker(
            config=config if data_dir is None else replace(config, host=host_id(data_dir)),
            addresses=settings.urls,
            connect=connector.connect,
            address_of=connector.url_of,
            executors=executors,
            clock=SystemClock(),
            random=random.random,
            version=version("horae"),
            tracer=tracer,
        )


async def _run(
    settings: WorkerSettings, node: str, token: str, tls: ssl.SSLContext | None, tracer: AttemptTracer | None
) -> None:
    loop, notifier = asyncio.get_running_loop(), Notifier.from_environment(os.environ, pid=os.getpid())
    async with AsyncExitStack() as stack:
        if tracer is not None:
            stack.push_async_callback(asyncio.to_thread, tracer.close)
        connector = WorkerConnector(token, tls=tls, insecure=settings.insecure)
        stack.push_async_callback(connector.close)
        if tls is not None and settings.tls_ca is not None:
            stack.callback(asyncio.create_task(follow_ca_file(tls, settings.tls_ca)).cancel)
        for url in settings.urls:
            connector.prefetch(url)
        worker = await stack.enter_async_context(open_worker(settings, node, connector, tracer))
        stack.enter_context(watchdog.watching(worker.runner.report_stall))

        def stop() -> None:
            notifier.notify("STOPPING=1")
            worker.stop()

        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, stop)
        if settings.http is not None:
            await stack.enter_async_context(_serving_probes(worker, settings.http))
        stack.callback(asyncio.create_task(notifier.run(worker.not_ready)).cancel)
        work = asyncio.create_task(worker.run())
        loop.set_exception_handler(lambda _, context: on_unhandled_exception(work, context))
        await work


@asynccontextmanager
async def _serving_probes(worker: Worker, address: str) -> AsyncIterator[None]:
    """Serve /healthz, /readyz and /metrics. They need no token, and show no job or team."""

    async def respond(request: web.BaseRequest) -> web.Response:
        match request.path, worker.not_ready():
            case "/healthz", _:
                return web.json_response({"status": "ok"})
            case "/readyz", None:
                return web.json_response({"status": "ready"})
            case "/readyz", reason:
                return web.json_response({"status": "unavailable", "detail": reason}, status=503)
            case "/metrics", _:
                body, content_type = worker.metrics.text()
                return web.Response(body=body, headers={"Content-Type": content_type})
            case _:
                return web.json_response({"detail": "A worker serves /healthz, /readyz and /metrics."}, status=404)

    logging.getLogger("aiohttp.server").setLevel(logging.CRITICAL)  # It logs a traceback for a malformed request.
    runner = web.ServerRunner(web.Server(respond, access_log=None), shutdown_timeout=0.1)
    await runner.setup()
    try:
        await web.SockSite(runner, bind_http(address, "health checks")).start()
        yield
    finally:
        await runner.cleanup()
