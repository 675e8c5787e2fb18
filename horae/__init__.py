"""Horae, a distributed cron: the `horae` command and process start-up.

This module runs before `__main__` has set up the module search path, so it must import nothing.
"""
