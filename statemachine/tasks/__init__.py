"""Applications, whose task workers pull the runs of `task` targets. See "Tasks" in DESIGN.md."""
