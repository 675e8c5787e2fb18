"""The benchmark of a cluster with millions of jobs."""
