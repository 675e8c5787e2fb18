"""Helpers for running the documentation's code blocks in a shell."""

import asyncio
import os
import sys
from pathlib import Path


async def run(script: str, folder: Path, url: str, **variables: str) -> str:
    """Run a bash script in `folder` against the node at `url`. Assert that it succeeds, and return its output."""
    process = await asyncio.create_subprocess_exec(
        *("bash", "-c", script),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        cwd=folder,
        env={
            **os.environ,
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "HORAE_URL": url,
            "XDG_CONFIG_HOME": str(folder / "config"),
            **variables,
        },
    )
    async with asyncio.timeout(90):
        output = (await process.communicate())[0].decode()
    assert process.returncode == 0, f"{script}\n{output}"
    return output
