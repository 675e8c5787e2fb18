"""Turn a driver's state into one that older cluster versions could have left, and convert it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from statemachine.machine import Machine
from statemachine.protocol.codec import encode
from statemachine.reader import StateReader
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


def convert_from(driver: Driver, *versions: int) -> None:
    """Convert the state as that of a cluster that has had these versions, and verify its checksums."""
    put_rows(driver, "meta", {VERSIONS_KEY: encode([(version, 0) for version in versions])})
    with driver.environment.begin(write=True) as raw:
        convert(driver.environment, raw, versions[-1])
    # The conversion has replaced the standby tables, and so their handles.
    driver.machine, driver.reader = Machine(driver.environment), StateReader(driver.environment)
    driver.reader.verify()
