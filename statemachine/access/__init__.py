"""Teams, tokens, secrets, target grants and the audit log."""
