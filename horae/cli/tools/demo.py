"""The `horae demo` command: start the nodes, create jobs, show runs and clean up."""

import asyncio
import contextlib
import shlex
import shutil
import signal
import sys
import sysconfig
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any, cast

import click
from click import ClickException
from rich.live import Live

from horae.cli.support.options import DURATION
from horae.cli.tools.demo_jobs import reserve_port, sample_jobs, serve_sink, serve_with_outages
from horae.cli.tools.demo_nodes import DemoNodes
from horae.cli.tools.demo_tasks import sample_tasks
from horae.cli.tools.demo_view import Feed, line, screen
from horae_sdk import AsyncClient, ClientError, Refused
from node.launcher.process import NodeProcess
lazy from horae_sdk.models import JobRequest

START_TIMEOUT_S = 30.0
POLL_S = 0.5
CALL_TIMEOUT_S = 2.0
"""Request timeout, kept short so that a stopped node does not freeze the screen."""
RUNS_POLLED = 20


@click.command()
@click.option("--duration", type=DURATION, help="Stop after this time. [default: run until Ctrl-C]")
@click.option("--plain", is_flag=True, help="Print lines instead of a live view. Implied if output is not a terminal.")
def demo(duration: float | None, plain: bool) -> None:
    """Run a local three-node cluster with sample jobs and tasks.

    The demo prints the dashboard's address and shows runs as they happen. One job is broken, for `horae job explain`.
    The target of another goes down once a minute, and its runs wait and catch up. Kill a node to watch a failover.
    Ctrl-C stops the nodes and deletes their data.

    \b
    Examples:
      horae demo
      horae demo --duration 30 --plain
    """
    with (
        asyncio.Runner() as runner,  # It closes last, so its signal handlers also protect the deletion.
        tempfile.TemporaryDirectory(prefix="horae-demo-", ignore_cleanup_errors=True) as directory,
    ):
        runner.run(Demo(Path(directory), plain=plain or not sys.stdout.isatty()).run(duration))


