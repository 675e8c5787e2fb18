# Alert rules for a Horae cluster whose nodes are scraped as job="horae". Check them with: promtool check rules prometheus-rules.yml
# What the cluster counts (runs, ticks, dead runs) is the same on every node, so max() takes it once.
groups:
  - name: horae-cluster
    rules:
      - alert: HoraeNodeDown
        expr: up{job="horae"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} does not answer"
          description: The others take over what it ran. A second one down may cost the quorum.
      - alert: HoraeNoLeader
        expr: absent(horae_raft_leader{job="horae"}) or sum(horae_raft_leader{job="horae"}) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: No node leads
          description: Without a leader nothing new is fired or acknowledged. Look at /readyz and the logs of the nodes.
      - alert: HoraeElections
        expr: max(changes(horae_raft_term{job="horae"}[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: The leadership keeps changing
          description: "{{ $value }} elections in a quarter of an hour: a slow disk, a busy machine, or a network that drops packets."
      - alert: HoraeReplicaBehind
        expr: scalar(max(horae_raft_commit_index{job="horae"})) - horae_raft_applied_index{job="horae"} > 10000
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} is {{ $value }} entries behind"
      - alert: HoraeCommitSlow
        expr: horae_raft_commit_seconds{job="horae"} > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} for a commit"
      - alert: HoraeLeaseExpired
        expr: max(increase(horae_lease_expired_total{job="horae"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: A node lost its lease, and its runs were started elsewhere
      - alert: HoraeClockSkew
        expr: abs(horae_clock_skew_seconds{job="horae"}) > 0.5
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is {{ $value }} s off"
          description: Horae goes by the median of the clocks; mend the time service of that machine.
      - alert: HoraeDiskLow
        expr: horae_disk_low{job="horae"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          description: The node takes no part until there is room.
      - alert: HoraeDatabaseFilling
        expr: horae_lmdb_used_bytes{job="horae"} / horae_lmdb_map_bytes{job="horae"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The database of {{ $labels.instance }} is {{ $value | humanizePercentage }} full"
          description: Keep fewer runs (keep_days, keep_runs).
      - alert: HoraeCertificateExpires
        expr: horae_certificate_expiry_timestamp_seconds{job="horae"} - time() < 14 * 86400 > 0
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.setting }} of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: Put a new certificate into its file; it is used without a restart.
      - alert: HoraeCertificateExpired
        expr: horae_certificate_expiry_timestamp_seconds{job="horae"} - time() <= 0
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.setting }} of {{ $labels.instance }} has expired"
          description: New connections are refused. Put a new certificate into its file; it is used without a restart.
      - alert: HoraeLoopLag
        expr: horae_loop_lag_seconds{job="horae"} > 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The loop of {{ $labels.instance }} turns {{ $value }} s late"
      - alert: HoraeContainerEngineDown
        expr: horae_executor_up{job="horae", kind="container"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach its container engine"

  - name: horae-runs
    rules:
      - alert: HoraeJobsOverdue
        expr: max(horae_jobs_overdue{job="horae"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} jobs are late beyond a failover"
      - alert: HoraeStartsLate
        expr: >-
          histogram_quantile(0.99, sum by (le) (rate(horae_run_start_delay_seconds_bucket{job="horae"}[5m]))) > 2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "One run in a hundred starts {{ $value }} s late or more"
      - alert: HoraeRunsDead
        expr: max by (team) (increase(horae_dead_runs_total{job="horae"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Runs of team {{ $labels.team }} failed permanently"
          description: "List them with: horae run list --state dead --team {{ $labels.team }}"
      - alert: HoraeTicksMissed
        expr: max by (reason) (increase(horae_ticks_skipped_total{job="horae", reason=~"misfire|deadline"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Ticks were not run ({{ $labels.reason }})"
      - alert: HoraeRunsUnplaceable
        expr: max(horae_runs_unplaceable{job="horae"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} runs wait for a node that can run them"
          description: No live node has the tags or the executor that they ask for.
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
          summary: Notifications have been owed for half an hour
      - alert: HoraeNotificationsFailed
        expr: max(increase(horae_notifications_failed_total{job="horae"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: Notifications were given up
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
      - alert: HoraeRunsHealed
        expr: max by (what) (increase(horae_runs_healed_total{job="horae"}[1h])) > 0
        labels: {severity: info}
        annotations:
          summary: "Something rested past its deadline and was healed ({{ $labels.what }})"
      - alert: HoraeLogsLost
        expr: increase(horae_run_logs_lost_total{job="horae"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} could not keep logs of runs"
