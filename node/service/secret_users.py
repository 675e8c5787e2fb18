"""Find what would stop working without a secret."""

from itertools import islice

import msgspec

from executor.base.secret_refs import secret_names
from node.base.encryption import SecretCipher
from node.base.wording import plural
from node.policy.sealing import DataKeys
from node.service.core.paging import in_turns
from statemachine.model.job_spec import Notify
from statemachine.model.records import Job
from statemachine.queries.read_view import ReadView

JOBS_SEARCHED_MAX = 50_000
"""Jobs of a team that are read. No index has the references, because every write of a job would pay for it."""
JOBS_NAMED_MAX = 10


async def users_of_secret(view: ReadView, cipher: SecretCipher, team: str, name: str) -> list[str]:
    """Return phrases that name the users of a secret, and the jobs that were too many to search."""
    opened = DataKeys(view, cipher).opened  # A reference can be part of a sealed text.
    jobs = in_turns(islice(view.jobs_after(team), JOBS_SEARCHED_MAX))
    names = sorted([job.name async for job in jobs if _job_uses(opened(job), name)])
    users = [f"job {job_name}" for job_name in names[:JOBS_NAMED_MAX]]
    if more := len(names[JOBS_NAMED_MAX:]):
        users.append(plural(more, "more job"))
    if (settings := view.team(team)) is not None and name in _names_in_notify(opened(settings).notify):
        users.append(f"the default notifications of team {team}")
    if (unread := view.team_use(team).jobs - JOBS_SEARCHED_MAX) > 0:
        users.append(f"possibly {plural(unread, 'job')} beyond the {JOBS_SEARCHED_MAX:,} that were searched")
    return users


def _job_uses(job: Job, name: str) -> bool:
    if f"${{secret:{name}}}".encode() not in msgspec.json.encode((job.target, job.notify)):  # This is much faster.
        return False
    return name in secret_names(msgspec.to_builtins(job.target)) or name in _names_in_notify(job.notify)


def _names_in_notify(notify: Notify | None) -> set[str]:
    if notify is None:
        return set()
    return secret_names({"url": notify.url, "signing_secret": notify.signing_secret, "body": " ".join(notify.to)})
