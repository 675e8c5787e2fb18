"""Admin login for a live cluster: exchange a short-lived bootstrap token for a permanent one."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

import aiohttp

from bench.harness.local_cluster import ENTRY

LOGIN_TIMEOUT_S = 10.0


class LoginFailed(OSError):
    """No admin token could be created."""


async def log_in(session: aiohttp.ClientSession, url: str, secret_file: Path) -> None:
    """Create an admin token on the node at `url` and use it for all requests of `session`. Raises LoginFailed."""
    session.headers["Authorization"] = f"Bearer {await _bootstrap_token(secret_file)}"
    try:
        async with (
            asyncio.timeout(LOGIN_TIMEOUT_S),
            session.post(f"{url}/v1/tokens", json={"name": "chaos", "role": "admin"}) as response,
        ):
            body = await response.json()
    except (aiohttp.ClientError, TimeoutError) as error:
        raise LoginFailed(f"cannot create a token at {url}: {type(error).__name__} {error}") from None
    if response.status != 201:
        raise LoginFailed(f"cannot create a token at {url}: {response.status} {body.get('detail')}")
    session.headers["Authorization"] = f"Bearer {body['token']}"


async def _bootstrap_token(secret_file: Path) -> str:
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-c", ENTRY, "token", "bootstrap", "--cluster-secret-file", str(secret_file)),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    stdout, stderr = await process.communicate()
    if process.returncode:
        raise LoginFailed(f"horae token bootstrap: {stderr.decode(errors='replace').strip()}")
    return stdout.decode().strip()
