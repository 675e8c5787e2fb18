"""Node sessions, bucket ownership and other state of the whole cluster."""
