"""The format of history files, and queries over them. These modules import pyarrow, so import them on first use."""
