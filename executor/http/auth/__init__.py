"""Authentication schemes whose headers are computed for each attempt: OAuth2 and AWS Signature Version 4."""
