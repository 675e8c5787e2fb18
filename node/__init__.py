"""A Horae node: schedules ticks, runs attempts and serves API requests on top of the replicated state machine."""
