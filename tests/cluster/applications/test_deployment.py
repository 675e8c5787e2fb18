"""Outages, deploys and bursts at full size, with three default nodes, gunicorn, uvicorn and worker commands.

Each scenario has its own application, and they run together. The short ones run twice: on a healthy cluster, and with
the leader killed once all are under way. The long ones span both rounds.
"""

import asyncio
import select
import signal
import socket
import socketserver
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, contextmanager, suppress
from itertools import compress
from pathlib import Path

import httpx
import pytest

from horae_sdk.tasks import Status
from tests.support.applications import Nodes, eventually, running_nodes
from tests.support.deployed_shop import Customer, declare
from tests.support.ports import free_port

MODULE = "tests.support.deployed_shop"


class Shop:
    """One application and its processes. A short scenario calls `under_way` at the point where the leader may die."""

    def __init__(self, nodes: Nodes, name: str, under_way: Callable[[], object]) -> None:
        self.nodes, self.name, self.under_way = nodes, name, under_way
        self.application = declare(nodes.tasks(name, deadline_s=30), is_new=True)
        self.tasks = self.application.declared
        self._processes: list[str] = []

    def _next_name(self) -> str:
        self._processes.append(f"{self.name}-{len(self._processes)}")
        return self._processes[-1]

    def worker(self, concurrency: int = 1, expected: str = " runs ", **environment: str) -> str:
        command = [sys.executable, "-m", "horae_sdk", "worker", f"{MODULE}:tasks", "--concurrency", concurrency]
        self.nodes.start_worker(name := self._next_name(), command, SHOP_NAME=self.name, **environment)
        self.prints(name, expected)
        return name

    def server(self, kind: str) -> tuple[str, httpx.Client]:
        port, name = free_port(), self._next_name()
        arguments = {
            "gunicorn": ["--bind", f"127.0.0.1:{port}", "--max-requests", 1000, f"{MODULE}:wsgi()"],
            "uvicorn": ["--port", port, "--factory", f"{MODULE}:asgi"],
        }[kind]
        self.nodes.start_server(name, [sys.executable, "-m", kind, *arguments], port, SHOP_NAME=self.name)
        return name, httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=60)

    def prints(self, process: str, text: str) -> None:
        eventually(lambda: text in self.nodes.output(process))

    def terminate(self, process: str) -> None:
        self.nodes.cluster.processes[process].signal(signal.SIGTERM)

    def finished(self, task: str, key: int, *outcomes: str) -> Status:
        """Wait for the end of a one-off, and check its attempts, by default a single success."""
        status = eventually(
            lambda: found if (found := self.tasks[task].status(key)).finished_at else time.sleep(1), 150
        )
        assert tuple(one["outcome"] for one in status.run["attempts"]) == (outcomes or ("succeeded",)), status.run
        return status

    def close(self) -> None:
        self.application.close()
        asyncio.run(self.nodes.cluster.kill(*self._processes))


def outage(shop: Shop) -> None:
    web, http = shop.server("uvicorn")
    with http:
        for key in range(100):
            http.post(f"/work/{key}/60s/0").raise_for_status()
    shop.nodes.kill(web)
    time.sleep(150)
    assert shop.tasks["work"].status(0).state == "waiting"
    shop.server("uvicorn")
    for key in range(100):
        shop.finished("work", key)


def burst(shop: Shop) -> None:
    worker, jobs = shop.worker(16), shop.application.jobs
    with shop.server("gunicorn")[1] as http:
        jobs.client.put_jobs([jobs.spec("query", str(key), {}, {"run_in": 0, "max_retries": 0}) for key in range(2000)])

        def is_done() -> bool:
            http.get("/").raise_for_status()
            return shop.nodes.output(worker).count("queried") >= 2000

        eventually(is_done, 220)
    eventually(lambda: not jobs.client.jobs(prefix=jobs.name("query"), limit=1)["items"])
    assert shop.nodes.output(worker).count("queried") == 2000


def recycled_web_process(shop: Shop) -> None:
    worker = shop.worker()
    with shop.server("gunicorn")[1] as http:
        http.post("/work/1/0s/65").raise_for_status()  # This stands for 20 minutes: it is longer than a lease.
        shop.prints(worker, "started")
        shop.under_way()
        assert len({http.get("/").raise_for_status().text for _ in range(1100)}) == 2
    shop.finished("work", 1)
    assert shop.nodes.output(worker).count("started") == 1


def deploy(shop: Shop, start: Callable[[Shop], str] = Shop.worker) -> None:
    process = start(shop)
    shop.under_way()
    shop.tasks["work"].schedule(1, "0s", 25)
    shop.prints(process, "started")
    shop.terminate(process)
    shop.finished("work", 1)
    asyncio.run(shop.nodes.cluster.wait_exit(process))


