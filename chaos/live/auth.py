"""Admin login for a live cluster: exchange a short-lived bootstrap token for a permanent one."""

from __future__ import annotations

import asyncio
from pathlib import Path

import aiohttp

from node.launcher.process import run_horae

LOGIN_TIMEOUT_S = 10.0


class LoginFailed(OSError):
    """No admin token could be created."""


async def log_in(session: aiohttp.ClientSession, url: str, secret_file: Path) -> None:
    """Create an admin token on the node at `url` and use it for all requests of `session`. Raises LoginFailed."""
    done = await run_horae("token", "bootstrap", "--cluster-secret-file", str(secret_file))
    if done.returncode:
        raise LoginFailed(f"horae token bootstrap: {done.stderr.strip()}")
    session.headers["Authorization"] = f"Bearer {done.stdout.strip()}"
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
