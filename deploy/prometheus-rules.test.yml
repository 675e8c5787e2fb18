# Run with: promtool test rules prometheus-rules.test.yml
rule_files: [prometheus-rules.yml]
evaluation_interval: 15s
tests:
  - interval: 15s  # n1 is cut off
    input_series:
      - {series: 'horae_raft_quorum{job="horae", instance="a"}', values: "0x30"}
      - {series: 'horae_raft_leader{job="horae", instance="b"}', values: "1x30"}
      - {series: 'horae_finding{job="horae", instance="a", code="no_quorum", severity="error", node="n1"}', values: "1x30"}
      - {series: 'horae_finding{job="horae", instance="a", code="member_down", severity="error", node="n2"}', values: "1x30"}
      - {series: 'horae_finding{job="horae", instance="b", code="member_down", severity="error", node="n1"}', values: "1x30"}
      - {series: 'horae_finding{job="horae", instance="c", code="member_down", severity="error", node="n1"}', values: "1x30"}
      - {series: 'horae_finding{job="horae", instance="b", code="upgrade_unfinished", severity="warning"}', values: "1x30"}
      - {series: 'horae_dead_runs_total{job="horae", instance="b", team="long-ago"}', values: "3x30"}
    alert_rule_test:
      - {eval_time: 30s, alertname: HoraeError, exp_alerts: []}
      - {eval_time: 6m, alertname: HoraeWarning, exp_alerts: []}
      - {eval_time: 6m, alertname: HoraeRunsDead, exp_alerts: []}
      - eval_time: 2m
        alertname: HoraeError
        exp_alerts:
          - exp_labels: {severity: critical, code: member_down, node: n1}
            exp_annotations:
              summary: "member_down n1 "
              description: Run `horae doctor` for the cause and the remedy.
  - interval: 15s
    input_series:
      - {series: 'up{job="horae", instance="a"}', values: "1x20"}
      - {series: 'up{job="horae", instance="b"}', values: "1x4 0x16"}
      - {series: 'horae_raft_leader{job="horae", instance="a"}', values: "1x12 0x8"}
      - {series: 'horae_raft_leader{job="horae", instance="b"}', values: "0x20"}
      - {series: 'horae_dead_runs_total{job="horae", instance="a", team="billing"}', values: "0x4 3x16"}
      - {series: 'horae_dead_runs_total{job="horae", instance="b", team="billing"}', values: "0x4 3x16"}
      - {series: 'horae_dead_runs_total{job="horae", instance="a", team="dismissed"}', values: "0x4 3x16"}
      - {series: 'horae_dead_list_runs{job="horae", instance="a", team="dismissed"}', values: "0x4 3x2 0x13"}
    alert_rule_test:
      - eval_time: 1m
        alertname: HoraeNodeDown
        exp_alerts: []
      - eval_time: 3m
        alertname: HoraeNodeDown
        exp_alerts:
          - exp_labels: {severity: warning, job: horae, instance: b}
            exp_annotations:
              summary: Node b is unreachable
              description: Prometheus cannot scrape it, and the cluster does not report it as down. Check its API address, certificate and token.
      - eval_time: 1m
        alertname: HoraeNoLeader
        exp_alerts: []
      - eval_time: 4m
        alertname: HoraeNoLeader
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: The cluster has no leader
              description: No new ticks are fired and no writes are accepted. Run `horae doctor` with the addresses of all members.
      - eval_time: 3m
        alertname: HoraeRunsDead
        exp_alerts:
          - exp_labels: {severity: warning, team: billing}
            exp_annotations:
              summary: Runs of team billing failed permanently
              description: "List them with: horae run dead --team billing"
  - name: a killed member fires one alert, and none after it returns
    interval: 15s
    input_series:
      - {series: 'horae_raft_leader{job="horae", instance="a"}', values: "1x80"}
      - {series: 'up{job="horae", instance="c"}', values: "1x3 0x30 1x46"}
      - {series: 'horae_finding{job="horae", instance="a", code="member_down", severity="error", node="n3"}', values: "_x5 1x29 stale"}
      - {series: 'horae_finding{job="horae", instance="a", code="quorum_at_risk", severity="warning", cause="member_down"}', values: "_x5 1x29 stale"}
      - {series: 'horae_lease_expired_total{job="horae", instance="a"}', values: "0x4 1x75"}
      - {series: 'horae_raft_term{job="horae", instance="a"}', values: "1+1x5 6x74"}
    promql_expr_test:
      - expr: &firing count by (alertname, code, node) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: *firing
        eval_time: 8m
        exp_samples: [{labels: '{alertname="HoraeError", code="member_down", node="n3"}', value: 1}]
      - expr: *firing
        eval_time: 10m30s
        exp_samples: []
  - name: an expired session that nothing explains
    interval: 15s
    input_series:
      - {series: 'horae_raft_leader{job="horae", instance="a"}', values: "1x80"}
      - {series: 'horae_lease_expired_total{job="horae", instance="a"}', values: "0x4 1x75"}
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples: [{labels: '{alertname="HoraeLeaseExpired"}', value: 1}]
  - name: a full disk
    interval: 15s
    input_series:
      - {series: 'horae_raft_leader{job="horae", instance="a"}', values: "1x80"}
      - {series: 'horae_raft_quorum{job="horae", instance="c"}', values: "0x80"}
      - {series: 'horae_finding{job="horae", instance="a", code="disk_full", severity="error", node="n3"}', values: "1x80"}
      - {series: 'horae_finding{job="horae", instance="a", code="member_down", severity="error", node="n3", cause="disk_full"}', values: "1x80"}
      - {series: 'horae_finding{job="horae", instance="c", code="disk_full", severity="error", node="n3"}', values: "1x80"}
      - {series: 'horae_finding{job="horae", instance="c", code="no_quorum", severity="error", node="n3", cause="disk_full"}', values: "1x80"}
    promql_expr_test:
      - expr: *firing
        eval_time: 8m
        exp_samples: [{labels: '{alertname="HoraeError", code="disk_full", node="n3"}', value: 1}]
  - name: two of three members are down
    interval: 15s
    input_series:
      - {series: 'horae_raft_leader{job="horae", instance="a"}', values: "0x80"}
      - {series: 'horae_raft_quorum{job="horae", instance="a"}', values: "0x80"}
      - {series: 'up{job="horae", instance="b"}', values: "0x80"}
      - {series: 'up{job="horae", instance="c"}', values: "0x80"}
      - {series: 'horae_finding{job="horae", instance="a", code="no_quorum", severity="error", node="n1"}', values: "1x80"}
      - {series: 'horae_finding{job="horae", instance="a", code="member_down", severity="error", node="n2"}', values: "1x80"}
      - {series: 'horae_finding{job="horae", instance="a", code="member_down", severity="error", node="n3"}', values: "1x80"}
    promql_expr_test:
      - expr: *firing
        eval_time: 8m
        exp_samples: [{labels: '{alertname="HoraeNoLeader"}', value: 1}]
  - name: a learner is cut off, which only it knows
    interval: 15s
    input_series:
      - {series: 'horae_raft_leader{job="horae", instance="a"}', values: "1x80"}
      - {series: 'horae_raft_quorum{job="horae", instance="d"}', values: "0x80"}
      - {series: 'horae_finding{job="horae", instance="d", code="no_quorum", severity="error", node="n4"}', values: "1x80"}
      - {series: 'horae_finding{job="horae", instance="d", code="member_down", severity="error", node="n1"}', values: "1x80"}
    promql_expr_test:
      - expr: *firing
        eval_time: 8m
        exp_samples: [{labels: '{alertname="HoraeError", code="no_quorum", node="n4"}', value: 1}]
  - name: packet loss costs the quorum now and then
    interval: 15s
    input_series:
      - {series: 'horae_raft_leader{job="horae", instance="a"}', values: "1x80"}
      - {series: 'horae_finding{job="horae", instance="a", code="link_lossy", severity="warning"}', values: "1x9 stale 1x9 stale 1x20"}
      - {series: 'horae_finding{job="horae", instance="a", code="link_lossy", severity="error"}', values: "_x10 1 stale _x9 1 stale"}
    promql_expr_test:
      - expr: *firing
        eval_time: 8m
        exp_samples: [{labels: '{alertname="HoraeWarning", code="link_lossy"}', value: 1}]
