# Alert rules for a Horae cluster whose nodes are scraped as job="horae". Check them with: promtool check rules prometheus-rules.yml
# Cluster-wide counters (runs, ticks, dead runs) are replicated to every node, so the rules use max(), not sum().
groups:
  # The nodes diagnose the cluster, and export the result as horae_finding.
  - name: horae-findings
    rules:
      # A node without a quorum cannot tell whether the others are down.
      - alert: HoraeError
        expr: >-
          max by (code, node, team) (horae_finding{job="horae", severity="error"}
          unless (horae_finding{job="horae", code="member_down"} and on (instance) horae_raft_quorum{job="horae"} == 0))
        for: 1m
        labels: {severity: critical}
        annotations: &finding
          summary: "{{ $labels.code }} {{ $labels.node }} {{ $labels.team }}"
          description: Run `horae doctor` for the cause and the remedy.
      - alert: HoraeWarning
        expr: max by (code, node, team) (horae_finding{job="horae", severity="warning", code!~"upgrade_unfinished|key_rotation_unfinished|node_draining"})
        for: 5m
        labels: {severity: warning}
        annotations: *finding
      - alert: HoraeMaintenanceUnfinished
        expr: max by (code, node, team) (horae_finding{job="horae", code=~"upgrade_unfinished|key_rotation_unfinished|node_draining"})
        for: 1d
        labels: {severity: warning}
        annotations: *finding

  # What a node cannot report itself.
  - name: horae-outside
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

  # Past events and trends, which need a time series.
  - name: horae-history
    rules:
      # A team's series appears with its first dead run, which increase() does not count.
      - alert: HoraeRunsDead
        expr: >-
          (max by (team) (increase(horae_dead_runs_total{job="horae"}[15m])) > 0
          or (max by (team) (horae_dead_runs_total{job="horae"}) unless max by (team) (horae_dead_runs_total{job="horae"} offset 15m))
          and on () max(increase(horae_runs_total{job="horae", outcome="dead"}[15m])) > 0)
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
      - alert: HoraeStartsLate
        expr: >-
          histogram_quantile(0.99, sum by (le) (rate(horae_run_start_delay_seconds_bucket{job="horae"}[5m]))) > 2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The 99th percentile of start delay is {{ $value }} s"
      - alert: HoraeQueueLong
        expr: max(sum by (instance) (horae_queue_depth{job="horae"})) > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} queued runs are not claimed by any node"
      - alert: HoraeElections
        expr: max(changes(horae_raft_term{job="horae"}[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: The leader changes frequently
          description: "{{ $value }} elections in 15 minutes. Check for a slow disk, an overloaded machine or packet loss."
      - alert: HoraeLeaseExpired
        expr: max(increase(horae_lease_expired_total{job="horae"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: A node's session expired and its unstarted runs were reassigned
      - alert: HoraeNotificationsFailed
        expr: max(increase(horae_notifications_failed_total{job="horae"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: Notifications were dropped without being delivered
      - alert: HoraeInternalErrors
        expr: max by (component) (increase(horae_internal_errors_total{job="horae"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Internal errors in {{ $labels.component }}"
      - alert: HoraeRunsHealed
        expr: max by (what) (increase(horae_runs_healed_total{job="horae"}[1h])) > 0
        labels: {severity: info}
        annotations:
          summary: "The leader repaired stuck work ({{ $labels.what }})"
      - alert: HoraeStateScrubOverdue
        expr: changes(horae_state_scrub_timestamp_seconds{job="horae"}[1d]) == 0
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not finished verifying its stored records for a day or more"
