"""Horae, a distributed cron: the `horae` command and process start-up."""
