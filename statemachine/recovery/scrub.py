"""Verify the whole state in the background: row checksums, key order, and that each table's rows add up to its sum.

The sums reveal what checksums cannot: rows that are missing, and outdated pages. The scrubber runs in the writer's
transaction, because every write behind its position must adjust its running sum (store/checksums.py). It therefore
needs no long read transaction, and resumes after a restart. It changes only the node-local ledger.
"""

from statemachine.store.apply_context import read_clock_ms
from statemachine.store.behind import read_behind
from statemachine.store.checksums import SUM_MODULUS, Table, Transaction
from statemachine.store.tables import TABLE_NAMES, pages_of

STEP_BYTES = 256 * 1024
ROW_OVERHEAD_BYTES = 64
"""Added to each row's size, which limits a step to about 3,000 small rows: a few milliseconds."""
STEP_EVERY_MS = 800
STEPS_MERGED_MAX = 10
"""Steps that one entry makes up for, because an idle cluster logs one only every few seconds."""
BEHIND_SLOWDOWN = 6
"""Factor by which the scrub is slower while the cluster is behind, and needs the page cache for its runs."""
PAUSE_MS = 10_000
"""Time between the end of a scrub and the start of the next."""
START_PAGES_MAX = 4096
"""4 KiB pages verified at start-up: about 0.2 s."""


def scrub_if_due(transaction: Transaction) -> None:
    """Run one scrub step if the cluster clock has moved enough. The transaction must have no unsaved writes."""
    ledger, now_ms = transaction.ledger, read_clock_ms(transaction, transaction.tables)
    if now_ms is None or abs(now_ms - ledger.scrub_step_ms) < (STEP_EVERY_MS if ledger.scrub_table else PAUSE_MS):
        return
    steps = min(abs(now_ms - ledger.scrub_step_ms) // STEP_EVERY_MS, STEPS_MERGED_MAX) if ledger.scrub_table else 1
    if ledger.scrub_table and read_behind(transaction, transaction.tables) is not None:
        steps //= BEHIND_SLOWDOWN
        if not steps:
            return
    ledger.scrub_step_ms, bytes_left = now_ms, steps * STEP_BYTES
    first = TABLE_NAMES.index(ledger.scrub_table) if ledger.scrub_table in TABLE_NAMES else 0
    for name in TABLE_NAMES[first:]:
        table = getattr(transaction.tables, name)
        after, total = (ledger.scrub_key, ledger.scrub_sum) if name == ledger.scrub_table else (b"", 0)
        rows = transaction.scan(table, after, bytes_left, ROW_OVERHEAD_BYTES)
        total, bytes_left = (total + rows.total) % SUM_MODULUS, bytes_left - rows.size
        if bytes_left <= 0:
            ledger.scrub_table, ledger.scrub_key, ledger.scrub_sum = name, rows.pairs[-2], total
            return
        ledger.check(table, total)
    ledger.scrub_table, ledger.scrubbed_ms = "", now_ms


def verify_tables(transaction: Transaction, pages_max: int | None = None) -> None:
    """Verify all tables, or the smallest ones up to `pages_max` pages in total. Raise CorruptState."""
    tables = [getattr(transaction.tables, name) for name in TABLE_NAMES]
    pages = 0
    for table in sorted(tables, key=lambda table: pages_of(transaction, table)):
        pages += pages_of(transaction, table)
        if pages_max is not None and pages > pages_max:
            return
        _verify_table(transaction, table)


def _verify_table(transaction: Transaction, table: Table) -> None:
    after, total, count = b"", 0, 0
    while (rows := transaction.scan(table, after, STEP_BYTES)).pairs:
        after, total, count = rows.pairs[-2], total + rows.total, count + len(rows.pairs) // 2
    transaction.ledger.check(table, total)
    if count != transaction.count(table):
        raise table.corrupt("LMDB's row count is wrong")
