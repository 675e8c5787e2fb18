"""The asyncio client. `make sdk` generates the blocking client in `_sync` from these modules."""
