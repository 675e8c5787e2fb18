import time

from fastapi import FastAPI

from horae_sdk.tasks import Tasks

tasks = Tasks("shop")
app = FastAPI()


@tasks.cron("0 2 * * *", tz="Europe/Berlin")
def nightly_report():
    print("Sending the report")


@tasks.task(max_retries=5)
async def remind(email: str):
    print(f"Reminding {email}")


@tasks.task
def export_orders(year: int):
    print(f"Exporting {year}")
    time.sleep(20 * 60)


@app.put("/carts/{cart}/reminder")
def set_or_move_reminder(cart: int, email: str, delay: str = "3d"):
    remind.schedule(cart, delay, email=email)


@app.delete("/carts/{cart}/reminder")
def cancel_reminder(cart: int):
    remind.cancel(cart)


@app.post("/exports/{year}")
def start_export(year: int):
    export_orders.schedule(year, "0s", year=year)
