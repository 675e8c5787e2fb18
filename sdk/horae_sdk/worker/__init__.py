"""The task worker command and its child processes. See "Tasks" in sdk/DESIGN.md."""
