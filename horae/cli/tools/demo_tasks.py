"""The demo's application: a scheduled task that enqueues calls of another."""

import asyncio
import random

from horae_sdk.tasks import Tasks

APPLICATION = "shop"
ORDERS_AT_A_TIME = 3


def sample_tasks(addresses: str) -> Tasks:
    tasks = Tasks(APPLICATION, environment="production", addresses=addresses, token="")

    @tasks.task
    async def send_receipt(order: int) -> str:
        await asyncio.sleep(random.random())
        return f"sent the receipt of order {order}"

    @tasks.cron("@every 5s")
    async def take_orders() -> None:
        await send_receipt.aenqueue_many({"order": random.randrange(10_000)} for _ in range(ORDERS_AT_A_TIME))

    return tasks
