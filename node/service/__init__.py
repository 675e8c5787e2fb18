"""The operations behind the API, one class per resource. scheduler.py lists them.

Every method can raise HoraeError. Reads are linearizable unless `consistency` is "local". `expected_version` makes a
write conditional: it raises PreconditionFailed on a mismatch, and 0 means that the resource must not exist yet. The
services do not check roles or teams; the HTTP routes do.
"""
