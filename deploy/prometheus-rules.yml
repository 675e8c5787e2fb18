# Alert rules for a Horae cluster whose nodes are scraped as job="horae". Check them with: promtool check rules prometheus-rules.yml
# Cluster-wide counters (runs, ticks, dead runs) are replicated to every node, so the rules use max(), not sum().
groups:
  # The nodes diagnose the cluster, and export the result as horae_finding. One incident fires one alert: that of its root cause.
  # The rules of a group run in order, so each can give way to those above it.
  - name: horae-findings
    rules:
      - alert: HoraeNoLeader
        expr: absent(horae_raft_leader{job="horae"}) or sum(horae_raft_leader{job="horae"}) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: The cluster has no leader
          description: No new ticks are fired and no writes are accepted. Run `horae doctor` with the addresses of all members.
      # A node without a quorum cannot tell whether the others are down. Its errors count only for a node about which
      # those with a quorum report none.
      - alert: HoraeError
        expr: >-
          (max by (code, node, team) (horae_finding{job="horae", severity="error", cause=""}
          unless on (instance) horae_raft_quorum{job="horae"} == 0)
          or on (node) max by (code, node, team) (horae_finding{job="horae", severity="error", cause="", code!="member_down"}))
          unless on () ALERTS{alertname="HoraeNoLeader", alertstate="firing"}
        for: 1m
        labels: {severity: critical}
        annotations: &finding
          summary: "{{ $labels.code }} {{ $labels.node }} {{ $labels.team }}"
          description: Run `horae doctor` for the cause and the remedy.
      # Errors count too, because a finding that is an error now and then would otherwise never fire either alert.
      - alert: HoraeWarning
        expr: >-
          max by (code, node, team) (horae_finding{job="horae", cause="", code!~"upgrade_unfinished|key_rotation_unfinished|node_draining"}
          unless on (instance) horae_raft_quorum{job="horae"} == 0)
          unless on (code, node, team) ALERTS{alertname="HoraeError", alertstate="firing"}
        for: 5m
        labels: {severity: warning}
        annotations: *finding
      - alert: HoraeMaintenanceUnfinished
        expr: max by (code, node, team) (horae_finding{job="horae", code=~"upgrade_unfinished|key_rotation_unfinished|node_draining"})
        for: 1d
        labels: {severity: warning}
        annotations: *finding
      # A scrape does not know the node's ID, so the failed scrapes are compared with the number of members that are down.
      - alert: HoraeNodeDown
        expr: >-
          up{job="horae"} == 0
          unless on () count(up{job="horae"} == 0) <= count(ALERTS{alertname="HoraeError", code="member_down"})
          unless on () ALERTS{alertname="HoraeNoLeader"}
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} is unreachable"
          description: Prometheus cannot scrape it, and the cluster does not report it as down. Check its API address, certificate and token.
      # The faults of members that cause elections, expired sessions and late starts.
      - record: horae:member_alert
        expr: >-
          max by (alertstate) (ALERTS{alertname="HoraeNoLeader"} or ALERTS{alertname=~"HoraeError|HoraeWarning",
          code=~"member_down|no_quorum|node_not_ready|member_lagging|raft_frozen|rebuilding|data_missing|cluster_starting|disk_full|disk_slow|cpu_starved|link_slow|link_lossy"})
      # Present while such an alert is about to fire, and for as long after it as the rules below look back.
      - record: horae:member_incident
        expr: max(horae:member_alert or max_over_time(horae:member_alert{alertstate="firing"}[15m]))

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
      # Lost work needs its own response after an incident, so this alert and the one above give way to no other.
      - alert: HoraeTicksMissed
        expr: max by (reason) (increase(horae_ticks_skipped_total{job="horae", reason=~"misfire|deadline"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Ticks were skipped ({{ $labels.reason }})"
      - alert: HoraeStartsLate
        expr: >-
          histogram_quantile(0.99, sum by (le) (rate(horae_run_start_delay_seconds_bucket{job="horae"}[5m]))) > 2
          unless on () (horae:member_incident or ALERTS{alertname=~"HoraeError|HoraeWarning", code=~"outage|tick_overdue|cluster_behind|started_late"})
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
        expr: max(changes(horae_raft_term{job="horae"}[15m])) > 3 unless on () horae:member_incident
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The leader changes frequently
          description: "{{ $value }} elections in 15 minutes. Check for a slow disk, an overloaded machine or packet loss."
      - alert: HoraeLeaseExpired
        expr: max(increase(horae_lease_expired_total{job="horae"}[10m])) > 0 unless on () horae:member_incident
        for: 1m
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
