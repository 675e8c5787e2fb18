"""Turn a driver's state into one that older cluster versions could have left, and convert it."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from statemachine.machine import Machine
from statemachine.model.records import Run, WaitsFor
from statemachine.protocol.codec import decode_run, encode
from statemachine.reader import StateReader
from statemachine.store.shelves import without_shelf
from statemachine.store.tables import VERSIONS_KEY
from statemachine.upgrade.convert import convert
from tests.support.statemachine.driver import Driver


def put_rows(driver: Driver, table: str, rows: dict[bytes, bytes]) -> None:
    with driver.machine.begin(write=True) as state:
        state.put_all(rows.items(), db=getattr(state.tables, table))


def clear_tables(driver: Driver, *tables: str) -> None:
    for table in tables:
        delete_rows(driver, table, *driver.table(table))


def delete_rows(driver: Driver, table: str, *keys: bytes) -> None:
    with driver.machine.begin(write=True) as state:
        state.delete_all(keys, db=getattr(state.tables, table))


def set_fields(driver: Driver, table: str, decode: Callable[[bytes], Any], **fields: Any) -> None:
    """Change every record of a table."""
    rows = driver.table(table).items()
    put_rows(driver, table, {key: encode(replace(decode(value), **fields)) for key, value in rows})


def with_old_flags(run: Run) -> Run:
    """Return a run as versions up to 6 stored it. The flags for what it waits for had the places of today's fields."""
    turn = run.turn and replace(run.turn, is_lock=run.waits_for is WaitsFor.GROUP)
    wait = run.destination_wait
    if run.waits_for is WaitsFor.DESTINATION:
        wait = replace(wait, released_ms=None)
    reason = "paused" if run.waits_for is WaitsFor.RESUME else run.reason
    run = replace(run, displaced_by=None, lease=run.lease and replace(run.lease, times_out=False))
    return replace(run, waits_for=run.parked, turn=turn, destination_wait=wait, reason=reason)


def unshelve(driver: Driver) -> None:
    """Give all rows the keys that they had before there were shelves."""
    for name in ("jobs", "job_runs", "job_stats"):
        rows = {without_shelf(key): value for key, value in driver.table(name).items()}
        clear_tables(driver, name)
        put_rows(driver, name, rows)
    clear_tables(driver, "shelves")


def convert_from(driver: Driver, *versions: int) -> None:
    """Convert the state as that of a cluster that has had these versions, and verify its checksums."""
    unshelve(driver)
    runs = driver.table("runs").items()
    put_rows(driver, "runs", {key: encode(with_old_flags(decode_run(value))) for key, value in runs})
    put_rows(driver, "meta", {VERSIONS_KEY: encode([(version, 0) for version in versions])})
    with driver.environment.begin(write=True) as raw:
        convert(driver.environment, raw, versions[-1])
    # The conversion has replaced the standby tables, and so their handles.
    driver.machine, driver.reader = Machine(driver.environment), StateReader(driver.environment)
    driver.reader.verify()
