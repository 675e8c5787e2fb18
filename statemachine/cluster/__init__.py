"""Node sessions, bucket ownership and the repair of stuck records."""
