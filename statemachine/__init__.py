"""The deterministic state machine: it applies commands inside an LMDB transaction and returns replies and events."""
