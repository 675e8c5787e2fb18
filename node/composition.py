"""Assemble a node from its runtime and its API services."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from random import Random
from typing import TYPE_CHECKING

from executor.base.interface import Executor
from node.alerts.sender import AlertSender
from node.archive.folder import ArchiveFolder
from node.archive.peers import ArchivePeers, Transport
from node.archive.store import ArchiveStore
from node.base.clock import Clock
from node.base.config import RUNS_KEEP_DAYS_DEFAULT, NodeConfig
from node.base.context import NodeContext
from node.base.encryption import SecretCipher
from node.base.right_of_way import RightOfWay
from node.base.s3 import S3Store
from node.base.ulid import UlidSource
from node.interface.joining import NodeFiles
from node.leader.delivery import Delivery, Sender
from node.leader.log_tails import LogTails
from node.runlogs.store import RunLogs
from node.runner.target_secrets import TargetSecrets
from node.runtime import Runtime
from node.service.audit import Audit
from node.service.backfills import Backfills
from node.service.backups.scheduled import BackupSchedule, ScheduledBackups
from node.service.calendars import Calendars
from node.service.cluster.admissions import Admissions
from node.service.cluster.archive import Archive
from node.service.cluster.diagnosis import Diagnosis
from node.service.cluster.pause import Pause
from node.service.cluster.service import Cluster
from node.service.core.base import Dependencies, Identity
from node.service.core.proposer import Proposer
from node.service.core.reads import Reads
from node.service.core.sealer import Sealer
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
from node.service.scheduler import Scheduler
from node.service.search.history import RunHistory
from node.service.search.verification import Verification
from node.service.secrets import Secrets
from node.service.tasks.applications import Applications
from node.service.tasks.controls import TaskControls
from node.service.tasks.polls import Polls
from node.service.teams import Teams
from node.service.tokens import Tokens
from node.session.clock_skew import ClockSkews, CorrectedClock
from node.session.lag import CpuWaits
from node.telemetry.metrics import Metrics
from raftlog.base.interface import Log
from statemachine.reader import StateReader

if TYPE_CHECKING:
    from node.runner.tracing import AttemptTracer


@dataclass(frozen=True, kw_only=True, slots=True)
class NodeDependencies:
    """A node's external dependencies, which tests and the simulator replace."""

    log: Log
    reader: StateReader
    executors: Mapping[str, Executor]
    sender: Sender
    """Sends webhooks."""
    alerts: AlertSender = field(default_factory=AlertSender)
    logs: RunLogs
    archive_folder: ArchiveFolder
    archive_bucket: S3Store | None = None
    archive_transport: Transport | None = None
    """None if the node has no peers."""
    clock: Clock
    random: Random
    cpu_waits: CpuWaits = tuple
    tracer: AttemptTracer | None = None
    backups: BackupSchedule | None = None
    node_files: Callable[[], NodeFiles] | None = None
    """Returns what a joining node gets. None if this node lacks the CA's key."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Node:
    runtime: Runtime
    service: Scheduler
    skews: ClockSkews


def compose(
    config: NodeConfig,
    deps: NodeDependencies,
    identity: Identity,
    *,
    version: str,
    allow_link_local: bool = False,
) -> Node:
    """Build a node. It does no background work until its runtime is run."""
    skews = ClockSkews(deps.clock, config.node)
    clock = CorrectedClock(deps.clock, skews)
    right_of_way = RightOfWay(clock.monotonic, lambda: deps.log.load)
    context = NodeContext(config, deps.log, deps.reader, clock, right_of_way)
    backup_interval_s = None if deps.backups is None else deps.backups.interval_s
    metrics = Metrics(
        reader=deps.reader,
        clock=clock,
        keys=config.keys,
        backup_interval_s=backup_interval_s,
        log_status=lambda: deps.log.status,
        running=lambda: runtime.runner.attempts.running_by_kind(),
        waiting=lambda: runtime.runner.attempts.waiting,
        executors_up=lambda: runtime.reaper.up_by_kind(),
        skew_s=lambda live: skews.skews_s(live).get(config.node),
        stale_s=lambda: runtime.probe.stale_s,
        loop_lag_s=lambda: runtime.loop_lag.worst_s,
        run_log_stats=lambda: deps.logs.stats,
        archive_status=lambda: archive.status(),
    )
    peers = ArchivePeers(deps.archive_transport, config.keys, deps.reader)
    delivery = Delivery(context, sender=deps.sender, alerts=deps.alerts, tails=LogTails(config.node, deps.logs, peers))
    runtime = Runtime(
        context,
        executors=deps.executors,
        delivery=delivery,
        logs=deps.logs,
        skews=skews,
        random=deps.random.random,
        random_bytes=deps.random.randbytes,
        cpu_waits=deps.cpu_waits,
        metrics=metrics,
        version=version,
        tzdata=identity.tzdata,
        tracer=deps.tracer,
    )
    reads = Reads(reader=deps.reader, probe=runtime.probe, keys=config.keys)
    shared = Dependencies(
        archive=ArchiveStore(config.node, deps.archive_folder, deps.archive_bucket, peers),
        identity=identity,
        alerts=deps.alerts,
        keys=config.keys,
        log=deps.log,
        reads=reads,
        proposer=Proposer(
            log=deps.log,
            reader=deps.reader,
            clock=clock,
            probe=runtime.probe,
            sealer=Sealer(reads, config.keys, deps.random.randbytes),
            time_known_for_s=skews.known_for_s,
        ),
        clock=clock,
        right_of_way=right_of_way,
        new_id=UlidSource(wall_ms=clock.wall_ms, random_bytes=deps.random.randbytes),
        random=deps.random.random,
        random_bytes=deps.random.randbytes,
        allow_link_local=allow_link_local,
        storage_settings=config.storage_settings,
        backup_interval_s=backup_interval_s,
    )
    archive = Archive(shared, context, deps.logs)
    for loop in (archive.archiver.archive_forever, archive.archiver.maintain_forever, archive.replica.run):
        runtime.add_loop("archive", loop)
    history = RunHistory(shared, keep_days=config.runs_keep_days)
    if config.runs_keep_days != RUNS_KEEP_DAYS_DEFAULT:
        runtime.conditions.settings["--keep-days"] = f"{config.runs_keep_days:g}"
    if allow_link_local:
        runtime.conditions.settings["--allow-link-local"] = "set"
    if deps.backups is not None:
        runtime.add_loop("backup", ScheduledBackups(shared, deps.backups).run)
    logs, cipher, jobs = deps.logs, SecretCipher(config.keys), Jobs(shared, history=history)
    cluster = Cluster(
        shared,
        archive=archive,
        skews=skews,
        heartbeats=runtime.heartbeats,
        set_draining=runtime.set_draining,
        drain_worker=runtime.gateway.drain,
        not_ready=runtime.not_ready,
        metrics_text=metrics.text,
    )
    service = Scheduler(
        jobs=jobs,
        applications=Applications(shared, jobs=jobs, history=history),
        tasks=TaskControls(shared, jobs=jobs),
        polls=Polls(shared, logs=logs),
        dry_runs=DryRuns(shared, history=history),
        runs=Runs(shared, history=history, logs=logs, secrets=TargetSecrets(deps.reader, cipher)),
        explanations=Explanations(shared, history=history),
        verification=Verification(shared, history=history),
        overview=Overview(shared),
        dead_runs=DeadRuns(shared, history=history),
        logs=Logs(shared, history=history, logs=logs),
        events=RunEvents(deps.log),
        backfills=Backfills(shared),
        calendars=Calendars(shared),
        groups=Groups(shared),
        pause=Pause(shared),
        notifications=Notifications(shared, delivery),
        teams=Teams(shared),
        secrets=Secrets(shared, cipher=cipher),
        tokens=Tokens(shared),
        audit=Audit(shared),
        archive=archive,
        workers=runtime.gateway,
        cluster=cluster,
        admissions=Admissions(shared, deps.node_files),
        diagnosis=Diagnosis(
            shared,
            cluster=cluster,
            conditions=runtime.conditions,
            probe=runtime.probe,
            skews=skews,
            logs=logs,
            archive_status=archive.status,
            executors_down=runtime.reaper.unavailable,
        ),
    )
    runtime.add_shutdown_step(service.audit.denials.flush)
    return Node(runtime=runtime, service=service, skews=skews)
