"""The name under which a caller appears in the audit log, a job's history and explanations."""

from statemachine.model.records import ALL_TEAMS, ANONYMOUS, CLUSTER_KEY

TOKEN_PREFIX = "token:"


def actor_of(caller_id: str, name: str, team: str | None) -> str:
    """Return a name that no other kind of caller, and no token of another team, can have.

    A token's name is free text, so it comes last, as in `token:billing/ci`. A team's name cannot contain `/` or `*`.
    """
    is_token = ":" not in caller_id and caller_id not in (ANONYMOUS, CLUSTER_KEY)  # A person's ID starts with `sso:`.
    return f"{TOKEN_PREFIX}{team or ALL_TEAMS}/{name}" if is_token else name
