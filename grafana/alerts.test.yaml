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
              description: "1.00 proposals per second fail on revgate-0."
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
  - name: 'RevgateDiskSpaceMissing fires if a snapshot does not fit'
    interval: 1m
    input_series:
      - series: 'revgate_disk_missing_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0 52428800x10
    alert_rule_test:
      - eval_time: 3m
        alertname: RevgateDiskSpaceMissing
        exp_alerts:
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: A revgate member cannot recover from its full disk alone.
              description: "revgate-0 needs at least 50MiB more disk space. Deletes cannot free it."
              runbook_url: grafana/runbook.md#revgatediskspacemissing
  - name: 'RevgateDiskSpaceMissing ignores a member that frees its log'
    interval: 1m
    input_series:
      - series: 'revgate_disk_missing_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0 2097152 0x10
    alert_rule_test:
      - eval_time: 1m
        alertname: RevgateDiskSpaceMissing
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
              description: "revgate-0 has reached its storage quota, or its memory for keys. Writes that need space are refused."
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
              description: "revgate-0 has reached its storage quota, or its memory for keys. Writes that need space are refused."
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
              description: "revgate-0 has reached its storage quota, or its memory for keys. Writes that need space are refused."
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
  - name: 'RevgateNospace ignores a quota that expendable history fills, until the alarm is raised'
    interval: 1m
    input_series:
      - series: 'etcd_server_quota_backend_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x10
      - series: 'revgate_quota_used_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x10
      - series: 'revgate_expendable_history_bytes{job="revgate", namespace="kv", instance="revgate-0", limit="quota"}'
        values: 600x10
      - series: 'revgate_nospace_alarm{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x5 1x4
    alert_rule_test:
      - eval_time: 5m
        alertname: RevgateNospace
        exp_alerts: []
      - eval_time: 8m
        alertname: RevgateNospace
        exp_alerts:
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: revgate has reached its storage quota.
              description: "revgate-0 has reached its storage quota, or its memory for keys. Writes that need space are refused."
              runbook_url: grafana/runbook.md#revgatenospace
  - name: 'RevgateNospace fires if live keys fill the quota with --compact-before-full'
    interval: 1m
    input_series:
      - series: 'etcd_server_quota_backend_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x10
      - series: 'revgate_quota_used_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1010x10
      - series: 'revgate_expendable_history_bytes{job="revgate", namespace="kv", instance="revgate-0", limit="quota"}'
        values: 10x10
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
              description: "revgate-0 has reached its storage quota, or its memory for keys. Writes that need space are refused."
              runbook_url: grafana/runbook.md#revgatenospace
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
  - name: 'RevgateQuotaLow ignores expendable history, but only on the member that reports it'
    interval: 1m
    input_series:
      - series: 'etcd_server_quota_backend_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x20
      - series: 'revgate_quota_used_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 990x20
      - series: 'revgate_expendable_history_bytes{job="revgate", namespace="kv", instance="revgate-0", limit="quota"}'
        values: 600x20
      - series: 'revgate_expendable_history_bytes{job="revgate", namespace="kv", instance="revgate-0", limit="memory"}'
        values: 0x20
      - series: 'etcd_server_quota_backend_bytes{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 1000x20
      - series: 'revgate_quota_used_bytes{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 900x20
    alert_rule_test:
      - eval_time: 15m
        alertname: RevgateQuotaLow
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-1
            exp_annotations:
              summary: revgate is close to its storage quota.
              description: "revgate-1 uses 90% of its storage quota."
              runbook_url: grafana/runbook.md#revgatequotalow
  - name: 'RevgateQuotaLow fires if live keys fill the quota with --compact-before-full'
    interval: 1m
    input_series:
      - series: 'etcd_server_quota_backend_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x45
      - series: 'revgate_quota_used_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 990x45
      - series: 'revgate_expendable_history_bytes{job="revgate", namespace="kv", instance="revgate-0", limit="quota"}'
        values: 190x14 140x14 20x15
      - series: 'revgate_expendable_history_bytes{job="revgate", namespace="kv", instance="revgate-0", limit="memory"}'
        values: 900x45
      - series: 'revgate_expendable_history_bytes{job="revgate", namespace="kv", instance="revgate-0", limit="disk"}'
        values: 900x45
    alert_rule_test:
      - eval_time: 14m
        alertname: RevgateQuotaLow
        exp_alerts: []
      - eval_time: 29m
        alertname: RevgateQuotaLow
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: revgate is close to its storage quota.
              description: "revgate-0 uses 85% of its storage quota."
              runbook_url: grafana/runbook.md#revgatequotalow
      - eval_time: 44m
        alertname: RevgateQuotaLow
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: revgate is close to its storage quota.
              description: "revgate-0 uses 97% of its storage quota."
              runbook_url: grafana/runbook.md#revgatequotalow
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: revgate is close to its storage quota.
              description: "revgate-0 uses 97% of its storage quota."
              runbook_url: grafana/runbook.md#revgatequotalow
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
  - name: 'RevgateQuotaFullSoon ignores the growth of expendable history'
    interval: 1m
    input_series:
      - series: 'etcd_server_quota_backend_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x240
      - series: 'revgate_quota_used_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 400+2x240
      - series: 'revgate_expendable_history_bytes{job="revgate", namespace="kv", instance="revgate-0", limit="quota"}'
        values: 0+2x240
    alert_rule_test:
      - eval_time: 4h
        alertname: RevgateQuotaFullSoon
        exp_alerts: []
  - name: 'RevgateQuotaFullSoon fires if live keys displace the history'
    interval: 1m
    input_series:
      - series: 'etcd_server_quota_backend_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x240
      - series: 'revgate_quota_used_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 950x240
      - series: 'revgate_expendable_history_bytes{job="revgate", namespace="kv", instance="revgate-0", limit="quota"}'
        values: 550-1.5x240
      - series: 'revgate_expendable_history_bytes{job="revgate", namespace="kv", instance="revgate-0", limit="disk"}'
        values: 900x240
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
  - name: 'RevgateQuotaFullSoon ignores fast growth of few live keys in a full store'
    interval: 1m
    input_series:
      - series: 'etcd_server_quota_backend_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x60
      - series: 'revgate_quota_used_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 950x60
      - series: 'revgate_expendable_history_bytes{job="revgate", namespace="kv", instance="revgate-0", limit="quota"}'
        values: 940-4x60
    alert_rule_test:
      - eval_time: 1h
        alertname: RevgateQuotaFullSoon
        exp_alerts: []
  - name: 'RevgateQuotaFullSoon ignores earlier growth of history once --compact-before-full is set'
    interval: 1m
    input_series:
      - series: 'etcd_server_quota_backend_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x90
      - series: 'revgate_quota_used_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 400+5x90
      - series: 'revgate_expendable_history_bytes{job="revgate", namespace="kv", instance="revgate-0", limit="quota"}'
        values: _x60 300+5x30
    alert_rule_test:
      - eval_time: 59m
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
      - eval_time: 65m
        alertname: RevgateQuotaFullSoon
        exp_alerts: []
      - eval_time: 90m
        alertname: RevgateQuotaFullSoon
        exp_alerts: []
  - name: 'RevgateQuotaFullSoon fires for the growth of live keys soon after --compact-before-full is set'
    interval: 1m
    input_series:
      - series: 'etcd_server_quota_backend_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x90
      - series: 'revgate_quota_used_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 700+3x90
      - series: 'revgate_expendable_history_bytes{job="revgate", namespace="kv", instance="revgate-0", limit="quota"}'
        values: _x60 300x30
    alert_rule_test:
      - eval_time: 90m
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
  - name: 'RevgateQuotaFullSoon counts history again once --compact-before-full is removed'
    interval: 1m
    input_series:
      - series: 'etcd_server_quota_backend_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1000x90
      - series: 'revgate_quota_used_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 400+5x90
      - series: 'revgate_expendable_history_bytes{job="revgate", namespace="kv", instance="revgate-0", limit="quota"}'
        values: 0+5x59 stale
    alert_rule_test:
      - eval_time: 59m
        alertname: RevgateQuotaFullSoon
        exp_alerts: []
      - eval_time: 75m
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
  - name: 'RevgateFrontEndPanicked fires for one panic, and ends after 30 minutes'
    interval: 1m
    input_series:
      - series: 'revgate_front_end_panics_total{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x10 1x60
    alert_rule_test:
      - eval_time: 15m
        alertname: RevgateFrontEndPanicked
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: A request has hit a bug in revgate.
              description: "revgate-0 has ended a connection after a panic. Its other clients are not affected."
              runbook_url: grafana/runbook.md#revgatefrontendpanicked
      - eval_time: 45m
        alertname: RevgateFrontEndPanicked
        exp_alerts: []
  - name: 'RevgateFrontEndPanicked ignores a member without panics'
    interval: 1m
    input_series:
      - series: 'revgate_front_end_panics_total{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x30
    alert_rule_test:
      - eval_time: 20m
        alertname: RevgateFrontEndPanicked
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
              description: "revgate-0 closes 1.00 watch streams per second because clients do not read or respond, or because of errors."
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
  - name: 'RevgateDamaged fires if the damage stays'
    interval: 1m
    input_series:
      - series: 'revgate_damaged{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0 1x10
    alert_rule_test:
      - eval_time: 3m
        alertname: RevgateDamaged
        exp_alerts:
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: The data of a revgate member is damaged.
              description: "revgate-0 has damaged files, or data that differs from that of the other members."
              runbook_url: grafana/runbook.md#revgatedamaged
  - name: 'RevgateDamaged ignores damage that is repaired at once'
    interval: 1m
    input_series:
      - series: 'revgate_damaged{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0 1 0x10
    alert_rule_test:
      - eval_time: 2m
        alertname: RevgateDamaged
        exp_alerts: []
  - name: 'RevgateRepaired fires after a repair'
    interval: 1m
    input_series:
      - series: 'revgate_repair_started_timestamp_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0 60x20
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateRepaired
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: A revgate member has replaced damaged data.
              description: "revgate-0 has set damaged files aside. Its disk or its memory may be failing."
              runbook_url: grafana/runbook.md#revgaterepaired
  - name: 'RevgateRepaired ignores a member without a repair'
    interval: 1m
    input_series:
      - series: 'revgate_repair_started_timestamp_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x20
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateRepaired
        exp_alerts: []
  - name: 'RevgateRepaired ends after six hours'
    interval: 1m
    input_series:
      - series: 'revgate_repair_started_timestamp_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 60x400
    alert_rule_test:
      - eval_time: 370m
        alertname: RevgateRepaired
        exp_alerts: []
  - name: 'RevgateRepairsRepeated fires from the second repair'
    interval: 1m
    input_series:
      - series: 'revgate_recent_repairs{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x10 2x10
    alert_rule_test:
      - eval_time: 9m
        alertname: RevgateRepairsRepeated
        exp_alerts: []
      - eval_time: 12m
        alertname: RevgateRepairsRepeated
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: A revgate member is damaged again and again.
              description: "revgate-0 has needed 2 repairs in a row. Replace its disk."
              runbook_url: grafana/runbook.md#revgaterepairsrepeated
  - name: 'RevgateRepairStuck fires after 30 minutes'
    interval: 1m
    input_series:
      - series: 'revgate_repairing{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x40
    alert_rule_test:
      - eval_time: 31m
        alertname: RevgateRepairStuck
        exp_alerts:
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: The repair of a revgate member does not end.
              description: "revgate-0 has been repairing itself for 30 minutes, and does not vote."
              runbook_url: grafana/runbook.md#revgaterepairstuck
  - name: 'RevgateRepairStuck ignores a repair that ends'
    interval: 1m
    input_series:
      - series: 'revgate_repairing{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x10 0x30
    alert_rule_test:
      - eval_time: 31m
        alertname: RevgateRepairStuck
        exp_alerts: []
  - name: 'RevgateFollowerLostEntries fires after one loss'
    interval: 1m
    input_series:
      - series: 'revgate_follower_log_reversions_total{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0 0 1x20
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateFollowerLostEntries
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: A revgate follower has lost acknowledged log entries.
              description: "The leader revgate-0 found a follower without entries that it had acknowledged."
              runbook_url: grafana/runbook.md#revgatefollowerlostentries
  - name: 'RevgateFollowerLostEntries ignores an old loss'
    interval: 1m
    input_series:
      - series: 'revgate_follower_log_reversions_total{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x20
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateFollowerLostEntries
        exp_alerts: []
  - name: 'RevgateScrubOverdue fires if the last scrub is old'
    interval: 1m
    input_series:
      - series: 'revgate_scrub_completed_timestamp_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 60x100
      - series: 'revgate_scrub_interval_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 600x100
      - series: 'process_start_time_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x100
    alert_rule_test:
      - eval_time: 90m
        alertname: RevgateScrubOverdue
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: A revgate member has not checked its files for too long.
              description: "revgate-0 has completed no scrub for more than two intervals."
              runbook_url: grafana/runbook.md#revgatescruboverdue
  - name: 'RevgateScrubOverdue fires if no scrub has ended since the start'
    interval: 1m
    input_series:
      - series: 'revgate_scrub_completed_timestamp_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x100
      - series: 'revgate_scrub_interval_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 600x100
      - series: 'process_start_time_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x100
    alert_rule_test:
      - eval_time: 90m
        alertname: RevgateScrubOverdue
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: A revgate member has not checked its files for too long.
              description: "revgate-0 has completed no scrub for more than two intervals."
              runbook_url: grafana/runbook.md#revgatescruboverdue
  - name: 'RevgateScrubOverdue ignores a scrub within the interval'
    interval: 1m
    input_series:
      - series: 'revgate_scrub_completed_timestamp_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 60x100
      - series: 'revgate_scrub_interval_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 86400x100
      - series: 'process_start_time_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: -900000x100
    alert_rule_test:
      - eval_time: 90m
        alertname: RevgateScrubOverdue
        exp_alerts: []
  - name: 'RevgateScrubOverdue ignores a member that does not scrub'
    interval: 1m
    input_series:
      - series: 'revgate_scrub_completed_timestamp_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x100
      - series: 'revgate_scrub_interval_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x100
      - series: 'process_start_time_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x100
    alert_rule_test:
      - eval_time: 90m
        alertname: RevgateScrubOverdue
        exp_alerts: []
  - name: 'RevgateCertificateExpiring warns 20 days before'
    interval: 1m
    input_series:
      - series: 'revgate_certificate_expiry_timestamp_seconds{job="revgate", namespace="kv", instance="revgate-0", certificate="peer"}'
        values: 1728000x70
    alert_rule_test:
      - eval_time: 65m
        alertname: RevgateCertificateExpiring
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
              certificate: peer
            exp_annotations:
              summary: A certificate of a revgate member expires soon.
              description: "The peer certificate of revgate-0 expires within 28 days."
              runbook_url: grafana/runbook.md#revgatecertificateexpiring
  - name: 'RevgateCertificateExpiring is critical 5 days before'
    interval: 1m
    input_series:
      - series: 'revgate_certificate_expiry_timestamp_seconds{job="revgate", namespace="kv", instance="revgate-0", certificate="peer"}'
        values: 432000x70
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateCertificateExpiring
        exp_alerts:
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
              instance: revgate-0
              certificate: peer
            exp_annotations:
              summary: A certificate of a revgate member expires soon.
              description: "The peer certificate of revgate-0 expires within 7 days, or has expired."
              runbook_url: grafana/runbook.md#revgatecertificateexpiring
  - name: 'RevgateCertificateExpiring ignores a certificate with 30 days left'
    interval: 1m
    input_series:
      - series: 'revgate_certificate_expiry_timestamp_seconds{job="revgate", namespace="kv", instance="revgate-0", certificate="peer"}'
        values: 2592000x70
    alert_rule_test:
      - eval_time: 65m
        alertname: RevgateCertificateExpiring
        exp_alerts: []
  - name: 'RevgateBackupBehind warns, and becomes critical, while the bucket fails'
    interval: 1m
    input_series:
      - series: 'revgate_backup_lag_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0+60x40
      - series: 'revgate_backup_lag_seconds{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 0x40
    alert_rule_test:
      - eval_time: 6m
        alertname: RevgateBackupBehind
        exp_alerts: []
      - eval_time: 10m
        alertname: RevgateBackupBehind
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
            exp_annotations:
              summary: The continuous backup of revgate is behind.
              description: "The backup of revgate lacks the changes of the last 10m 0s."
              runbook_url: grafana/runbook.md#revgatebackupbehind
      - eval_time: 40m
        alertname: RevgateBackupBehind
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
            exp_annotations:
              summary: The continuous backup of revgate is behind.
              description: "The backup of revgate lacks the changes of the last 40m 0s."
              runbook_url: grafana/runbook.md#revgatebackupbehind
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
            exp_annotations:
              summary: The continuous backup of revgate is behind.
              description: "The backup of revgate lacks the changes of the last 40m 0s."
              runbook_url: grafana/runbook.md#revgatebackupbehind
  - name: 'RevgateBackupBehind keeps firing when the leader changes'
    interval: 1m
    input_series:
      - series: 'revgate_backup_lag_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 120x9 0x10
      - series: 'revgate_backup_lag_seconds{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 0x9 120x10
    alert_rule_test:
      - eval_time: 11m
        alertname: RevgateBackupBehind
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
            exp_annotations:
              summary: The continuous backup of revgate is behind.
              description: "The backup of revgate lacks the changes of the last 2m 0s."
              runbook_url: grafana/runbook.md#revgatebackupbehind
  - name: 'RevgateBackupBehind ignores the lag under load, and a short outage'
    interval: 1m
    input_series:
      - series: 'revgate_backup_lag_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x9 60 120 180 240 1x10
    alert_rule_test:
      - eval_time: 9m
        alertname: RevgateBackupBehind
        exp_alerts: []
      - eval_time: 13m
        alertname: RevgateBackupBehind
        exp_alerts: []
      - eval_time: 20m
        alertname: RevgateBackupBehind
        exp_alerts: []
  - name: 'RevgateBackupNotUploading fires if the leader has no backup URL, although another cluster uploads'
    interval: 1m
    input_series:
      - series: 'revgate_backup_enabled{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x10
      - series: 'revgate_backup_uploading{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x10
      - series: 'revgate_backup_enabled{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 1x10
      - series: 'revgate_backup_uploading{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 0x10
      - series: 'revgate_backup_enabled{job="revgate", namespace="other", instance="revgate-0"}'
        values: 1x10
      - series: 'revgate_backup_uploading{job="revgate", namespace="other", instance="revgate-0"}'
        values: 1x10
    alert_rule_test:
      - eval_time: 6m
        alertname: RevgateBackupNotUploading
        exp_alerts:
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
            exp_annotations:
              summary: No revgate member uploads the continuous backup.
              description: "revgate has a backup URL, but no member has been responsible for the upload for five minutes."
              runbook_url: grafana/runbook.md#revgatebackupnotuploading
  - name: 'RevgateBackupNotUploading ignores a change of the leader'
    interval: 1m
    input_series:
      - series: 'revgate_backup_enabled{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x20
      - series: 'revgate_backup_uploading{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x7 0x12
      - series: 'revgate_backup_enabled{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 1x20
      - series: 'revgate_backup_uploading{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 0x9 1x10
    alert_rule_test:
      - eval_time: 9m
        alertname: RevgateBackupNotUploading
        exp_alerts: []
      - eval_time: 20m
        alertname: RevgateBackupNotUploading
        exp_alerts: []
  - name: 'RevgateBackupNotUploading ignores a cluster without a continuous backup'
    interval: 1m
    input_series:
      - series: 'revgate_backup_enabled{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x10
      - series: 'revgate_backup_uploading{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x10
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateBackupNotUploading
        exp_alerts: []
  - name: 'RevgateBackupGap fires for one hour after a gap'
    interval: 1m
    input_series:
      - series: 'revgate_backup_gaps_total{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x9 1x80
      - series: 'revgate_backup_gaps_total{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 0x90
    alert_rule_test:
      - eval_time: 9m
        alertname: RevgateBackupGap
        exp_alerts: []
      - eval_time: 11m
        alertname: RevgateBackupGap
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
            exp_annotations:
              summary: The continuous backup of revgate has a gap.
              description: "The backup of revgate missed changes in the last hour. Revisions in the gap cannot be restored."
              runbook_url: grafana/runbook.md#revgatebackupgap
      - eval_time: 65m
        alertname: RevgateBackupGap
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
            exp_annotations:
              summary: The continuous backup of revgate has a gap.
              description: "The backup of revgate missed changes in the last hour. Revisions in the gap cannot be restored."
              runbook_url: grafana/runbook.md#revgatebackupgap
      - eval_time: 75m
        alertname: RevgateBackupGap
        exp_alerts: []
  - name: 'RevgateBackupGap ignores the restart of a member'
    interval: 1m
    input_series:
      - series: 'revgate_backup_gaps_total{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 2x9 0x10
    alert_rule_test:
      - eval_time: 15m
        alertname: RevgateBackupGap
        exp_alerts: []
  - name: 'RevgateLimitNear names the limit before a client is refused, until there is room'
    interval: 1m
    input_series:
      - series: 'revgate_limit_used{job="revgate", namespace="kv", instance="revgate-0", limit="streams"}'
        values: 700x4 800x4 100x3
      - series: 'revgate_limit_max{job="revgate", namespace="kv", instance="revgate-0", limit="streams"}'
        values: 1000x14
    alert_rule_test:
      - eval_time: 6m
        alertname: RevgateLimitNear
        exp_alerts: []
      - eval_time: 8m
        alertname: RevgateLimitNear
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
              limit: streams
            exp_annotations:
              summary: The clients of revgate have nearly used up a limit.
              description: "The clients of revgate-0 hold 80% of the limit streams."
              runbook_url: grafana/runbook.md#revgatelimitnear
      - eval_time: 11m
        alertname: RevgateLimitNear
        exp_alerts: []
  - name: 'RevgateClocksDiffer names both clocks after ten minutes, until they agree'
    interval: 1m
    input_series:
      - series: 'revgate_clock_lead_seconds{job="revgate", namespace="kv", instance="revgate-0", clock="revgate-1"}'
        values: -2x14 0x5
      - series: 'revgate_clock_lead_seconds{job="revgate", namespace="kv", instance="revgate-0", clock="(bucket)"}'
        values: 0.5x20
    alert_rule_test:
      - eval_time: 9m
        alertname: RevgateClocksDiffer
        exp_alerts: []
      - eval_time: 11m
        alertname: RevgateClocksDiffer
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
              clock: revgate-1
            exp_annotations:
              summary: The clocks of revgate differ.
              description: "The clock of revgate-0 differs from that of revgate-1 by 2s."
              runbook_url: grafana/runbook.md#revgateclocksdiffer
      - eval_time: 16m
        alertname: RevgateClocksDiffer
        exp_alerts: []
  - name: 'RevgateFollowUnreachable fires for the member that has lost etcd, until etcd responds'
    interval: 1m
    input_series:
      - series: 'revgate_follow_active{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x12
      - series: 'revgate_follow_source_reachable{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x4 0x4 1x2
      - series: 'revgate_follow_stopped{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x12
      - series: 'revgate_follow_active{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 1x12
      - series: 'revgate_follow_source_reachable{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 1x12
      - series: 'revgate_follow_stopped{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 0x12
    alert_rule_test:
      - eval_time: 5m
        alertname: RevgateFollowUnreachable
        exp_alerts: []
      - eval_time: 7m
        alertname: RevgateFollowUnreachable
        exp_alerts:
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: A revgate member cannot reach the etcd that it follows.
              description: "revgate-0 has not reached etcd for one minute. Writes and linearizable reads fail."
              runbook_url: grafana/runbook.md#revgatefollowunreachable
      - eval_time: 11m
        alertname: RevgateFollowUnreachable
        exp_alerts: []
  - name: 'RevgateFollowUnreachable ignores a member that has taken over'
    interval: 1m
    input_series:
      - series: 'revgate_follow_active{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x2 0x7
      - series: 'revgate_follow_source_reachable{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x2 0x7
      - series: 'revgate_follow_stopped{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x10
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateFollowUnreachable
        exp_alerts: []
  - name: 'RevgateFollowUnreachable leaves a replaced etcd to RevgateFollowStopped'
    interval: 1m
    input_series:
      - series: 'revgate_follow_active{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x10
      - series: 'revgate_follow_source_reachable{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x10
      - series: 'revgate_follow_stopped{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 1x10
    alert_rule_test:
      - eval_time: 10m
        alertname: RevgateFollowUnreachable
        exp_alerts: []
  - name: 'RevgateFollowStopped fires once for the cluster'
    interval: 1m
    input_series:
      - series: 'revgate_follow_stopped{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0x4 1x5
      - series: 'revgate_follow_stopped{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 0x4 1x5
    alert_rule_test:
      - eval_time: 4m
        alertname: RevgateFollowStopped
        exp_alerts: []
      - eval_time: 7m
        alertname: RevgateFollowStopped
        exp_alerts:
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
            exp_annotations:
              summary: revgate has stopped following etcd.
              description: "The etcd that revgate follows was restored or replaced. Writes and linearizable reads fail."
              runbook_url: grafana/runbook.md#revgatefollowstopped
  - name: 'RevgateFollowBehind fires after five minutes, also if the lag moves to another member'
    interval: 1m
    input_series:
      - series: 'revgate_follow_lag_revisions{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 5000x3 0x6
      - series: 'revgate_follow_lag_revisions{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 0x3 4000x6
    alert_rule_test:
      - eval_time: 4m
        alertname: RevgateFollowBehind
        exp_alerts: []
      - eval_time: 6m
        alertname: RevgateFollowBehind
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
            exp_annotations:
              summary: revgate is behind the etcd that it follows.
              description: "revgate lacks 4000 revisions of etcd."
              runbook_url: grafana/runbook.md#revgatefollowbehind
  - name: 'RevgateFollowBehind ignores a burst of writes, and a small lag'
    interval: 1m
    input_series:
      - series: 'revgate_follow_lag_revisions{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0 50000x2 1000x10
    alert_rule_test:
      - eval_time: 3m
        alertname: RevgateFollowBehind
        exp_alerts: []
      - eval_time: 12m
        alertname: RevgateFollowBehind
        exp_alerts: []
  - name: 'RevgateRetentionCut fires for one hour, once for the cluster'
    interval: 1m
    input_series:
      - series: 'revgate_limit_compactions_total{job="revgate", namespace="kv", instance="revgate-0", limit="quota", history="recent"}'
        values: 0x9 1x70
      - series: 'revgate_limit_compactions_total{job="revgate", namespace="kv", instance="revgate-1", limit="quota", history="recent"}'
        values: 0x9 2x70
      - series: 'revgate_limit_compactions_total{job="revgate", namespace="kv", instance="revgate-2", limit="quota", history="recent"}'
        values: 0x80
      - series: 'revgate_limit_compactions_total{job="revgate", namespace="kv", instance="revgate-0", limit="memory", history="recent"}'
        values: 0x80
    alert_rule_test:
      - eval_time: 9m
        alertname: RevgateRetentionCut
        exp_alerts: []
      - eval_time: 11m
        alertname: RevgateRetentionCut
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              limit: quota
            exp_annotations:
              summary: revgate has deleted recent history to make space for writes.
              description: "revgate cut its history below the retention in the last hour. To keep more history, raise --quota-backend-bytes."
              runbook_url: grafana/runbook.md#revgateretentioncut
      - eval_time: 65m
        alertname: RevgateRetentionCut
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              limit: quota
            exp_annotations:
              summary: revgate has deleted recent history to make space for writes.
              description: "revgate cut its history below the retention in the last hour. To keep more history, raise --quota-backend-bytes."
              runbook_url: grafana/runbook.md#revgateretentioncut
      - eval_time: 75m
        alertname: RevgateRetentionCut
        exp_alerts: []
  - name: 'RevgateRetentionCut names each limit of each cluster'
    interval: 1m
    input_series:
      - series: 'revgate_limit_compactions_total{job="revgate", namespace="kv", instance="revgate-0", limit="memory", history="recent"}'
        values: 0 1x5
      - series: 'revgate_limit_compactions_total{job="revgate", namespace="kv", instance="revgate-1", limit="disk", history="recent"}'
        values: 0 1x5
      - series: 'revgate_limit_compactions_total{job="revgate", namespace="other", instance="revgate-0", limit="disk", history="recent"}'
        values: 0 1x5
    alert_rule_test:
      - eval_time: 5m
        alertname: RevgateRetentionCut
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              limit: memory
            exp_annotations:
              summary: revgate has deleted recent history to make space for writes.
              description: "revgate cut its history below the retention in the last hour. To keep more history, raise the memory limit of the members."
              runbook_url: grafana/runbook.md#revgateretentioncut
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              limit: disk
            exp_annotations:
              summary: revgate has deleted recent history to make space for writes.
              description: "revgate cut its history below the retention in the last hour. To keep more history, enlarge the volumes."
              runbook_url: grafana/runbook.md#revgateretentioncut
          - exp_labels:
              severity: warning
              job: revgate
              namespace: other
              limit: disk
            exp_annotations:
              summary: revgate has deleted recent history to make space for writes.
              description: "revgate cut its history below the retention in the last hour. To keep more history, enlarge the volumes."
              runbook_url: grafana/runbook.md#revgateretentioncut
  - name: 'RevgateRetentionCut ignores old history, and the restart of a member'
    interval: 1m
    input_series:
      - series: 'revgate_limit_compactions_total{job="revgate", namespace="kv", instance="revgate-0", limit="quota", history="old"}'
        values: 0+1x20
      - series: 'revgate_limit_compactions_total{job="revgate", namespace="kv", instance="revgate-0", limit="quota", history="recent"}'
        values: 2x9 0x10
    alert_rule_test:
      - eval_time: 15m
        alertname: RevgateRetentionCut
        exp_alerts: []
  - name: 'RevgatePrefixFillsStore names the prefix and the time, once for the cluster'
    interval: 1m
    input_series:
      - series: 'revgate_prefix_store_full_seconds{job="revgate", namespace="kv", instance="revgate-0", prefix="/registry/example.com/reports/"}'
        values: 7200x14 1800x5
      - series: 'revgate_prefix_store_full_seconds{job="revgate", namespace="kv", instance="revgate-1", prefix="/registry/example.com/reports/"}'
        values: 7300x14 1900x5
    alert_rule_test:
      - eval_time: 9m
        alertname: RevgatePrefixFillsStore
        exp_alerts: []
      - eval_time: 11m
        alertname: RevgatePrefixFillsStore
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              prefix: /registry/example.com/reports/
            exp_annotations:
              summary: A prefix is filling the store of revgate.
              description: "The keys in /registry/example.com/reports/ grow fastest. At this rate, revgate is full in 2h 0m 0s."
              runbook_url: grafana/runbook.md#revgateprefixfillsstore
      - eval_time: 18m
        alertname: RevgatePrefixFillsStore
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              prefix: /registry/example.com/reports/
            exp_annotations:
              summary: A prefix is filling the store of revgate.
              description: "The keys in /registry/example.com/reports/ grow fastest. At this rate, revgate is full in 30m 0s."
              runbook_url: grafana/runbook.md#revgateprefixfillsstore
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
              prefix: /registry/example.com/reports/
            exp_annotations:
              summary: A prefix is filling the store of revgate.
              description: "The keys in /registry/example.com/reports/ grow fastest. At this rate, revgate is full in 30m 0s."
              runbook_url: grafana/runbook.md#revgateprefixfillsstore
  - name: 'RevgatePrefixFillsStore ignores a short import, and slow growth'
    interval: 1m
    input_series:
      - series: 'revgate_prefix_store_full_seconds{job="revgate", namespace="kv", instance="revgate-0", prefix="import/"}'
        values: 600 600 stale
      - series: 'revgate_prefix_store_full_seconds{job="revgate", namespace="kv", instance="revgate-0", prefix="/registry/example.com/reports/"}'
        values: _ _ 86400x15
    alert_rule_test:
      - eval_time: 1m
        alertname: RevgatePrefixFillsStore
        exp_alerts: []
      - eval_time: 3m
        alertname: RevgatePrefixFillsStore
        exp_alerts: []
      - eval_time: 15m
        alertname: RevgatePrefixFillsStore
        exp_alerts: []
  - name: 'RevgatePrefixQuotaLow fires for the prefix that is nearly full'
    interval: 1m
    input_series:
      - series: 'revgate_prefix_quota_used_ratio{job="revgate", namespace="kv", instance="revgate-0", prefix="/registry/example.com/reports/"}'
        values: 0.95x15
      - series: 'revgate_prefix_quota_used_ratio{job="revgate", namespace="kv", instance="revgate-1", prefix="/registry/example.com/reports/"}'
        values: 0.95x15
      - series: 'revgate_prefix_quota_used_ratio{job="revgate", namespace="kv", instance="revgate-0", prefix="app/"}'
        values: 0.9x15
    alert_rule_test:
      - eval_time: 9m
        alertname: RevgatePrefixQuotaLow
        exp_alerts: []
      - eval_time: 11m
        alertname: RevgatePrefixQuotaLow
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              prefix: /registry/example.com/reports/
            exp_annotations:
              summary: A prefix of revgate is close to its quota.
              description: "The keys in /registry/example.com/reports/ use 95% of their quota in revgate."
              runbook_url: grafana/runbook.md#revgateprefixquotalow
  - name: 'RevgatePrefixQuotaExceeded fires while a quota keeps refusing writes'
    interval: 1m
    input_series:
      - series: 'revgate_prefix_quota_violations_total{job="revgate", namespace="kv", instance="revgate-0", prefix="/registry/", action="refused"}'
        values: 5+60x15 905x10
      - series: 'revgate_prefix_quota_violations_total{job="revgate", namespace="kv", instance="revgate-1", prefix="/registry/", action="refused"}'
        values: 5+30x15 455x10
    alert_rule_test:
      - eval_time: 9m
        alertname: RevgatePrefixQuotaExceeded
        exp_alerts: []
      - eval_time: 12m
        alertname: RevgatePrefixQuotaExceeded
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              prefix: /registry/
            exp_annotations:
              summary: A quota of revgate refuses writes.
              description: "The quota for the prefix '/registry/' in revgate has been refusing writes for ten minutes."
              runbook_url: grafana/runbook.md#revgateprefixquotaexceeded
      - eval_time: 25m
        alertname: RevgatePrefixQuotaExceeded
        exp_alerts: []
  - name: 'RevgatePrefixQuotaExceeded ignores one burst, and quotas that only report'
    interval: 1m
    input_series:
      - series: 'revgate_prefix_quota_violations_total{job="revgate", namespace="kv", instance="revgate-0", prefix="app/", action="refused"}'
        values: 1 500x15
      - series: 'revgate_prefix_quota_violations_total{job="revgate", namespace="kv", instance="revgate-0", prefix="jobs/", action="reported"}'
        values: 0+60x15
    alert_rule_test:
      - eval_time: 4m
        alertname: RevgatePrefixQuotaExceeded
        exp_alerts: []
      - eval_time: 12m
        alertname: RevgatePrefixQuotaExceeded
        exp_alerts: []
  - name: 'RevgateFollowStalled fires once for the cluster'
    interval: 1m
    input_series:
      - series: 'revgate_follow_stalled_seconds{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0 30 90
    alert_rule_test:
      - eval_time: 1m
        alertname: RevgateFollowStalled
        exp_alerts: []
      - eval_time: 2m
        alertname: RevgateFollowStalled
        exp_alerts:
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
            exp_annotations:
              summary: The copy of etcd makes no progress.
              description: "revgate is behind etcd, and has imported nothing for one minute."
              runbook_url: grafana/runbook.md#revgatefollowstalled
  - name: 'RevgateFollowUnfrozen fires once for the cluster'
    interval: 1m
    input_series:
      - series: 'revgate_follow_unfrozen{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 0 0 1
    alert_rule_test:
      - eval_time: 1m
        alertname: RevgateFollowUnfrozen
        exp_alerts: []
      - eval_time: 2m
        alertname: RevgateFollowUnfrozen
        exp_alerts:
          - exp_labels:
              severity: critical
              job: revgate
              namespace: kv
            exp_annotations:
              summary: etcd accepts writes after the takeover.
              description: "revgate has taken over, but its former etcd is no longer frozen."
              runbook_url: grafana/runbook.md#revgatefollowunfrozen
  - name: 'RevgateMemoryLow ignores expendable history, but only on the member that reports it'
    interval: 1m
    input_series:
      - series: 'revgate_key_memory_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 99x5
      - series: 'revgate_key_memory_limit_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 100x5
      - series: 'revgate_expendable_history_bytes{job="revgate", namespace="kv", instance="revgate-0", limit="memory"}'
        values: 60x5
      - series: 'revgate_expendable_history_bytes{job="revgate", namespace="kv", instance="revgate-0", limit="quota"}'
        values: 0x5
      - series: 'revgate_key_memory_bytes{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 99x5
      - series: 'revgate_key_memory_limit_bytes{job="revgate", namespace="kv", instance="revgate-1"}'
        values: 100x5
    alert_rule_test:
      - eval_time: 5m
        alertname: RevgateMemoryLow
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-1
            exp_annotations:
              summary: The keys of revgate nearly fill its memory.
              description: "revgate-1 will refuse writes at its memory limit, whatever its storage quota is."
              runbook_url: grafana/runbook.md#revgatememorylow
  - name: 'RevgateMemoryLow fires if live keys fill the memory with --compact-before-full'
    interval: 1m
    input_series:
      - series: 'revgate_key_memory_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 99x5
      - series: 'revgate_key_memory_limit_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 100x5
      - series: 'revgate_expendable_history_bytes{job="revgate", namespace="kv", instance="revgate-0", limit="memory"}'
        values: 19x2 18x2
      - series: 'revgate_expendable_history_bytes{job="revgate", namespace="kv", instance="revgate-0", limit="quota"}'
        values: 90x5
    alert_rule_test:
      - eval_time: 2m
        alertname: RevgateMemoryLow
        exp_alerts: []
      - eval_time: 5m
        alertname: RevgateMemoryLow
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: The keys of revgate nearly fill its memory.
              description: "revgate-0 will refuse writes at its memory limit, whatever its storage quota is."
              runbook_url: grafana/runbook.md#revgatememorylow
  - name: 'RevgateMemoryLow fires only beyond its limit'
    interval: 1m
    input_series:
      - series: 'revgate_key_memory_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 70 80 81 81
      - series: 'revgate_key_memory_limit_bytes{job="revgate", namespace="kv", instance="revgate-0"}'
        values: 100x3
    alert_rule_test:
      - eval_time: 2m
        alertname: RevgateMemoryLow
        exp_alerts: []
      - eval_time: 3m
        alertname: RevgateMemoryLow
        exp_alerts:
          - exp_labels:
              severity: warning
              job: revgate
              namespace: kv
              instance: revgate-0
            exp_annotations:
              summary: The keys of revgate nearly fill its memory.
              description: "revgate-0 will refuse writes at its memory limit, whatever its storage quota is."
              runbook_url: grafana/runbook.md#revgatememorylow
  - name: 'RevgateBackupUnverified fires only beyond its limit'
    interval: 1m
    input_series:
      - series: 'kube_cronjob_status_last_schedule_time{namespace="kv", cronjob="kv-revgate-verify"}'
        values: 10 10 120x6
      - series: 'kube_cronjob_status_last_successful_time{namespace="kv", cronjob="kv-revgate-verify"}'
        values: 20x8
    alert_rule_test:
      - eval_time: 6m
        alertname: RevgateBackupUnverified
        exp_alerts: []
      - eval_time: 7m
        alertname: RevgateBackupUnverified
        exp_alerts:
          - exp_labels:
              severity: warning
              namespace: kv
              cronjob: kv-revgate-verify
            exp_annotations:
              summary: The trial restore of the continuous backup has failed.
              description: "The last job of kv-revgate-verify has failed."
              runbook_url: grafana/runbook.md#revgatebackupunverified
