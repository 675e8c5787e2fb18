"""The results of attempts: reports, losses, refusals and locks."""
