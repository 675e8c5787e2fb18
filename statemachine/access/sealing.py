"""Sealed credentials. Nodes seal and open them (node/policy/sealing.py); the state machine only copies them."""

from msgspec.structs import replace

from statemachine.model.records import Job, Notification, Sealed
from statemachine.store.apply_context import ApplyContext


def sealed_texts_of(ctx: ApplyContext, job: Job, notification: Notification) -> tuple[Sealed, ...]:
    """Return the sealed texts that a notification needs, from the job's settings or else the team's."""
    owner = job if job.notify is not None else ctx.team_record(job.team)
    assert owner is not None and owner.notify is not None
    if notification.to is None:
        places: list[tuple[str | int, ...]] = [("notify", "url"), ("notify", "signing_secret")]
    else:
        places = [("notify", "to", owner.notify.to.index(notification.to))]
    return tuple(replace(one, keys=one.keys[1:2]) for one in owner.sealed if one.keys in places)
