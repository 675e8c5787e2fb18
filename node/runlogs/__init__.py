"""Run logs: capture, local storage and archiving of the output of attempts. `store.RunLogs` is the entry point."""
