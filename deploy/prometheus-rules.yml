# Alert rules for a Horae cluster whose nodes are scraped as job="horae". Check them with: promtool check rules prometheus-rules.yml
# Cluster-wide counters (runs, ticks, dead runs) are replicated to every node, so the rules use max(), not sum().
groups:
  - name: horae-cluster
    rules:
      - alert: HoraeNodeDown
        expr: up{job="horae"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} is unreachable"
          description: The other nodes take over its work. If a second node fails, the cluster may lose its quorum.
      - alert: HoraeNoLeader
        expr: absent(horae_raft_leader{job="horae"}) or sum(horae_raft_leader{job="horae"}) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: The cluster has no leader
          description: No new ticks are fired and no writes are accepted. Check /readyz and the node logs.
      - alert: HoraeNoQuorum
        expr: horae_raft_quorum{job="horae"} == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} cannot reach a majority"
          description: Its cluster-wide metrics are stale. Run `horae doctor`.
      - alert: HoraePeerUnreachable
        expr: horae_peer_reachable{job="horae"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} cannot connect to member {{ $labels.peer }}"
          description: Run `horae doctor` to see the connection error.
      - alert: HoraeCorruptionAlarm
        expr: max by (damaged_node) (horae_corruption_alarm{job="horae"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.damaged_node }} found its database damaged"
          description: The node rebuilds itself. Check its disk and memory, then run `horae cluster alarm clear`.
      - alert: HoraeRebuildStuck
        expr: horae_rebuilding{job="horae"} > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.instance }} has been rebuilding its database for 15 minutes"
          description: A rebuild needs a healthy majority and enough disk space. See the node's log.
      - alert: HoraeElections
        expr: max(changes(horae_raft_term{job="horae"}[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: The leader changes frequently
          description: "{{ $value }} elections in 15 minutes. Check for a slow disk, an overloaded machine or packet loss."
      - alert: HoraeReplicaBehind
        expr: scalar(max(horae_raft_commit_index{job="horae"})) - horae_raft_applied_index{job="horae"} > 10000
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} is {{ $value }} Raft log entries behind"
      - alert: HoraeCommitSlow
        expr: horae_raft_commit_seconds{job="horae"} > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Disk commits on {{ $labels.instance }} take {{ $value | humanizeDuration }}"
      - alert: HoraeLeaseExpired
        expr: max(increase(horae_lease_expired_total{job="horae"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: A node's session expired and its unstarted runs were reassigned
      - alert: HoraeClockSkew
        expr: abs(horae_clock_skew_seconds{job="horae"}) > 0.5
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The clock on {{ $labels.instance }} is off by {{ $value }} s"
          description: It differs from the median of the nodes' clocks. Fix time synchronization on this machine.
      - alert: HoraeClockJump
        expr: max(abs(horae_clock_jump_seconds{job="horae"})) > 0
        labels: {severity: critical}
        annotations:
          summary: "Most members' clocks have jumped by {{ $value }} s"
          description: The cluster keeps its own time for five minutes. Correct the clocks, or run `horae cluster accept-time`.
      - alert: HoraeDiskLow
        expr: horae_disk_low{job="horae"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk on {{ $labels.instance }} is nearly full"
          description: The node rejects writes, and stops participating if the disk fills further. Free disk space.
      - alert: HoraeDatabaseFilling
        expr: horae_lmdb_live_bytes{job="horae"} / horae_lmdb_map_bytes{job="horae"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The database on {{ $labels.instance }} is {{ $value | humanizePercentage }} full"
          description: Lower keep_days or keep_runs to keep fewer runs, or raise --db-max-mib.
      - alert: HoraeDatabaseFragmented
        expr: horae_lmdb_file_bytes{job="horae"} > 2 * horae_lmdb_live_bytes{job="horae"} + 2 ^ 30
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "Most of the database file on {{ $labels.instance }} is unused"
          description: Stop the node and run horae cluster defrag to reclaim the space.
      - alert: HoraeBackupOverdue
        expr: >
          time() - max(horae_backup_last_success_timestamp_seconds{job="horae"})
          > 2 * min(horae_backup_interval_seconds{job="horae"} > 0)
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: No scheduled backup has succeeded for two intervals
      - alert: HoraeBackupFailing
        expr: max(horae_backup_failed{job="horae"}) > 0 and max(horae_backup_interval_seconds{job="horae"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The last scheduled backup failed
          description: horae cluster status shows the error.
      - alert: HoraeArchivingBehind
        expr: horae_archive_lag_seconds{job="horae"} > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Finished runs are not leaving the database fast enough
          description: horae doctor shows the leader's last error.
      - alert: HoraeArchiveFilesMissing
        expr: horae_archive_files_missing{job="horae"} > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lacks history files, so they have too few copies"
      - alert: HoraeCertificateExpires
        expr: horae_certificate_expiry_timestamp_seconds{job="horae"} - time() < 14 * 86400 > 0
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.setting }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: Replace the certificate file. No restart is needed.
      - alert: HoraeCertificateExpired
        expr: horae_certificate_expiry_timestamp_seconds{job="horae"} - time() <= 0
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.setting }} of {{ $labels.instance }} has expired"
          description: New connections fail. Replace the certificate file. No restart is needed.
      - alert: HoraeSecretsWithoutKey
        expr: horae_secrets_without_key{job="horae"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} lacks the encryption key of {{ $value }} stored secrets"
          description: Run horae cluster keys status, and give the node a cluster secret file that has the key.
      - alert: HoraeKeyringFileInvalid
        expr: horae_keyring_file_invalid{job="horae"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use its cluster secret file and may fail to restart"
          description: Copy the current file to the node.
      - alert: HoraeKeyRotationUnfinished
        expr: >-
          horae_keyring_rotating{job="horae"} == 1
          or horae_keyring_version{job="horae"} < scalar(max(horae_keyring_version{job="horae"}))
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not finished a key rotation"
          description: Run horae cluster keys status, and finish the rotation.
      - alert: HoraeLoopLag
        expr: horae_loop_lag_seconds{job="horae"} > 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The event loop on {{ $labels.instance }} lags by {{ $value }} s"
      - alert: HoraeContainerEngineDown
        expr: horae_executor_up{job="horae", kind="container"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach its container engine"

  - name: horae-runs
    rules:
      - alert: HoraeClusterPaused
        expr: max(horae_cluster_paused{job="horae"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The cluster is paused, so no job runs"
      - alert: HoraeAttemptsDisconnected
        expr: max(horae_attempts_disconnected{job="horae"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Started attempts are waiting for a node that is down; if its machine is off, run horae cluster purge
      - alert: HoraeJobsOverdue
        expr: max(horae_jobs_overdue{job="horae"}) > 0 unless max(horae_cluster_paused{job="horae"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} jobs are overdue by more than a failover takes"
      - alert: HoraeStartsLate
        expr: >-
          histogram_quantile(0.99, sum by (le) (rate(horae_run_start_delay_seconds_bucket{job="horae"}[5m]))) > 2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The 99th percentile of start delay is {{ $value }} s"
      - alert: HoraeRunsDead
        expr: >-
          max by (team) (increase(horae_dead_runs_total{job="horae"}[15m])) > 0
          unless max by (team) (horae_dead_list_runs{job="horae"}) == 0
        labels: {severity: warning}
        annotations:
          summary: "Runs of team {{ $labels.team }} failed permanently"
          description: "List them with: horae run dead --team {{ $labels.team }}"
      - alert: HoraeTicksMissed
        expr: max by (reason) (increase(horae_ticks_skipped_total{job="horae", reason=~"misfire|deadline"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Ticks were skipped ({{ $labels.reason }})"
      - alert: HoraeRunsUnplaceable
        expr: max(horae_runs_unplaceable{job="horae"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} runs cannot be placed on any node"
          description: No live node has the required tags or target type.
      - alert: HoraeDestinationUnavailable
        expr: max by (team, destination) (horae_destination_waiting_runs{job="horae"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} runs of team {{ $labels.team }} wait for {{ $labels.destination }}"
      - alert: HoraeTasksWaiting
        expr: max by (team, application) (horae_application_oldest_waiting_seconds{job="horae"}) > 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Tasks of {{ $labels.team }}/{{ $labels.application }} have waited over five minutes for a worker"
      - alert: HoraeQueueLong
        expr: max(sum by (instance) (horae_queue_depth{job="horae"})) > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} queued runs are not claimed by any node"
      - alert: HoraeNotificationsStuck
        expr: min_over_time(horae_notifications_pending{job="horae"}[30m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Notifications have been pending for 30 minutes
      - alert: HoraeNotificationsFailed
        expr: max(increase(horae_notifications_failed_total{job="horae"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: Notifications were dropped without being delivered
      - alert: HoraeUpgradeIncomplete
        expr: max(horae_cluster_version_max{job="horae"}) > max(horae_cluster_version{job="horae"})
        for: 24h
        labels: {severity: warning}
        annotations:
          summary: The cluster version is held or only some nodes are upgraded, so new features are still off
      - alert: HoraeStateDigestMismatch
        expr: horae_state_digest_mismatches{job="horae"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The state of {{ $labels.instance }} differs from that of other nodes"
      - alert: HoraeStateScrubOverdue
        expr: changes(horae_state_scrub_timestamp_seconds{job="horae"}[1d]) == 0
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not finished verifying its stored records for a day or more"
      - alert: HoraeJobsQuarantined
        expr: max(horae_jobs_quarantined{job="horae"}) > 0
        labels: {severity: critical}
        annotations:
          summary: Jobs are quarantined after an internal error and do not run
      - alert: HoraeInternalErrors
        expr: max by (component) (increase(horae_internal_errors_total{job="horae"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Internal errors in {{ $labels.component }}"
      - alert: HoraeStalls
        expr: increase(horae_stalls_total{job="horae"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A request or job stalled {{ $labels.instance }}"
      - alert: HoraeRunsHealed
        expr: max by (what) (increase(horae_runs_healed_total{job="horae"}[1h])) > 0
        labels: {severity: info}
        annotations:
          summary: "The leader repaired stuck work ({{ $labels.what }})"
      - alert: HoraeLogsLost
        expr: increase(horae_run_logs_lost_total{job="horae"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} failed to write run logs"
      - alert: HoraeAuditStreamStalled
        expr: horae_audit_stream_lag_seconds{job="horae"} > 60
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not writing its audit stream"
      - alert: HoraeAuditStreamGap
        expr: increase(horae_audit_stream_missed_total{job="horae"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The audit stream of {{ $labels.instance }} has a gap"
      - alert: HoraeSsoProviderDown
        expr: horae_sso_provider_up{job="horae"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use the identity provider {{ $labels.issuer }}"
