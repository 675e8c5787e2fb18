"""Teams, tokens, secrets, target grants, idempotency keys and the audit log."""
