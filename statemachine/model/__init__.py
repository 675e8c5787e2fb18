"""Records, limits and pure rules. Nothing here accesses LMDB."""
