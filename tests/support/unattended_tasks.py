"""An application whose tasks leak, crash, log and share connections."""

import logging
import os
import signal
import time
from functools import cache

import aiohttp
import httpx

from horae_sdk.tasks import Tasks

tasks = Tasks("unattended")
leaked = []


def with_sentry() -> Tasks:
    import sentry_sdk

    sentry_sdk.init(os.environ["TEST_SENTRY_DSN"], auto_enabling_integrations=False, auto_session_tracking=False)
    return tasks


def with_logging() -> Tasks:
    logging.basicConfig(level=logging.INFO, format="own %(message)s")
    return tasks


@tasks.task
def leak(mib: int) -> int:
    leaked.append(b"x" * (mib << 20))
    return os.getpid()


@tasks.task
def end(how: str) -> None:
    if how == "exit":
        os._exit(0)
    if how == "raise":
        raise KeyError("missing")
    os.kill(os.getpid(), signal.Signals[how])
    time.sleep(60)


@tasks.task
def fetch(url: str) -> None:
    httpx.get(url, trust_env=False)
    logging.getLogger("shop").info("fetched")
    logging.getLogger("shop").warning("slow")


@cache
def session() -> aiohttp.ClientSession:
    return aiohttp.ClientSession()


@tasks.task
async def post(url: str) -> int:
    async with session().post(url) as response:
        return response.status


@tasks.task
def talk() -> None:
    print("first\nunfinished", end="", flush=True)
    time.sleep(60)
