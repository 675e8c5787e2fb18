# Run with: promtool test rules prometheus-rules.test.yml
rule_files: [prometheus-rules.yml]
evaluation_interval: 15s
tests:
  - interval: 15s  # n1 is cut off
    input_series:
      - {series: 'horae_raft_quorum{job="horae", instance="a"}', values: "0x30"}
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
      - {series: 'horae_raft_leader{job="horae", instance="a"}', values: "1x8 0x12"}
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
              description: The other nodes take over its work. If a second node fails, the cluster may lose its quorum.
      - eval_time: 1m
        alertname: HoraeNoLeader
        exp_alerts: []
      - eval_time: 4m
        alertname: HoraeNoLeader
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: The cluster has no leader
              description: No new ticks are fired and no writes are accepted. Check /readyz and the node logs.
      - eval_time: 3m
        alertname: HoraeRunsDead
        exp_alerts:
          - exp_labels: {severity: warning, team: billing}
            exp_annotations:
              summary: Runs of team billing failed permanently
              description: "List them with: horae run dead --team billing"
