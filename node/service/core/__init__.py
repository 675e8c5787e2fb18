"""Code that the services share: reads, proposals and pagination."""
