"""The results of attempts: reports, losses and refusals."""
