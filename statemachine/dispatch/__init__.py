"""Assignment of queued runs to sessions."""