def deploy_of_lifespan(shop: Shop) -> None:
    deploy(shop, lambda shop: shop.server("uvicorn")[0])


def max_concurrent(shop: Shop) -> None:
    for _ in range(2):
        shop.worker(2)
    shop.under_way()
    for key in range(20):
        shop.tasks["limited"].schedule(key, "0s")
    for key in range(20):
        shop.finished("limited", key)


def timeout(shop: Shop) -> None:
    shop.worker(2)
    shop.under_way()
    for key in range(3):
        shop.tasks["stubborn"].using(timeout_s=2).schedule(key, "0s")
    for key in range(3):
        shop.finished("stubborn", key, "timed_out")


@contextmanager
def forwarding(url: httpx.URL) -> Iterator[str]:
    """Yield another address of a node, whose connections break at the end of the block."""
    cut = threading.Event()

    def forward(client: socket.socket, *_: object) -> None:
        with suppress(OSError), socket.create_connection((url.host, url.port)) as node:
            while not cut.is_set():
                for source in select.select([client, node], [], [], 0.2)[0]:
                    if not (data := source.recv(65536)):
                        return
                    (node if source is client else client).sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), forward) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_address[1]}"
        finally:
            cut.set()
            server.shutdown()


def lost_contact(shop: Shop) -> None:
    with forwarding(httpx.URL(shop.nodes.client.address)) as address:
        shop.tasks["stubborn"].schedule(1, "0s")
        shop.prints(shop.worker(HORAE_URL=address), "started")
    shop.worker(SHOP_STUBBORN_S="0")
    shop.under_way()
    shop.finished("stubborn", 1, "lost", "succeeded")


def releases_and_staging(shop: Shop) -> None:
    old = shop.worker()
    shop.worker(SHOP_IS_NEW="1")
    shop.under_way()
    shop.terminate(old)
    shop.worker()
    shop.worker(HORAE_ENVIRONMENT="", expected="Error: Set HORAE_ENVIRONMENT")
    staging = shop.worker(HORAE_ENVIRONMENT="staging")
    for key in range(10):
        for task in ("added", "work"):
            shop.tasks[task].schedule(key, "0s")
            shop.finished(task, key)
    assert shop.nodes.client.get_job(f"{shop.name}.added")["version"] == 1
    assert "started" not in shop.nodes.output(staging)


def arguments_and_status(shop: Shop) -> None:
    shop.worker()
    with pytest.raises(TypeError, match="password"):
        shop.tasks["greet"].schedule(1, "0s", Customer(password="hunter2"))
    shop.tasks["greet"].schedule(1, "0s", Customer(name="Ada"))
    shop.finished("greet", 1)
    shop.under_way()
    shop.tasks["work"].schedule(7, "10s")
    status = shop.finished("work", 7)
    assert (status.result, status.output, shop.finished("greet", 1).result) == ("sent", "started\n", "Ada")
    assert status.due_at <= status.started_at <= status.finished_at


def moves(shop: Shop) -> None:
    worker, work, moved = shop.worker(), shop.tasks["work"], []
    shop.under_way()
    for key in range(50):
        work.schedule(key, f"{5 * key}ms" if key < 49 else "1h")  # On a slow machine, only the last is moved in time.
        time.sleep(0.1)
        moved.append(work.reschedule(key, "5s"))
    for key in compress(range(50), moved):
        shop.finished("work", key)
    time.sleep(6)
    assert (shop.nodes.output(worker).count("started"), set(moved)) == (50, {True, False})


SHORT = (
    recycled_web_process,
    deploy,
    deploy_of_lifespan,
    max_concurrent,
    timeout,
    lost_contact,
    releases_and_staging,
    arguments_and_status,
    moves,
)


@pytest.mark.long
def test_deployment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHOP_FOLDER", str(tmp_path))

    def play(scenario: Callable[[Shop], None], label: str, barrier: threading.Barrier) -> None:
        with closing(Shop(nodes, f"{scenario.__name__}-{label}", barrier.wait)) as shop:
            scenario(shop)
            print("passed:", shop.name)

    with running_nodes(tmp_path, size=3) as nodes, ThreadPoolExecutor(20) as pool:
        played = [pool.submit(play, scenario, "both", threading.Barrier(1)) for scenario in (outage, burst)]
        for label in ("healthy", "killed"):
            barrier = threading.Barrier(len(SHORT) + 1, timeout=90)
            played += (short := [pool.submit(play, scenario, label, barrier) for scenario in SHORT])
            barrier.wait()
            if label == "killed":
                time.sleep(3)
                assert not any(long.done() and long.result() is None for long in played[:2])
                nodes.kill(nodes.client.cluster()["leader"])
            wait(short)
    if errors := [error for future in played if (error := future.exception())]:
        raise ExceptionGroup("scenarios failed", errors)
