"""The application of tests/cluster/applications/test_deployment.py. SHOP_FOLDER holds its files."""

import fcntl
import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pydantic

from horae_sdk.tasks import Tasks

CONNECTIONS = 24


class Customer(pydantic.BaseModel):
    name: str | None = pydantic.Field(None, serialization_alias="fullName")
    password: pydantic.SecretStr | None = None


@contextmanager
def one_of(resource: str, count: int) -> Iterator[None]:
    """Take one of `count` file locks, or fail as a database without free connections does."""
    for number in range(count):
        with Path(os.environ["SHOP_FOLDER"], f"{resource}-{number}").open("a") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                continue
            yield
            return
    raise RuntimeError(f"too many users of {resource}")


def declare(tasks: Tasks, *, is_new: bool = False) -> Tasks:
    @tasks.task(max_retries=0)
    def work(seconds: float = 0) -> str:
        print("started")
        time.sleep(seconds)
        return "sent"

    @tasks.task(max_retries=0)
    def query() -> None:
        with one_of("database", CONNECTIONS):
            time.sleep(1)
        print("queried")

    @tasks.task(max_retries=0, max_concurrent=2)
    def limited() -> None:
        with one_of(tasks.jobs.application, 2):
            time.sleep(2)

    @tasks.task(max_retries=0, max_concurrent=1)
    def stubborn() -> None:
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        with one_of(tasks.jobs.application, 1):
            print("started")
            time.sleep(float(os.environ.get("SHOP_STUBBORN_S", 600)))

    @tasks.task
    def greet(customer: Customer) -> str | None:
        return customer.name

    if is_new:
        tasks.cron("@every 365d", name="added", max_retries=0)(lambda: None)
    return tasks


tasks = declare(Tasks(os.environ.get("SHOP_NAME", "shop")), is_new="SHOP_IS_NEW" in os.environ)


def page() -> str:
    with one_of("database", CONNECTIONS):
        return str(os.getpid())


def schedule(key: int, delay: str, seconds: int) -> str:
    return str(tasks.declared["work"].schedule(key, delay, seconds))


def wsgi() -> object:
    import flask  # The many child processes start faster without the frameworks.

    (app := flask.Flask("shop")).get("/")(page)
    app.post("/work/<int:key>/<delay>/<int:seconds>")(schedule)
    return app


def asgi() -> object:
    import fastapi

    (app := fastapi.FastAPI(lifespan=tasks.lifespan)).post("/work/{key}/{delay}/{seconds}")(schedule)
    return app
