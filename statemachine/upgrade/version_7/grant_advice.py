"""The advice in a refusal at cluster version 7, which replaces the team's whole grant."""


def names_to_grant(granted: tuple[str, ...], missing: str) -> str:
    """Return the value for an option of `horae team set`."""
    return ",".join((*granted, missing))
