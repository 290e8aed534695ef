# Tests of all alerts: promtool test rules alerts.test.yaml
rule_files:
  - recording.rules.yaml
  - alerts.rules.yaml
evaluation_interval: 1m

tests:
  - name: 'RevgateMemberDown fires if one of three members is down'
    interval: 1m
    input_series:
      - series: 'up{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x20
      - series: 'up{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 0x20
      - series: 'up{job="revgate", namespace="kv", instance="revgate-2"}'
        values: 1x20
    alert_rule_test:
      - eval_time: 5m
        alertname: RevgateMemberDown
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-1
            exp_annotations:
              summary: A revgate member is down.
              description: "Prometheus has failed to scrape revgate-1 for three minutes."
              runbook_url: grafana/runbook.md#revgatememberdown
  - name: 'RevgateMemberDown ignores a short outage, and other jobs'
    interval: 1m
    input_series:
      - series: 'up{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1 0 1 1 1 1 1
      - series: 'up{job="other", namespace="kv", instance="o-0"}'
        values: 0x20
    alert_rule_test:
      - eval_time: 5m
        alertname: RevgateMemberDown
        exp_alerts: []
  - name: 'RevgateInsufficientMembers fires if two of three members are down'
    interval: 1m
    input_series:
      - series: 'up{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x20
      - series: 'up{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 0x20
      - series: 'up{job="revgate", namespace="kv", instance="revgate-2"}'
        values: 0x20
    alert_rule_test:
      - eval_time: 5m
        alertname: RevgateInsufficientMembers
        exp_alerts:
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
            exp_annotations:
              summary: revgate has lost its quorum.
              description: "revgate has no quorum (members up: 1). Writes and linearizable reads fail."
              runbook_url: grafana/runbook.md#revgateinsufficientmembers
  - name: 'RevgateInsufficientMembers fires if the only member is down'
    interval: 1m
    input_series:
      - series: 'up{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x20
    alert_rule_test:
      - eval_time: 5m
        alertname: RevgateInsufficientMembers
        exp_alerts:
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
            exp_annotations:
              summary: revgate has lost its quorum.
              description: "revgate has no quorum (members up: 0). Writes and linearizable reads fail."
              runbook_url: grafana/runbook.md#revgateinsufficientmembers
  - name: 'RevgateInsufficientMembers ignores one of three members'
    interval: 1m
    input_series:
      - series: 'up{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x20
      - series: 'up{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 0x20
      - series: 'up{job="revgate", namespace="kv", instance="revgate-2"}'
        values: 1x20
    alert_rule_test:
      - eval_time: 5m
        alertname: RevgateInsufficientMembers
        exp_alerts: []
  - name: 'RevgateNoLeader fires after two minutes without a leader'
    interval: 1m
    input_series:
      - series: 'etcd_server_has_leader{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1 0 0 0 0
    alert_rule_test:
      - eval_time: 3m
        alertname: RevgateNoLeader
        exp_alerts:
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: A revgate member has no leader.
              description: "revgate-0 has had no leader for one minute. Writes and linearizable reads fail."
              runbook_url: grafana/runbook.md#revgatenoleader
  - name: 'RevgateNoLeader ignores a member with a leader'
    interval: 1m
    input_series:
      - series: 'etcd_server_has_leader{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1 0 1 1 1
    alert_rule_test:
      - eval_time: 3m
        alertname: RevgateNoLeader
        exp_alerts: []
  - name: 'RevgateLeaderChangesOften fires for one change per minute'
    interval: 1m
    input_series:
      - series: 'etcd_server_leader_changes_seen_total{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0+1x40
    alert_rule_test:
      - eval_time: 30m
        alertname: RevgateLeaderChangesOften
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: The revgate leader changes too often.
              description: "revgate-0 saw 15 leader changes in 15 minutes."
              runbook_url: grafana/runbook.md#revgateleaderchangesoften
  - name: 'RevgateLeaderChangesOften ignores one change per 15 minutes'
    interval: 1m
    input_series:
      - series: 'etcd_server_leader_changes_seen_total{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x14 1x14 2x14
    alert_rule_test:
      - eval_time: 30m
        alertname: RevgateLeaderChangesOften
        exp_alerts: []
  - name: 'RevgateRestartsOften fires for five restarts in five minutes'
    interval: 1m
    input_series:
      - series: 'process_start_time_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 100 160 220 280 340 340x20
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateRestartsOften
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: A revgate member restarts too often.
              description: "revgate-0 restarted 4 times in 30 minutes."
              runbook_url: grafana/runbook.md#revgaterestartsoften
  - name: 'RevgateRestartsOften ignores a single restart'
    interval: 1m
    input_series:
      - series: 'process_start_time_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 100 100 400x20
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateRestartsOften
        exp_alerts: []
  - name: 'RevgateRequestsFail fires as critical if 10 % fail'
    interval: 1m
    input_series:
      - series: 'grpc_server_handled_total{job="revgate", namespace="kv", instance="revgate-0", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="OK"}'
        values: 0+540x60
      - series: 'grpc_server_handled_total{job="revgate", namespace="kv", instance="revgate-0", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="Unavailable"}'
        values: 0+60x60
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateRequestsFail
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: Requests to revgate fail.
              description: "10% of the requests to revgate-0 fail with a server error."
              runbook_url: grafana/runbook.md#revgaterequestsfail
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: Requests to revgate fail.
              description: "10% of the requests to revgate-0 fail with a server error."
              runbook_url: grafana/runbook.md#revgaterequestsfail
  - name: 'RevgateRequestsFail fires as warning if 2 % fail'
    interval: 1m
    input_series:
      - series: 'grpc_server_handled_total{job="revgate", namespace="kv", instance="revgate-0", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="OK"}'
        values: 0+588x60
      - series: 'grpc_server_handled_total{job="revgate", namespace="kv", instance="revgate-0", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="Unavailable"}'
        values: 0+12x60
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateRequestsFail
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: Requests to revgate fail.
              description: "2% of the requests to revgate-0 fail with a server error."
              runbook_url: grafana/runbook.md#revgaterequestsfail
  - name: 'RevgateRequestsFail ignores client errors'
    interval: 1m
    input_series:
      - series: 'grpc_server_handled_total{job="revgate", namespace="kv", instance="revgate-0", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="OK"}'
        values: 0+300x60
      - series: 'grpc_server_handled_total{job="revgate", namespace="kv", instance="revgate-0", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="InvalidArgument"}'
        values: 0+300x60
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateRequestsFail
        exp_alerts: []
  - name: 'RevgateRequestsFail ignores a server without requests'
    interval: 1m
    input_series:
      - series: 'grpc_server_handled_total{job="revgate", namespace="kv", instance="revgate-0", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="OK"}'
        values: 0+0x60
      - series: 'grpc_server_handled_total{job="revgate", namespace="kv", instance="revgate-0", grpc_type="unary", grpc_service="etcdserverpb.KV", grpc_method="Put", grpc_code="Unavailable"}'
        values: 0+0x60
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateRequestsFail
        exp_alerts: []
  - name: 'RevgateRequestsSlow fires if puts take 250 ms'
    interval: 1m
    input_series:
      - series: 'etcd_server_request_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", type="Put", success="true", le="0.128"}'
        values: 0+0x60
      - series: 'etcd_server_request_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", type="Put", success="true", le="0.256"}'
        values: 0+600x60
      - series: 'etcd_server_request_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", type="Put", success="true", le="0.512"}'
        values: 0+600x60
      - series: 'etcd_server_request_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", type="Put", success="true", le="+Inf"}'
        values: 0+600x60
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateRequestsSlow
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
              type: Put
            exp_annotations:
              summary: Requests to revgate are slow.
              description: "The p99 latency of Put requests to revgate-0 is 254.7ms."
              runbook_url: grafana/runbook.md#revgaterequestsslow
  - name: 'RevgateRequestsSlow ignores fast reads, and waits for locks'
    interval: 1m
    input_series:
      - series: 'etcd_server_request_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", type="Range", success="true", le="0.128"}'
        values: 0+600x60
      - series: 'etcd_server_request_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", type="Range", success="true", le="0.256"}'
        values: 0+600x60
      - series: 'etcd_server_request_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", type="Range", success="true", le="0.512"}'
        values: 0+600x60
      - series: 'etcd_server_request_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", type="Range", success="true", le="+Inf"}'
        values: 0+600x60
      - series: 'etcd_server_request_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", type="Lock", success="true", le="0.128"}'
        values: 0+0x60
      - series: 'etcd_server_request_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", type="Lock", success="true", le="0.256"}'
        values: 0+600x60
      - series: 'etcd_server_request_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", type="Lock", success="true", le="0.512"}'
        values: 0+600x60
      - series: 'etcd_server_request_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", type="Lock", success="true", le="+Inf"}'
        values: 0+600x60
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateRequestsSlow
        exp_alerts: []
  - name: 'RevgateProposalsFail fires for one failure per second'
    interval: 1m
    input_series:
      - series: 'etcd_server_proposals_failed_total{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0+60x60
    alert_rule_test:
      - eval_time: 40m
        alertname: RevgateProposalsFail
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: Writes to revgate are not committed.
              description: "1 proposals per second fail on revgate-0."
              runbook_url: grafana/runbook.md#revgateproposalsfail
  - name: 'RevgateProposalsFail ignores a few failures'
    interval: 1m
    input_series:
      - series: 'etcd_server_proposals_failed_total{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0 5x60
    alert_rule_test:
      - eval_time: 40m
        alertname: RevgateProposalsFail
        exp_alerts: []
  - name: 'RevgateFsyncSlow fires as critical between 1 s and 2 s'
    interval: 1m
    input_series:
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", le="1.024"}'
        values: 0+0x60
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", le="2.048"}'
        values: 0+60x60
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", le="+Inf"}'
        values: 0+60x60
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateFsyncSlow
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: WAL syncs of a revgate member are slow.
              description: "The p99 duration of WAL syncs on revgate-0 is 2.038s."
              runbook_url: grafana/runbook.md#revgatefsyncslow
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: WAL syncs of a revgate member are slow.
              description: "The p99 duration of WAL syncs on revgate-0 is 2.038s."
              runbook_url: grafana/runbook.md#revgatefsyncslow
  - name: 'RevgateFsyncSlow fires as warning between 500 ms and 1 s'
    interval: 1m
    input_series:
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", le="0.512"}'
        values: 0+0x60
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", le="1"}'
        values: 0+60x60
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", le="+Inf"}'
        values: 0+60x60
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateFsyncSlow
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: WAL syncs of a revgate member are slow.
              description: "The p99 duration of WAL syncs on revgate-0 is 995.1ms."
              runbook_url: grafana/runbook.md#revgatefsyncslow
  - name: 'RevgateFsyncSlow ignores a few milliseconds'
    interval: 1m
    input_series:
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", le="0.004"}'
        values: 0+0x60
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", le="0.008"}'
        values: 0+60x60
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", le="+Inf"}'
        values: 0+60x60
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateFsyncSlow
        exp_alerts: []
  - name: 'RevgateBackendCommitSlow fires at 500 ms'
    interval: 1m
    input_series:
      - series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", le="0.256"}'
        values: 0+0x60
      - series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", le="0.512"}'
        values: 0+60x60
      - series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", le="+Inf"}'
        values: 0+60x60
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateBackendCommitSlow
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: Backend commits of a revgate member are slow.
              description: "The p99 duration of backend commits on revgate-0 is 509.4ms."
              runbook_url: grafana/runbook.md#revgatebackendcommitslow
  - name: 'RevgateBackendCommitSlow ignores a few milliseconds'
    interval: 1m
    input_series:
      - series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", le="0.004"}'
        values: 0+0x60
      - series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", le="0.008"}'
        values: 0+60x60
      - series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", le="+Inf"}'
        values: 0+60x60
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateBackendCommitSlow
        exp_alerts: []
  - name: 'RevgateWriteStageStuck fires if a sync hangs'
    interval: 1m
    input_series:
      - series: 'revgate_stage_running_seconds{job="revgate", namespace="kv", instance="revgate-0", stage="fsync"}'
        values: 0 0 15 75 135
      - series: 'revgate_stage_running_seconds{job="revgate", namespace="kv", instance="revgate-0", stage="apply"}'
        values: 0x10
    alert_rule_test:
      - eval_time: 2m
        alertname: RevgateWriteStageStuck
        exp_alerts:
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
              instance: revgate-0
              stage: fsync
            exp_annotations:
              summary: A stage of revgate's write pipeline is stuck.
              description: "The stage fsync on revgate-0 has been running for 15s."
              runbook_url: grafana/runbook.md#revgatewritestagestuck
  - name: 'RevgateWriteStageStuck ignores a slow sync that has ended'
    interval: 1m
    input_series:
      - series: 'revgate_stage_running_seconds{job="revgate", namespace="kv", instance="revgate-0", stage="fsync"}'
        values: 0 9 0 0 0
      - series: 'revgate_stage_running_seconds{job="revgate", namespace="kv", instance="revgate-0", stage="apply"}'
        values: 0 0 3 0 0
    alert_rule_test:
      - eval_time: 3m
        alertname: RevgateWriteStageStuck
        exp_alerts: []
  - name: 'RevgateWritesDelayed fires if writes time out repeatedly'
    interval: 1m
    input_series:
      - series: 'revgate_oldest_write_age_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0 6 1 7 2 6 6 6
    alert_rule_test:
      - eval_time: 6m
        alertname: RevgateWritesDelayed
        exp_alerts:
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: Writes to revgate wait too long.
              description: "A write to revgate-0 has been waiting for 6s. Clients get timeouts."
              runbook_url: grafana/runbook.md#revgatewritesdelayed
  - name: 'RevgateWritesDelayed ignores a short delay'
    interval: 1m
    input_series:
      - series: 'revgate_oldest_write_age_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0 1 2 4 1 0 0 0
    alert_rule_test:
      - eval_time: 6m
        alertname: RevgateWritesDelayed
        exp_alerts: []
  - name: 'RevgateApplyLagging fires for 6,000 entries in ten minutes'
    interval: 1m
    input_series:
      - series: 'revgate_apply_lag_entries{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 6000x20
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateApplyLagging
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: A revgate member applies log entries too slowly.
              description: "revgate-0 has 6000 committed log entries that are not applied yet."
              runbook_url: grafana/runbook.md#revgateapplylagging
  - name: 'RevgateApplyLagging ignores a burst'
    interval: 1m
    input_series:
      - series: 'revgate_apply_lag_entries{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0 6000 6000 0x20
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateApplyLagging
        exp_alerts: []
  - name: 'RevgateDiskFull fires if the log cannot be extended'
    interval: 1m
    input_series:
      - series: 'revgate_disk_full{job="revgate", namespace="kv", instance="revgate-0", file="wal"}'
        values: 0 1x10
      - series: 'revgate_disk_full{job="revgate", namespace="kv", instance="revgate-0", file="db"}'
        values: 0x10
    alert_rule_test:
      - eval_time: 2m
        alertname: RevgateDiskFull
        exp_alerts:
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
              instance: revgate-0
              file: wal
            exp_annotations:
              summary: The disk of a revgate member is full.
              description: "revgate-0 cannot extend its wal file. Writes that need space are refused."
              runbook_url: grafana/runbook.md#revgatediskfull
  - name: 'RevgateDiskFull ignores a disk with free space'
    interval: 1m
    input_series:
      - series: 'revgate_disk_full{job="revgate", namespace="kv", instance="revgate-0", file="wal"}'
        values: 0x10
      - series: 'revgate_disk_full{job="revgate", namespace="kv", instance="revgate-0", file="db"}'
        values: 0x10
    alert_rule_test:
      - eval_time: 2m
        alertname: RevgateDiskFull
        exp_alerts: []
  - name: 'RevgateNospace fires if the alarm has just been raised'
    interval: 1m
    input_series:
      - series: 'revgate_nospace_raised_total{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0 0 0 1x20
    alert_rule_test:
      - eval_time: 5m
        alertname: RevgateNospace
        exp_alerts:
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: revgate has reached its storage quota.
              description: "revgate-0 has reached its storage quota. Writes that need space are refused."
              runbook_url: grafana/runbook.md#revgatenospace
  - name: 'RevgateNospace fires if the whole quota is used'
    interval: 1m
    input_series:
      - series: 'etcd_server_quota_backend_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x600
      - series: 'revgate_quota_used_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x20
    alert_rule_test:
      - eval_time: 5m
        alertname: RevgateNospace
        exp_alerts:
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: revgate has reached its storage quota.
              description: "revgate-0 has reached its storage quota. Writes that need space are refused."
              runbook_url: grafana/runbook.md#revgatenospace
  - name: 'RevgateNospace fires if the alarm was raised before the first scrape'
    interval: 1m
    input_series:
      - series: 'revgate_nospace_alarm{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x20
    alert_rule_test:
      - eval_time: 15m
        alertname: RevgateNospace
        exp_alerts:
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: revgate has reached its storage quota.
              description: "revgate-0 has reached its storage quota. Writes that need space are refused."
              runbook_url: grafana/runbook.md#revgatenospace
  - name: 'RevgateNospace ignores an old alarm'
    interval: 1m
    input_series:
      - series: 'revgate_nospace_raised_total{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x40
      - series: 'etcd_server_quota_backend_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x600
      - series: 'revgate_quota_used_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 500x40
    alert_rule_test:
      - eval_time: 30m
        alertname: RevgateNospace
        exp_alerts: []
  - name: 'RevgateQuotaLow fires as warning at 90 %'
    interval: 1m
    input_series:
      - series: 'etcd_server_quota_backend_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x600
      - series: 'revgate_quota_used_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 900x30
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateQuotaLow
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: revgate is close to its storage quota.
              description: "revgate-0 uses 90% of its storage quota."
              runbook_url: grafana/runbook.md#revgatequotalow
  - name: 'RevgateQuotaLow fires as critical close to 100 %'
    interval: 1m
    input_series:
      - series: 'etcd_server_quota_backend_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x600
      - series: 'revgate_quota_used_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 990x30
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateQuotaLow
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: revgate is close to its storage quota.
              description: "revgate-0 uses 99% of its storage quota."
              runbook_url: grafana/runbook.md#revgatequotalow
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: revgate is close to its storage quota.
              description: "revgate-0 uses 99% of its storage quota."
              runbook_url: grafana/runbook.md#revgatequotalow
  - name: 'RevgateQuotaLow ignores 50 %'
    interval: 1m
    input_series:
      - series: 'etcd_server_quota_backend_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x600
      - series: 'revgate_quota_used_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 500x30
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateQuotaLow
        exp_alerts: []
  - name: 'RevgateQuotaLow ignores a member without a quota'
    interval: 1m
    input_series:
      - series: 'etcd_server_quota_backend_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x30
      - series: 'revgate_quota_used_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 900x30
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateQuotaLow
        exp_alerts: []
  - name: 'RevgateQuotaFullSoon fires for growth from 40 % to almost 80 % in four hours'
    interval: 1m
    input_series:
      - series: 'etcd_server_quota_backend_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x600
      - series: 'revgate_quota_used_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 400+1.5x280
    alert_rule_test:
      - eval_time: 4h
        alertname: RevgateQuotaFullSoon
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: revgate will reach its storage quota within four hours.
              description: "At the growth rate of the last four hours, revgate-0 will reach its storage quota within the next four hours."
              runbook_url: grafana/runbook.md#revgatequotafullsoon
  - name: 'RevgateQuotaFullSoon ignores constant usage'
    interval: 1m
    input_series:
      - series: 'etcd_server_quota_backend_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x600
      - series: 'revgate_quota_used_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 700x280
    alert_rule_test:
      - eval_time: 4h
        alertname: RevgateQuotaFullSoon
        exp_alerts: []
  - name: 'RevgateQuotaFullSoon ignores fast growth of a small file'
    interval: 1m
    input_series:
      - series: 'etcd_server_quota_backend_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x600
      - series: 'revgate_quota_used_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 10+1x200
    alert_rule_test:
      - eval_time: 2h
        alertname: RevgateQuotaFullSoon
        exp_alerts: []
  - name: 'RevgateFileMostlyFree fires if 25 % of a large file is in use'
    interval: 1m
    input_series:
      - series: 'etcd_mvcc_db_total_size_in_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1073741824x120
      - series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 268435456x120
    alert_rule_test:
      - eval_time: 90m
        alertname: RevgateFileMostlyFree
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: A revgate data file is mostly free space.
              description: "Only 25% of the data file of revgate-0 is in use. The free space has not been reclaimed for an hour."
              runbook_url: grafana/runbook.md#revgatefilemostlyfree
  - name: 'RevgateFileMostlyFree ignores small files'
    interval: 1m
    input_series:
      - series: 'etcd_mvcc_db_total_size_in_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 104857600x120
      - series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 10485760x120
    alert_rule_test:
      - eval_time: 90m
        alertname: RevgateFileMostlyFree
        exp_alerts: []
  - name: 'RevgateFileMostlyFree ignores a file that is mostly in use'
    interval: 1m
    input_series:
      - series: 'etcd_mvcc_db_total_size_in_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1073741824x120
      - series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 943718400x120
    alert_rule_test:
      - eval_time: 90m
        alertname: RevgateFileMostlyFree
        exp_alerts: []
  - name: 'RevgateReadOpenTooLong fires if a snapshot hangs'
    interval: 1m
    input_series:
      - series: 'revgate_oldest_read_age_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0+60x30
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateReadOpenTooLong
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: A read of revgate has been open for too long.
              description: "A read on revgate-0 has been open for 20m 0s. Its pages or revisions cannot be reclaimed."
              runbook_url: grafana/runbook.md#revgatereadopentoolong
  - name: 'RevgateReadOpenTooLong ignores successive short reads'
    interval: 1m
    input_series:
      - series: 'revgate_oldest_read_age_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0 60 120 0 60 120 180 540 700 20 0 0 0 0 0
    alert_rule_test:
      - eval_time: 12m
        alertname: RevgateReadOpenTooLong
        exp_alerts: []
  - name: 'RevgateCompactionStuck fires without progress'
    interval: 1m
    input_series:
      - series: 'revgate_compaction_running{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x60
      - series: 'revgate_compaction_done_revision{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 700x60
      - series: 'revgate_compaction_target_revision{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 9000x60
    alert_rule_test:
      - eval_time: 40m
        alertname: RevgateCompactionStuck
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: A revgate compaction is stuck.
              description: "The compaction on revgate-0 has made no progress for 30 minutes."
              runbook_url: grafana/runbook.md#revgatecompactionstuck
  - name: 'RevgateCompactionStuck ignores a long compaction with progress'
    interval: 1m
    input_series:
      - series: 'revgate_compaction_running{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x60
      - series: 'revgate_compaction_done_revision{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 700+100x60
      - series: 'revgate_compaction_target_revision{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 9000x60
    alert_rule_test:
      - eval_time: 40m
        alertname: RevgateCompactionStuck
        exp_alerts: []
  - name: 'RevgateCompactionStuck ignores a member without a compaction'
    interval: 1m
    input_series:
      - series: 'revgate_compaction_running{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x60
      - series: 'revgate_compaction_done_revision{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 700x60
      - series: 'revgate_compaction_target_revision{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 700x60
    alert_rule_test:
      - eval_time: 40m
        alertname: RevgateCompactionStuck
        exp_alerts: []
  - name: 'RevgateWatchersBehind fires if three watchers are more than 10,000 revisions behind'
    interval: 1m
    input_series:
      - series: 'etcd_debugging_mvcc_slow_watcher_total{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 3x30
      - series: 'revgate_watch_lag_revisions_max{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 20000x30
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateWatchersBehind
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: revgate watchers are far behind.
              description: "Watchers of revgate-0 have been far behind for ten minutes (slow watchers: 3). A compaction can cancel them."
              runbook_url: grafana/runbook.md#revgatewatchersbehind
  - name: 'RevgateWatchersBehind ignores a small lag'
    interval: 1m
    input_series:
      - series: 'etcd_debugging_mvcc_slow_watcher_total{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 3x30
      - series: 'revgate_watch_lag_revisions_max{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 200x30
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateWatchersBehind
        exp_alerts: []
  - name: 'RevgateWatchersBehind ignores watchers that have caught up'
    interval: 1m
    input_series:
      - series: 'etcd_debugging_mvcc_slow_watcher_total{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 3x8 0x30
      - series: 'revgate_watch_lag_revisions_max{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 20000x8 0x30
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateWatchersBehind
        exp_alerts: []
  - name: 'RevgateWatchDeliverySlow fires at 2 s'
    interval: 1m
    input_series:
      - series: 'revgate_watch_delivery_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", le="1.6384"}'
        values: 0+0x60
      - series: 'revgate_watch_delivery_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", le="3.2768"}'
        values: 0+60x60
      - series: 'revgate_watch_delivery_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", le="+Inf"}'
        values: 0+60x60
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateWatchDeliverySlow
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: revgate delivers watch events late.
              description: "The p99 delivery time of watch events on revgate-0 is 3.26s."
              runbook_url: grafana/runbook.md#revgatewatchdeliveryslow
  - name: 'RevgateWatchDeliverySlow ignores 1 ms'
    interval: 1m
    input_series:
      - series: 'revgate_watch_delivery_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", le="0.0008"}'
        values: 0+0x60
      - series: 'revgate_watch_delivery_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", le="0.0016"}'
        values: 0+60x60
      - series: 'revgate_watch_delivery_duration_seconds_bucket{job="revgate", namespace="kv", instance="revgate-0", le="+Inf"}'
        values: 0+60x60
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateWatchDeliverySlow
        exp_alerts: []
  - name: 'RevgateWatchStreamsClosed fires for one stream per second'
    interval: 1m
    input_series:
      - series: 'revgate_watch_disconnects_total{job="revgate", namespace="kv", instance="revgate-0", reason="stalled"}'
        values: 0+60x60
    alert_rule_test:
      - eval_time: 30m
        alertname: RevgateWatchStreamsClosed
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: revgate closes watch streams of unresponsive clients.
              description: "revgate-0 closes 1 watch streams per second because clients do not read or respond, or because of errors."
              runbook_url: grafana/runbook.md#revgatewatchstreamsclosed
  - name: 'RevgateWatchStreamsClosed ignores streams that clients close'
    interval: 1m
    input_series:
      - series: 'revgate_watch_disconnects_total{job="revgate", namespace="kv", instance="revgate-0", reason="closed"}'
        values: 0+60x60
      - series: 'revgate_watch_disconnects_total{job="revgate", namespace="kv", instance="revgate-0", reason="gone"}'
        values: 0+60x60
    alert_rule_test:
      - eval_time: 30m
        alertname: RevgateWatchStreamsClosed
        exp_alerts: []
  - name: 'RevgateFileDescriptorsLow fires at 90 %'
    interval: 1m
    input_series:
      - series: 'process_open_fds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 900x30
      - series: 'process_max_fds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x30
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateFileDescriptorsLow
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: A revgate member is running out of file descriptors.
              description: "revgate-0 uses 90% of its file descriptors."
              runbook_url: grafana/runbook.md#revgatefiledescriptorslow
  - name: 'RevgateFileDescriptorsLow ignores 10 %'
    interval: 1m
    input_series:
      - series: 'process_open_fds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 100x30
      - series: 'process_max_fds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x30
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateFileDescriptorsLow
        exp_alerts: []
  - name: 'RevgateAbsent fires if the last target disappears'
    interval: 1m
    input_series:
      - series: 'up{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1 1 stale
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateAbsent
        exp_alerts:
          - exp_labels:
              severity: critical
            exp_annotations:
              summary: All revgate members have disappeared.
              description: "Prometheus has had no target for revgate for five minutes."
              runbook_url: grafana/runbook.md#revgateabsent
  - name: 'RevgateAbsent ignores a target that is down'
    interval: 1m
    input_series:
      - series: 'up{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x20
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateAbsent
        exp_alerts: []
  - name: 'RevgateMemberMissing fires if a target disappears'
    interval: 1m
    input_series:
      - series: 'up{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x20
      - series: 'up{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 1x20
      - series: 'up{job="revgate", namespace="kv", instance="revgate-2"}'
        values: 1 1 stale
      - series: 'etcd_network_known_peers{job="revgate", namespace="kv", instance="revgate-0", Remote="a"}'
        values: 1x20
      - series: 'etcd_network_known_peers{job="revgate", namespace="kv", instance="revgate-0", Remote="b"}'
        values: 1x20
      - series: 'etcd_network_known_peers{job="revgate", namespace="kv", instance="revgate-0", Remote="c"}'
        values: 1x20
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateMemberMissing
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
            exp_annotations:
              summary: A revgate member has disappeared.
              description: "revgate has members that are not targets of Prometheus (missing: 1)."
              runbook_url: grafana/runbook.md#revgatemembermissing
  - name: 'RevgateMemberMissing ignores a removed member'
    interval: 1m
    input_series:
      - series: 'up{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x20
      - series: 'up{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 1x20
      - series: 'up{job="revgate", namespace="kv", instance="revgate-2"}'
        values: 1 1 stale
      - series: 'etcd_network_known_peers{job="revgate", namespace="kv", instance="revgate-0", Remote="a"}'
        values: 1x20
      - series: 'etcd_network_known_peers{job="revgate", namespace="kv", instance="revgate-0", Remote="b"}'
        values: 1x20
      - series: 'etcd_network_known_peers{job="revgate", namespace="kv", instance="revgate-0", Remote="c"}'
        values: 1 1 stale
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateMemberMissing
        exp_alerts: []
  - name: 'RevgateInsufficientMembers fires if two of three targets disappear'
    interval: 1m
    input_series:
      - series: 'up{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x20
      - series: 'up{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 1 1 stale
      - series: 'up{job="revgate", namespace="kv", instance="revgate-2"}'
        values: 1 1 stale
      - series: 'etcd_network_known_peers{job="revgate", namespace="kv", instance="revgate-0", Remote="a"}'
        values: 1x20
      - series: 'etcd_network_known_peers{job="revgate", namespace="kv", instance="revgate-0", Remote="b"}'
        values: 1x20
      - series: 'etcd_network_known_peers{job="revgate", namespace="kv", instance="revgate-0", Remote="c"}'
        values: 1x20
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateInsufficientMembers
        exp_alerts:
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
            exp_annotations:
              summary: revgate has lost its quorum.
              description: "revgate has no quorum (members up: 1). Writes and linearizable reads fail."
              runbook_url: grafana/runbook.md#revgateinsufficientmembers
  - name: 'RevgateInsufficientMembers ignores learners that join a single member'
    interval: 1m
    input_series:
      - series: 'up{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x20
      - series: 'up{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 0x20
      - series: 'up{job="revgate", namespace="kv", instance="revgate-2"}'
        values: 0x20
      - series: 'etcd_network_known_peers{job="revgate", namespace="kv", instance="revgate-0", Remote="a"}'
        values: 1x20
      - series: 'etcd_network_known_peers{job="revgate", namespace="kv", instance="revgate-0", Remote="b"}'
        values: 1x20
      - series: 'etcd_network_known_peers{job="revgate", namespace="kv", instance="revgate-0", Remote="c"}'
        values: 1x20
      - series: 'etcd_server_has_leader{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x20
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateInsufficientMembers
        exp_alerts: []
  - name: 'RevgateFollowerLagging fires if the lag persists'
    interval: 1m
    input_series:
      - series: 'revgate_replication_lag_entries{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 6000x20
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateFollowerLagging
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: A revgate follower lags behind the leader.
              description: "revgate-0 has not received 6000 committed log entries."
              runbook_url: grafana/runbook.md#revgatefollowerlagging
  - name: 'RevgateFollowerLagging ignores a follower that catches up'
    interval: 1m
    input_series:
      - series: 'revgate_replication_lag_entries{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 9000 7000 6000 0x10
    alert_rule_test:
      - eval_time: 6m
        alertname: RevgateFollowerLagging
        exp_alerts: []
  - name: 'RevgateBackupFailed fires after an earlier success'
    interval: 1m
    input_series:
      - series: 'kube_cronjob_created{namespace="kv", cronjob="kv-revgate-backup"}'
        values: 0x20
      - series: 'kube_cronjob_status_last_successful_time{namespace="kv", cronjob="kv-revgate-backup"}'
        values: 30x20
      - series: 'kube_cronjob_status_last_schedule_time{namespace="kv", cronjob="kv-revgate-backup"}'
        values: 60x20
      - series: 'kube_cronjob_status_active{namespace="kv", cronjob="kv-revgate-backup"}'
        values: 0x20
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateBackupFailed
        exp_alerts:
          - exp_labels:
              severity: warning
              namespace: kv
              cronjob: kv-revgate-backup
            exp_annotations:
              summary: A backup of revgate has failed.
              description: "The last scheduled job of kv-revgate-backup has failed."
              runbook_url: grafana/runbook.md#revgatebackupfailed
  - name: 'RevgateBackupFailed fires if the first job fails'
    interval: 1m
    input_series:
      - series: 'kube_cronjob_created{namespace="kv", cronjob="kv-revgate-backup"}'
        values: 0x20
      - series: 'kube_cronjob_status_last_schedule_time{namespace="kv", cronjob="kv-revgate-backup"}'
        values: 60x20
      - series: 'kube_cronjob_status_active{namespace="kv", cronjob="kv-revgate-backup"}'
        values: 0x20
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateBackupFailed
        exp_alerts:
          - exp_labels:
              severity: warning
              namespace: kv
              cronjob: kv-revgate-backup
            exp_annotations:
              summary: A backup of revgate has failed.
              description: "The last scheduled job of kv-revgate-backup has failed."
              runbook_url: grafana/runbook.md#revgatebackupfailed
  - name: 'RevgateBackupFailed ignores a running job'
    interval: 1m
    input_series:
      - series: 'kube_cronjob_created{namespace="kv", cronjob="kv-revgate-backup"}'
        values: 0x20
      - series: 'kube_cronjob_status_last_successful_time{namespace="kv", cronjob="kv-revgate-backup"}'
        values: 30x20
      - series: 'kube_cronjob_status_last_schedule_time{namespace="kv", cronjob="kv-revgate-backup"}'
        values: 60x20
      - series: 'kube_cronjob_status_active{namespace="kv", cronjob="kv-revgate-backup"}'
        values: 1x20
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateBackupFailed
        exp_alerts: []
  - name: 'RevgateBackupFailed ignores a successful job'
    interval: 1m
    input_series:
      - series: 'kube_cronjob_created{namespace="kv", cronjob="kv-revgate-backup"}'
        values: 0x20
      - series: 'kube_cronjob_status_last_successful_time{namespace="kv", cronjob="kv-revgate-backup"}'
        values: 90x20
      - series: 'kube_cronjob_status_last_schedule_time{namespace="kv", cronjob="kv-revgate-backup"}'
        values: 60x20
      - series: 'kube_cronjob_status_active{namespace="kv", cronjob="kv-revgate-backup"}'
        values: 0x20
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateBackupFailed
        exp_alerts: []
  # Tests start at the time 0, so earlier events have negative timestamps.
  - name: 'RevgateBackupOld fires after 27 hours'
    interval: 1m
    input_series:
      - series: 'kube_cronjob_created{namespace="kv", cronjob="kv-revgate-backup"}'
        values: -200000x20
      - series: 'kube_cronjob_status_last_successful_time{namespace="kv", cronjob="kv-revgate-backup"}'
        values: -97200x20
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateBackupOld
        exp_alerts:
          - exp_labels:
              severity: critical
              namespace: kv
              cronjob: kv-revgate-backup
            exp_annotations:
              summary: The last backup of revgate is too old.
              description: "kv-revgate-backup has saved no backup for 1d 3h 10m 0s."
              runbook_url: grafana/runbook.md#revgatebackupold
  - name: 'RevgateBackupOld fires if no job has ever succeeded'
    interval: 1m
    input_series:
      - series: 'kube_cronjob_created{namespace="kv", cronjob="kv-revgate-backup"}'
        values: -97200x20
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateBackupOld
        exp_alerts:
          - exp_labels:
              severity: critical
              namespace: kv
              cronjob: kv-revgate-backup
            exp_annotations:
              summary: The last backup of revgate is too old.
              description: "kv-revgate-backup has saved no backup for 1d 3h 10m 0s."
              runbook_url: grafana/runbook.md#revgatebackupold
  - name: 'RevgateBackupOld ignores a backup of yesterday'
    interval: 1m
    input_series:
      - series: 'kube_cronjob_created{namespace="kv", cronjob="kv-revgate-backup"}'
        values: -200000x20
      - series: 'kube_cronjob_status_last_successful_time{namespace="kv", cronjob="kv-revgate-backup"}'
        values: -86400x20
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateBackupOld
        exp_alerts: []
