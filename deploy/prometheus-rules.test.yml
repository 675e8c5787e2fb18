# Run with: promtool test rules prometheus-rules.test.yml
rule_files: [prometheus-rules.yml]
evaluation_interval: 15s
tests:
  - interval: 15s
    input_series:
      - {series: 'horae_raft_quorum{job="horae", instance="a"}', values: "1x4 0x16"}
      - {series: 'horae_peer_reachable{job="horae", instance="a", peer="n2"}', values: "1x4 0x16"}
    alert_rule_test:
      - eval_time: 1m
        alertname: HoraeNoQuorum
        exp_alerts: []
      - eval_time: 2m
        alertname: HoraeNoQuorum
        exp_alerts:
          - exp_labels: {severity: critical, job: horae, instance: a}
            exp_annotations:
              summary: Node a cannot reach a majority
              description: Its cluster-wide metrics are stale. Run `horae doctor`.
      - eval_time: 4m
        alertname: HoraePeerUnreachable
        exp_alerts:
          - exp_labels: {severity: warning, job: horae, instance: a, peer: n2}
            exp_annotations:
              summary: Node a cannot connect to member n2
              description: Run `horae doctor` to see the connection error.
  - interval: 1m
    input_series:
      - {series: 'horae_keyring_version{job="horae", instance="a"}', values: "4x70"}
      - {series: 'horae_keyring_version{job="horae", instance="b"}', values: "1x70"}
      - {series: 'horae_keyring_rotating{job="horae", instance="a"}', values: "1x5 0x65"}
    alert_rule_test:
      - eval_time: 62m
        alertname: HoraeKeyRotationUnfinished
        exp_alerts:
          - exp_labels: {severity: warning, job: horae, instance: b}
            exp_annotations:
              summary: b has not finished a key rotation
              description: Run horae cluster keys status, and finish the rotation.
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
      - {series: 'horae_jobs_overdue{job="horae", instance="a"}', values: "0x20"}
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
      - eval_time: 4m
        alertname: HoraeJobsOverdue
        exp_alerts: []
  - interval: 15s  # time() starts at 0
    input_series:
      - {series: 'horae_certificate_expiry_timestamp_seconds{job="horae", instance="a", setting="tls-cert"}', values: "1209660x20"}
      - {series: 'horae_certificate_expiry_timestamp_seconds{job="horae", instance="b", setting="raft-tls-ca"}', values: "2419200x8 150x12"}
    alert_rule_test:
      - eval_time: 30s
        alertname: HoraeCertificateExpires
        exp_alerts: []
      - eval_time: 2m
        alertname: HoraeCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, job: horae, instance: a, setting: tls-cert}
            exp_annotations:
              summary: The tls-cert of a expires in 13d 23h 59m 0s
              description: Replace the certificate file. No restart is needed.
      - eval_time: 2m
        alertname: HoraeCertificateExpired
        exp_alerts: []
      - eval_time: 3m
        alertname: HoraeCertificateExpired
        exp_alerts:
          - exp_labels: {severity: critical, job: horae, instance: b, setting: raft-tls-ca}
            exp_annotations:
              summary: The raft-tls-ca of b has expired
              description: New connections fail. Replace the certificate file. No restart is needed.
  - interval: 15s
    input_series:
      - {series: 'horae_jobs_quarantined{job="horae", instance="a"}', values: "0x3 1x3 0x3"}
    alert_rule_test:
      - eval_time: 90s
        alertname: HoraeJobsQuarantined
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Jobs are quarantined after an internal error and do not run
      - eval_time: 150s
        alertname: HoraeJobsQuarantined
        exp_alerts: []
  - interval: 1m
    input_series:
      - {series: 'horae_audit_stream_lag_seconds{job="horae", instance="a"}', values: "0 30 90 0"}
      - {series: 'horae_audit_stream_missed_total{job="horae", instance="a"}', values: "0 0 0 7"}
    alert_rule_test:
      - eval_time: 2m
        alertname: HoraeAuditStreamStalled
        exp_alerts:
          - exp_labels: {severity: warning, job: horae, instance: a}
            exp_annotations:
              summary: a is not writing its audit stream
      - eval_time: 2m
        alertname: HoraeAuditStreamGap
        exp_alerts: []
      - eval_time: 3m
        alertname: HoraeAuditStreamGap
        exp_alerts:
          - exp_labels: {severity: warning, job: horae, instance: a}
            exp_annotations:
              summary: The audit stream of a has a gap
