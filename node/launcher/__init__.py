"""Start real nodes on this machine, for the demo, the benchmarks, live chaos runs and tests. A node does not use it.

`cluster.py` runs a whole cluster on loopback, and is what most callers need. It is built from `process.py` (one node),
`ports.py` (reserved ports) and `client.py` (single HTTP requests).
"""
