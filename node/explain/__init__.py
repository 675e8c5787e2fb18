"""Explain why a job, a tick or a run is late, skipped, failing or waiting. See "Explanations" in DESIGN.md."""
