"""The worker processes that `horae serve --local-workers` runs beside a member, and their entry point."""

import asyncio
import contextlib
import dataclasses
import logging
import os
import sys
from pathlib import Path

import msgspec

from executor.base.helper_process import IGNORE_SIGINT, HelperProcess, die_with_parent, module_command
from horae.server.execution import ExecutionSettings
from horae.server.worker_settings import WorkerSettings
from node.interface.errors import HoraeError, Unauthorized
from node.service.tokens import TokenRequest, Tokens
lazy from horae.server.settings import ServeSettings
lazy from horae.server.worker import run_worker

TOKEN_FILE = "local-workers.token"
RESTART_AFTER_S = 1.0
PROXY_VARIABLE = "HORAE_PROXY"
"""The proxy URL may contain a password, which every user of the machine could read in a command line."""

logger = logging.getLogger(__name__)


class LocalWorkers:
    """The supervisor of a member's workers. They are killed if the member dies."""

    def __init__(self, settings: ServeSettings, tokens: Tokens) -> None:
        self._settings = settings
        self._tokens = tokens
        self._token_file = settings.data_dir / TOKEN_FILE
        self._token_lock = asyncio.Lock()
        self._processes: dict[str, HelperProcess] = {}
        self._is_stopping = False

    async def run(self) -> None:
        """Keep the workers running until cancelled."""
        async with asyncio.TaskGroup() as group:
            for node in self._settings.local_worker_ids:
                group.create_task(self._supervise(node))

    async def stop(self) -> None:
        """Drain the workers, and kill those that take too long."""
        self._is_stopping = True
        for process in self._processes.values():
            process.terminate()
        grace_s = self._settings.shutdown_timeout + 5
        await asyncio.gather(*(process.stop(grace_s) for process in self._processes.values()))

    async def _supervise(self, node: str) -> None:
        while not self._is_stopping:
            try:
                async with self._token_lock:
                    await self._ensure_token()
                environment = os.environ | {PROXY_VARIABLE: self._settings.proxy or ""}
                process = self._processes[node] = HelperProcess(self._command_line(node), environment=environment)
                code = await process.wait()
                if not self._is_stopping:
                    logger.warning("local worker %s exited with code %d; restarting it", node, code)
            except HoraeError as error:  # There is no quorum yet, or the cluster is being upgraded.
                logger.debug("cannot create the token of the local workers yet: %s", error)
            except OSError as error:
                logger.error("cannot start local worker %s: %s", node, error)
            await asyncio.sleep(RESTART_AFTER_S)

    async def _ensure_token(self) -> None:
        """Replace the token unless the file has a valid one."""
        with contextlib.suppress(FileNotFoundError, Unauthorized):
            await self._tokens.authenticate(self._token_file.read_text(errors="replace"))
            return
        name, cursor = f"local-workers-{self._settings.node_id}", None
        while True:
            page = await self._tokens.list(cursor=cursor)
            for token in page.items:
                if (token.name, token.team, token.role) == (name, None, "worker"):
                    await self._tokens.revoke(token.token_id)
            if (cursor := page.next_cursor) is None:
                break
        created = await self._tokens.create(TokenRequest(name=name, role="worker"))
        self._token_file.touch(mode=0o600)
        self._token_file.write_text(created.text)

    def _command_line(self, node: str) -> list[str]:
        """Leave commands and containers to the member: they have their own processes, and must survive a restart."""
        member = self._settings
        shared = {field.name: getattr(member, field.name) for field in dataclasses.fields(ExecutionSettings)}
        shared |= {"allow_commands": False, "proxy": None, "docker_socket": None}
        shared |= {"kubernetes": False, "kubeconfig": None, "allow_users": "", "allow_mounts": ""}
        settings = WorkerSettings(
            **shared,
            join=member.node_config().own_url,
            token_file=self._token_file,
            node_id=node,
            tls_ca=member.tls_ca,
            insecure=member.insecure,
            allow_loopback=member.egress_rules().allow_loopback,
        )
        encoded = msgspec.json.encode(settings, enc_hook=str).decode()
        return [*IGNORE_SIGINT, *module_command(__name__, encoded, str(os.getpid()))]


def main(encoded: str, parent: str) -> int:
    """Run a local worker with the settings that `LocalWorkers` has encoded."""
    die_with_parent(int(parent))
    settings = msgspec.json.decode(encoded, type=WorkerSettings, dec_hook=lambda _, text: Path(text))
    return run_worker(dataclasses.replace(settings, proxy=os.environ.get(PROXY_VARIABLE)))


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
