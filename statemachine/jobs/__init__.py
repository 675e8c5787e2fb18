"""Job definitions, schedules, backfills and calendars."""
