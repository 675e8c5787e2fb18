"""The executor of kubernetes targets. Importing it needs the `kubernetes` extra."""

import asyncio
import contextlib
import logging
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from executor.base.interface import Assignment, Outcome, OutputSink, Unavailable
from executor.kubernetes.api import KubernetesApi, Rejected
from executor.kubernetes.attempt import JobAttempt, Limits, job_path
from executor.kubernetes.manifest import RUN_ANNOTATION, TTL_ANNOTATION, new_job_name

SUCCEEDED_TTL_S = 300
FAILED_TTL_S = 3600
"""Time for which a finished Job can be inspected with kubectl, unless its template has a TTL."""
RELEASE_DELAYS_S = (0, 5, 30, 120)
CLOSE_WAIT_S = 1.0

logger = logging.getLogger(__name__)


class KubernetesExecutor:
    """Runs each attempt as a Job. Implements RemoteExecutor and ReapingExecutor."""

    def __init__(self, kubeconfig: Path | None, limits: Limits | None = None) -> None:
        self._api = KubernetesApi(kubeconfig)
        self._limits = limits or Limits()
        self._releases: set[asyncio.Task[None]] = set()

    def new_handle(self, target: Mapping[str, Any], job_name: str) -> str:
        return f"{target['namespace']}/{new_job_name(job_name)}"

    async def run(self, assignment: Assignment, output: OutputSink) -> Outcome:
        attempt = JobAttempt(self._api, assignment, output, self._limits)
        try:
            return await attempt.run()
        except Exception:  # A bug fails the attempt, so its pod must not keep running.
            with contextlib.suppress(Rejected, Unavailable):
                await attempt.delete()
            raise

    def release(self, run_id: str, handle: str) -> None:
        task = asyncio.get_running_loop().create_task(self._release(run_id, job_path(handle)))
        self._releases.add(task)
        task.add_done_callback(self._releases.discard)

    async def reap(self) -> int:
        """Check the API server, so that runs stay queued while it is down. Kubernetes itself removes orphans."""
        with contextlib.suppress(Rejected):
            await self._api.call("GET", "/version")
        return 0

    async def close(self) -> None:
        if self._releases:
            for task in (await asyncio.wait(self._releases, timeout=CLOSE_WAIT_S))[1]:
                task.cancel()
        await self._api.close()

    async def _release(self, run_id: str, path: str) -> None:
        for delay_s in RELEASE_DELAYS_S:
            await asyncio.sleep(delay_s)
            try:
                await self._shorten_ttl(run_id, path)
            except Unavailable:
                continue
            except Rejected as error:
                if error.status != 404:
                    logger.warning(
                        "failed to set the Job's TTL for run %s: %s", run_id, error, extra={"run_id": run_id}
                    )
            return

    async def _shorten_ttl(self, run_id: str, path: str) -> None:
        job = await self._api.call("GET", path)
        annotations = job["metadata"].get("annotations", {})
        if annotations.get(RUN_ANNOTATION) == run_id:
            given = annotations.get(TTL_ANNOTATION, "")
            default_s = FAILED_TTL_S if job.get("status", {}).get("failed") else SUCCEEDED_TTL_S
            ttl_s = int(given) if given.isdecimal() else default_s
            await self._api.call("PATCH", path, {"spec": {"ttlSecondsAfterFinished": ttl_s}})
