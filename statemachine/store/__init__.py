"""LMDB tables, keys and the working set of one apply."""
