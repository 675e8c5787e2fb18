"""A replicated, durable, ordered log of byte strings, implemented with Raft. See DESIGN.md."""
