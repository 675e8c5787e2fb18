"""The format of history files, and queries over them. These modules import pyarrow, so import them on first use."""

import os

# Arrow's default allocator keeps freed memory for each thread that has used it, even after `release_unused`.
os.environ.setdefault("ARROW_DEFAULT_MEMORY_POOL", "system")
