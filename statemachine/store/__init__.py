"""LMDB tables, keys and the working set of one apply.

- The database: `tables`, `keys`, `checksums` (every read and write of a row) and `errors`.
- The working set: `apply_context`, and the parts that it buffers: `sessions`, `ready_queue` and `usage`.
- The other modules each read and write one group of tables that several packages share.
"""
