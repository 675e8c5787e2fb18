"""Applications, whose workers pull the runs of `task` targets. See "Tasks" in DESIGN.md."""
