"""The replay benchmark: record a log on a simulated cluster, and time its applies."""
