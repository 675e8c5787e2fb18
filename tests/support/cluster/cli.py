"""Run the `horae` command without blocking the test's event loop."""

import asyncio

from node.launcher.process import HORAE


async def horae(*arguments: str) -> tuple[int, str]:
    """Return the command's exit code and its combined stdout and stderr."""
    process = await asyncio.create_subprocess_exec(
        *HORAE, *arguments, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
    )
    output, _ = await process.communicate()
    return process.returncode or 0, output.decode()
