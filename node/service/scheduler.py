"""The services of one node, as the API receives them."""

from dataclasses import dataclass

from node.gateway.gateway import Gateway
from node.service.audit import Audit
from node.service.backfills import Backfills
from node.service.calendars import Calendars
from node.service.cluster.admissions import Admissions
from node.service.cluster.archive import Archive
from node.service.cluster.diagnosis import Diagnosis
from node.service.cluster.pause import Pause
from node.service.cluster.service import Cluster
from node.service.dead_runs import DeadRuns
from node.service.dry_run import DryRuns
from node.service.events import RunEvents
from node.service.explanations import Explanations
from node.service.groups import Groups
from node.service.jobs import Jobs
from node.service.logs import Logs
from node.service.notifications import Notifications
from node.service.overview import Overview
from node.service.runs import Runs
from node.service.search.verification import Verification
from node.service.secrets import Secrets
from node.service.tasks.applications import Applications
from node.service.tasks.controls import TaskControls
from node.service.tasks.polls import Polls
from node.service.teams import Teams
from node.service.tokens import Tokens


@dataclass(frozen=True, kw_only=True, slots=True)
class Scheduler:
    """All services of one node."""

    jobs: Jobs
    dry_runs: DryRuns
    runs: Runs
    explanations: Explanations
    verification: Verification
    overview: Overview
    dead_runs: DeadRuns
    logs: Logs
    events: RunEvents
    backfills: Backfills
    calendars: Calendars
    groups: Groups
    applications: Applications
    tasks: TaskControls
    polls: Polls
    notifications: Notifications
    teams: Teams
    pause: Pause
    secrets: Secrets
    tokens: Tokens
    audit: Audit
    workers: Gateway
    cluster: Cluster
    admissions: Admissions
    archive: Archive
    diagnosis: Diagnosis