class Demo:
    """One demo session. With `plain`, it prints lines instead of drawing a live view."""

    def __init__(self, directory: Path, *, plain: bool) -> None:
        self._plain = plain
        self._feed = Feed()
        self._nodes = DemoNodes(directory=directory, on_change=self._note)
        self._cluster: Mapping[str, Any] | None = None
        self._is_unreachable = False
        self._stop = asyncio.Event()

    async def run(self, duration_s: float | None) -> None:
        """Run the demo and clean up. Raises ClickException if the cluster does not start."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, self._stop.set)
        if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # nohup ignores it
            loop.add_signal_handler(signal.SIGHUP, self._stop.set)
        try:
            client = AsyncClient(self._nodes.addresses, token="", timeout_s=CALL_TIMEOUT_S, retry_s=0)
            async with client:
                self._nodes.start()
                self._print_nodes()
                if await self._wait_ready(client):
                    await self._run_jobs(client, duration_s)
        finally:
            with contextlib.suppress(OSError):  # The terminal or pipe may be closed.
                click.echo("stopping the nodes")
            await self._nodes.stop()

    def _print_nodes(self) -> None:
        for node in self._nodes.nodes:
            click.echo(f"{node.name}  pid {node.pid}  API {node.place.url}")
        click.echo("waiting for a quorum …")

    async def _wait_ready(self, client: AsyncClient) -> bool:
        """Wait for a ready node. Return False if the user interrupts first."""
        reason = "no response yet"
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(START_TIMEOUT_S):
                while not self._stop.is_set():
                    exited = self._nodes.exited()
                    if exited is not None:
                        raise ClickException(f"{exited.name} {exited.exit_status}:\n{exited.log_tail()}")
                    try:
                        await client.ready()
                        return True
                    except ClientError as failure:
                        reason = failure.detail
                    await self._pause()
                return False
        raise ClickException(f"no quorum within {START_TIMEOUT_S:g} s ({reason}):\n{self._nodes.nodes[0].log_tail()}")

    async def _run_jobs(self, client: AsyncClient, duration_s: float | None) -> None:
        with reserve_port() as steady_port, reserve_port() as outage_port:
            outages = asyncio.create_task(serve_with_outages(outage_port, self._note))
            try:
                async with serve_sink(steady_port):
                    await self._create_jobs(client, sample_jobs(steady_port, outage_port))
                    async with sample_tasks(self._nodes.addresses).lifespan(grace_s=0):
                        await self._show(client, duration_s)
            finally:
                outages.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    await outages

    async def _create_jobs(self, client: AsyncClient, requests: list[dict[str, Any]]) -> None:
        for request in requests:
            created = await self._create(client, request)
            self._feed.add_job(created["job_id"], request["name"])
            click.echo(f"job {request['name']:<12}  {request['schedule']:<10}  next run {created['next_run_at']}")

    async def _create(self, client: AsyncClient, request: Mapping[str, Any]) -> Mapping[str, Any]:
        """Create a job, retrying during elections. The idempotency key makes retries safe."""
        reason = "no response yet"
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(START_TIMEOUT_S):
                while True:
                    try:
                        return await client.create_job(
                            cast("JobRequest", request), idempotency_key=f"demo-{request['name']}"
                        )
                    except Refused as rejection:
                        if rejection.status < 500:
                            raise ClickException(f"job {request['name']}: {rejection}") from None
                        reason = rejection.detail
                    except ClientError as failure:
                        reason = failure.detail
                    await asyncio.sleep(POLL_S)
        raise ClickException(f"job {request['name']} could not be created within {START_TIMEOUT_S:g} s ({reason})")

    async def _show(self, client: AsyncClient, duration_s: float | None) -> None:
        await self._poll(client)
        # The guide stays above the live view, whose redrawing would clear a selection and break long commands.
        guide = self._guide()
        click.echo("\n".join(["", *guide]))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(duration_s):
                await (self._show_lines(client) if self._plain else self._show_screen(client, guide))

    async def _show_lines(self, client: AsyncClient) -> None:
        click.echo(f"{self._hint()}\n")
        while not self._stop.is_set():
            for run in await self._poll(client):
                click.echo(line(self._feed, run))
            await self._pause()

    async def _show_screen(self, client: AsyncClient, guide: list[str]) -> None:
        with Live(refresh_per_second=4) as live:
            while not self._stop.is_set():
                await self._poll(client)
                height = live.console.height - sum(1 + len(text) // live.console.width for text in guide)
                live.update(screen(self._feed, self._nodes.nodes, self._cluster, hint=self._hint(), height=height))
                await self._pause()

    async def _poll(self, client: AsyncClient) -> list[Mapping[str, Any]]:
        """Return the runs that changed since the last poll."""
        runs: list[Mapping[str, Any]] = []
        try:
            self._cluster = await client.cluster(consistency="local")
            for job_id in self._feed.names:
                page = await client.runs(job_id, limit=RUNS_POLLED, consistency="local")
                runs += page["items"]
            self._is_unreachable = False
        except ClientError as failure:
            if not self._is_unreachable:
                self._note(f"no response from the cluster: {failure.detail}")
            self._is_unreachable = True
        return self._feed.record(runs)

    def _guide(self) -> list[str]:
        """Return the lines that say what to try. The dashboard's node is not the one that the hint kills."""
        survivor = next(node for node in self._nodes.nodes if node is not self._node_to_kill())
        programs = Path(sysconfig.get_path("scripts"))
        needs_path = shutil.which("horae") is None and (programs / "horae").exists()
        return [
            f"Dashboard: {survivor.place.url}/ui",
            "Ctrl-C stops the demo. Try this in another terminal:",
            *([f'  export PATH={shlex.quote(str(programs))}:"$PATH"'] if needs_path else []),
            f"  export HORAE_URL={self._nodes.addresses}",
            "  horae job explain broken",
            "  horae task list",
            "  horae verify",
        ]

    def _node_to_kill(self) -> NodeProcess:
        """Return the leader, or any node if no leader is known."""
        leader = (self._cluster or {}).get("leader")
        return max(self._nodes.nodes, key=lambda node: node.name == leader)

    def _hint(self) -> str:
        """Suggest a node to kill, unless one is down: a second failure would cost the quorum."""
        node = self._node_to_kill()
        return "" if self._nodes.exited() else f"To watch a failover, kill {node.name}: kill -9 {node.pid}"

    def _note(self, text: str) -> None:
        if self._plain:
            click.echo(f"*** {text}")
        self._feed.note = text

    async def _pause(self) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._stop.wait(), POLL_S)
