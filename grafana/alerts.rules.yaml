# Alerts. Each one has a section in runbook.md, and tests in alerts.test.yaml for when it fires and when it does not.
groups:
  - name: revgate.alerts
    rules:
      - alert: RevgateAbsent
        expr: |
          absent(up{job=~".*revgate.*"})
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: All revgate members have disappeared.
          description: "Prometheus has had no target for {{ or $labels.job `revgate` }} for five minutes."
          runbook_url: grafana/runbook.md#revgateabsent
      - alert: RevgateMemberMissing
        expr: |
          max by (job, namespace) (count by (job, namespace, instance) (etcd_network_known_peers{job=~".*revgate.*"}))
            - count by (job, namespace) (up{job=~".*revgate.*"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A revgate member has disappeared.
          description: "{{ $labels.job }} has members that are not targets of Prometheus (missing: {{ $value }})."
          runbook_url: grafana/runbook.md#revgatemembermissing
      - alert: RevgateMemberDown
        expr: |
          up{job=~".*revgate.*"} == 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: A revgate member is down.
          description: "Prometheus has failed to scrape {{ $labels.instance }} for three minutes."
          runbook_url: grafana/runbook.md#revgatememberdown
      # The member list includes learners, which do not vote. A leader proves that the voters have a quorum.
      - alert: RevgateInsufficientMembers
        expr: |
          sum by (job, namespace) (up{job=~".*revgate.*"} == bool 1) <= (
            max by (job, namespace) (count by (job, namespace, instance) (etcd_network_known_peers{job=~".*revgate.*"}))
              or
            count by (job, namespace) (up{job=~".*revgate.*"})
          ) / 2
            unless on (job, namespace)
          etcd_server_has_leader{job=~".*revgate.*"} == 1
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: revgate has lost its quorum.
          description: "{{ $labels.job }} has no quorum (members up: {{ $value }}). Writes and linearizable reads fail."
          runbook_url: grafana/runbook.md#revgateinsufficientmembers
      - alert: RevgateNoLeader
        expr: |
          etcd_server_has_leader{job=~".*revgate.*"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: A revgate member has no leader.
          description: "{{ $labels.instance }} has had no leader for one minute. Writes and linearizable reads fail."
          runbook_url: grafana/runbook.md#revgatenoleader
      - alert: RevgateLeaderChangesOften
        expr: |
          increase(etcd_server_leader_changes_seen_total{job=~".*revgate.*"}[15m]) >= 4
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The revgate leader changes too often.
          description: "{{ $labels.instance }} saw {{ $value | humanize }} leader changes in 15 minutes."
          runbook_url: grafana/runbook.md#revgateleaderchangesoften
      - alert: RevgateRestartsOften
        expr: |
          changes(process_start_time_seconds{job=~".*revgate.*"}[30m]) > 3
        labels:
          severity: warning
        annotations:
          summary: A revgate member restarts too often.
          description: "{{ $labels.instance }} restarted {{ $value }} times in 30 minutes."
          runbook_url: grafana/runbook.md#revgaterestartsoften
      - alert: RevgateFrontEndPanicked
        expr: |
          increase(revgate_front_end_panics_total{job=~".*revgate.*"}[30m]) > 0
        labels:
          severity: warning
        annotations:
          summary: A request has hit a bug in revgate.
          description: "{{ $labels.instance }} has ended a connection after a panic. Its other clients are not affected."
          runbook_url: grafana/runbook.md#revgatefrontendpanicked
      - alert: RevgateRequestsFail
        expr: |
          instance:revgate_requests_failed:ratio_rate5m > 0.01
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Requests to revgate fail.
          description: "{{ $value | humanizePercentage }} of the requests to {{ $labels.instance }} fail with a server error."
          runbook_url: grafana/runbook.md#revgaterequestsfail
      - alert: RevgateRequestsFail
        expr: |
          instance:revgate_requests_failed:ratio_rate5m > 0.05
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Requests to revgate fail.
          description: "{{ $value | humanizePercentage }} of the requests to {{ $labels.instance }} fail with a server error."
          runbook_url: grafana/runbook.md#revgaterequestsfail
      - alert: RevgateRequestsSlow
        expr: |
          instance_type:etcd_server_request_duration_seconds:p99_rate5m > 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Requests to revgate are slow.
          description: "The p99 latency of {{ $labels.type }} requests to {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          runbook_url: grafana/runbook.md#revgaterequestsslow
      - alert: RevgateProposalsFail
        expr: |
          rate(etcd_server_proposals_failed_total{job=~".*revgate.*"}[15m]) > 0.1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Writes to revgate are not committed.
          description: "{{ $value | printf \"%.2f\" }} proposals per second fail on {{ $labels.instance }}."
          runbook_url: grafana/runbook.md#revgateproposalsfail
      - alert: RevgateFsyncSlow
        expr: |
          instance:etcd_disk_wal_fsync_duration_seconds:p99_rate5m > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: WAL syncs of a revgate member are slow.
          description: "The p99 duration of WAL syncs on {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          runbook_url: grafana/runbook.md#revgatefsyncslow
      - alert: RevgateFsyncSlow
        expr: |
          instance:etcd_disk_wal_fsync_duration_seconds:p99_rate5m > 1
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: WAL syncs of a revgate member are slow.
          description: "The p99 duration of WAL syncs on {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          runbook_url: grafana/runbook.md#revgatefsyncslow
      - alert: RevgateBackendCommitSlow
        expr: |
          instance:etcd_disk_backend_commit_duration_seconds:p99_rate5m > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Backend commits of a revgate member are slow.
          description: "The p99 duration of backend commits on {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          runbook_url: grafana/runbook.md#revgatebackendcommitslow
      - alert: RevgateWriteStageStuck
        expr: |
          max by (job, namespace, instance, stage) (max_over_time(revgate_stage_running_seconds{job=~".*revgate.*"}[2m])) > 10
        labels:
          severity: critical
        annotations:
          summary: A stage of revgate's write pipeline is stuck.
          description: "The stage {{ $labels.stage }} on {{ $labels.instance }} has been running for {{ $value | humanizeDuration }}."
          runbook_url: grafana/runbook.md#revgatewritestagestuck
      - alert: RevgateWritesDelayed
        expr: |
          max_over_time(revgate_oldest_write_age_seconds{job=~".*revgate.*"}[2m]) > 5
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Writes to revgate wait too long.
          description: "A write to {{ $labels.instance }} has been waiting for {{ $value | humanizeDuration }}. Clients get timeouts."
          runbook_url: grafana/runbook.md#revgatewritesdelayed
      - alert: RevgateFollowerLagging
        expr: |
          revgate_replication_lag_entries{job=~".*revgate.*"} > 5000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A revgate follower lags behind the leader.
          description: "{{ $labels.instance }} has not received {{ $value }} committed log entries."
          runbook_url: grafana/runbook.md#revgatefollowerlagging
      - alert: RevgateApplyLagging
        expr: |
          revgate_apply_lag_entries{job=~".*revgate.*"} > 5000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A revgate member applies log entries too slowly.
          description: "{{ $labels.instance }} has {{ $value }} committed log entries that are not applied yet."
          runbook_url: grafana/runbook.md#revgateapplylagging
      - alert: RevgateDiskFull
        expr: |
          max by (job, namespace, instance, file) (revgate_disk_full{job=~".*revgate.*"}) == 1
        labels:
          severity: critical
        annotations:
          summary: The disk of a revgate member is full.
          description: "{{ $labels.instance }} cannot extend its {{ $labels.file }} file. Writes that need space are refused."
          runbook_url: grafana/runbook.md#revgatediskfull
      - alert: RevgateDiskSpaceMissing
        expr: |
          max by (job, namespace, instance) (revgate_disk_missing_bytes{job=~".*revgate.*"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: A revgate member cannot recover from its full disk alone.
          description: "{{ $labels.instance }} needs at least {{ $value | humanize1024 }}B more disk space. Deletes cannot free it."
          runbook_url: grafana/runbook.md#revgatediskspacemissing
      - alert: RevgateNospace
        expr: |
          revgate_nospace_alarm{job=~".*revgate.*"} == 1
            or
          increase(revgate_nospace_raised_total{job=~".*revgate.*"}[10m]) > 0
            or
          instance:revgate_quota_lasting:ratio >= 1
        labels:
          severity: critical
        annotations:
          summary: revgate has reached its storage quota.
          description: "{{ $labels.instance }} has reached its storage quota, or its memory for keys. Writes that need space are refused."
          runbook_url: grafana/runbook.md#revgatenospace
      - alert: RevgateQuotaLow
        expr: |
          instance:revgate_quota_lasting:ratio > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: revgate is close to its storage quota.
          description: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its storage quota."
          runbook_url: grafana/runbook.md#revgatequotalow
      - alert: RevgateQuotaLow
        expr: |
          instance:revgate_quota_lasting:ratio > 0.95
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: revgate is close to its storage quota.
          description: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its storage quota."
          runbook_url: grafana/runbook.md#revgatequotalow
      # With --compact-before-full, the forecast uses only samples with the flag. Otherwise, setting it would look like a drop in use.
      - alert: RevgateQuotaFullSoon
        expr: |
          (
            predict_linear(revgate_quota_used_bytes{job=~".*revgate.*"}[4h], 4 * 60 * 60)
              unless ignoring (limit)
            revgate_expendable_history_bytes{job=~".*revgate.*", limit="quota"}
              or
            predict_linear(
              (revgate_quota_used_bytes{job=~".*revgate.*"} - ignoring (limit) revgate_expendable_history_bytes{job=~".*revgate.*", limit="quota"})[4h:1m],
              4 * 60 * 60
            )
              and ignoring (limit)
            revgate_expendable_history_bytes{job=~".*revgate.*", limit="quota"}
          ) > (etcd_server_quota_backend_bytes{job=~".*revgate.*"} > 0)
            and
          instance:revgate_quota_lasting:ratio > 0.3
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: revgate will reach its storage quota within four hours.
          description: "At the growth rate of the last four hours, {{ $labels.instance }} will reach its storage quota within the next four hours."
          runbook_url: grafana/runbook.md#revgatequotafullsoon
      # Only the member that proposes a compaction counts it, but all members lose the history.
      - alert: RevgateRetentionCut
        expr: |
          sum by (job, namespace, limit) (increase(revgate_limit_compactions_total{job=~".*revgate.*", history="recent"}[1h])) > 0
        labels:
          severity: warning
        annotations:
          summary: revgate has deleted recent history to make space for writes.
          description: >-
            {{ $labels.job }} cut its history below the retention in the last hour. To keep more history,
            {{ if eq $labels.limit "quota" }}raise --quota-backend-bytes
            {{- else if eq $labels.limit "memory" }}raise the memory limit of the members
            {{- else }}enlarge the volumes{{ end }}.
          runbook_url: grafana/runbook.md#revgateretentioncut
      # Every member sees the keys and the writes of the whole cluster, so the alerts on prefixes have no label instance.
      - alert: RevgatePrefixFillsStore
        expr: |
          min by (job, namespace, prefix) (revgate_prefix_store_full_seconds{job=~".*revgate.*"}) < 6 * 3600
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A prefix is filling the store of revgate.
          description: "The keys in {{ $labels.prefix }} grow fastest. At this rate, {{ $labels.job }} is full in {{ $value | humanizeDuration }}."
          runbook_url: grafana/runbook.md#revgateprefixfillsstore
      - alert: RevgatePrefixFillsStore
        expr: |
          min by (job, namespace, prefix) (revgate_prefix_store_full_seconds{job=~".*revgate.*"}) < 3600
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: A prefix is filling the store of revgate.
          description: "The keys in {{ $labels.prefix }} grow fastest. At this rate, {{ $labels.job }} is full in {{ $value | humanizeDuration }}."
          runbook_url: grafana/runbook.md#revgateprefixfillsstore
      - alert: RevgatePrefixQuotaLow
        expr: |
          max by (job, namespace, prefix) (revgate_prefix_quota_used_ratio{job=~".*revgate.*"}) > 0.9
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A prefix of revgate is close to its quota.
          description: "The keys in {{ $labels.prefix }} use {{ $value | humanizePercentage }} of their quota in {{ $labels.job }}."
          runbook_url: grafana/runbook.md#revgateprefixquotalow
      - alert: RevgatePrefixQuotaExceeded
        expr: |
          max by (job, namespace, prefix) (rate(revgate_prefix_quota_violations_total{job=~".*revgate.*", action="refused"}[5m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A quota of revgate refuses writes.
          description: "The quota for the prefix '{{ $labels.prefix }}' in {{ $labels.job }} has been refusing writes for ten minutes."
          runbook_url: grafana/runbook.md#revgateprefixquotaexceeded
      - alert: RevgateFileMostlyFree
        expr: |
          etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*revgate.*"} / etcd_mvcc_db_total_size_in_bytes{job=~".*revgate.*"} < 0.5
            and
          etcd_mvcc_db_total_size_in_bytes{job=~".*revgate.*"} > 256 * 1024 * 1024
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: A revgate data file is mostly free space.
          description: "Only {{ $value | humanizePercentage }} of the data file of {{ $labels.instance }} is in use. The free space has not been reclaimed for an hour."
          runbook_url: grafana/runbook.md#revgatefilemostlyfree
      - alert: RevgateReadOpenTooLong
        expr: |
          revgate_oldest_read_age_seconds{job=~".*revgate.*"} > 600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A read of revgate has been open for too long.
          description: "A read on {{ $labels.instance }} has been open for {{ $value | humanizeDuration }}. Its pages or revisions cannot be reclaimed."
          runbook_url: grafana/runbook.md#revgatereadopentoolong
      - alert: RevgateCompactionStuck
        expr: |
          min_over_time(revgate_compaction_running{job=~".*revgate.*"}[30m]) == 1
            and
          changes(revgate_compaction_done_revision{job=~".*revgate.*"}[30m]) == 0
            and
          changes(revgate_compaction_target_revision{job=~".*revgate.*"}[30m]) == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A revgate compaction is stuck.
          description: "The compaction on {{ $labels.instance }} has made no progress for 30 minutes."
          runbook_url: grafana/runbook.md#revgatecompactionstuck
      - alert: RevgateWatchersBehind
        expr: |
          etcd_debugging_mvcc_slow_watcher_total{job=~".*revgate.*"} > 0
            and
          revgate_watch_lag_revisions_max{job=~".*revgate.*"} > 10000
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: revgate watchers are far behind.
          description: "Watchers of {{ $labels.instance }} have been far behind for ten minutes (slow watchers: {{ $value }}). A compaction can cancel them."
          runbook_url: grafana/runbook.md#revgatewatchersbehind
      - alert: RevgateWatchDeliverySlow
        expr: |
          instance:revgate_watch_delivery_duration_seconds:p99_rate5m > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: revgate delivers watch events late.
          description: "The p99 delivery time of watch events on {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          runbook_url: grafana/runbook.md#revgatewatchdeliveryslow
      - alert: RevgateWatchStreamsClosed
        expr: |
          sum by (job, namespace, instance) (rate(revgate_watch_disconnects_total{job=~".*revgate.*", reason=~"stalled|silent|failed"}[10m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: revgate closes watch streams of unresponsive clients.
          description: "{{ $labels.instance }} closes {{ $value | printf \"%.2f\" }} watch streams per second because clients do not read or respond, or because of errors."
          runbook_url: grafana/runbook.md#revgatewatchstreamsclosed
      - alert: RevgateFileDescriptorsLow
        expr: |
          process_open_fds{job=~".*revgate.*"} / process_max_fds{job=~".*revgate.*"} > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A revgate member is running out of file descriptors.
          description: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
          runbook_url: grafana/runbook.md#revgatefiledescriptorslow
      - alert: RevgateDamaged
        expr: |
          revgate_damaged{job=~".*revgate.*"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The data of a revgate member is damaged.
          description: "{{ $labels.instance }} has damaged files, or data that differs from that of the other members."
          runbook_url: grafana/runbook.md#revgatedamaged
      - alert: RevgateRepaired
        expr: |
          (time() - (revgate_repair_started_timestamp_seconds{job=~".*revgate.*"} > 0)) < 6 * 3600
        labels:
          severity: warning
        annotations:
          summary: A revgate member has replaced damaged data.
          description: "{{ $labels.instance }} has set damaged files aside. Its disk or its memory may be failing."
          runbook_url: grafana/runbook.md#revgaterepaired
      - alert: RevgateRepairsRepeated
        expr: |
          revgate_recent_repairs{job=~".*revgate.*"} > 1
        labels:
          severity: warning
        annotations:
          summary: A revgate member is damaged again and again.
          description: "{{ $labels.instance }} has needed {{ $value }} repairs in a row. Replace its disk."
          runbook_url: grafana/runbook.md#revgaterepairsrepeated
      - alert: RevgateRepairStuck
        expr: |
          revgate_repairing{job=~".*revgate.*"} == 1
        for: 30m
        labels:
          severity: critical
        annotations:
          summary: The repair of a revgate member does not end.
          description: "{{ $labels.instance }} has been repairing itself for 30 minutes, and does not vote."
          runbook_url: grafana/runbook.md#revgaterepairstuck
      - alert: RevgateFollowerLostEntries
        expr: |
          increase(revgate_follower_log_reversions_total{job=~".*revgate.*"}[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: A revgate follower has lost acknowledged log entries.
          description: "The leader {{ $labels.instance }} found a follower without entries that it had acknowledged."
          runbook_url: grafana/runbook.md#revgatefollowerlostentries
      - alert: RevgateScrubOverdue
        expr: |
          time() - ((revgate_scrub_completed_timestamp_seconds{job=~".*revgate.*"} > 0) or process_start_time_seconds{job=~".*revgate.*"})
            > 2 * (revgate_scrub_interval_seconds{job=~".*revgate.*"} > 0)
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: A revgate member has not checked its files for too long.
          description: "{{ $labels.instance }} has completed no scrub for more than two intervals."
          runbook_url: grafana/runbook.md#revgatescruboverdue
      - alert: RevgateCertificateExpiring
        expr: |
          revgate_certificate_expiry_timestamp_seconds{job=~".*revgate.*"} - time() < 28 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: A certificate of a revgate member expires soon.
          description: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 28 days."
          runbook_url: grafana/runbook.md#revgatecertificateexpiring
      - alert: RevgateCertificateExpiring
        expr: |
          revgate_certificate_expiry_timestamp_seconds{job=~".*revgate.*"} - time() < 7 * 86400
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: A certificate of a revgate member expires soon.
          description: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 7 days, or has expired."
          runbook_url: grafana/runbook.md#revgatecertificateexpiring
      - alert: RevgateBackupFailed
        expr: |
          max by (namespace, cronjob) (kube_cronjob_status_last_schedule_time{cronjob=~".*revgate.*-backup"})
            >
          max by (namespace, cronjob) (
            kube_cronjob_status_last_successful_time{cronjob=~".*revgate.*-backup"} or kube_cronjob_created{cronjob=~".*revgate.*-backup"}
          )
            unless on (namespace, cronjob)
          kube_cronjob_status_active{cronjob=~".*revgate.*-backup"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A backup of revgate has failed.
          description: "The last scheduled job of {{ $labels.cronjob }} has failed."
          runbook_url: grafana/runbook.md#revgatebackupfailed
      - alert: RevgateBackupOld
        expr: |
          time() - max by (namespace, cronjob) (
            kube_cronjob_status_last_successful_time{cronjob=~".*revgate.*-backup"} or kube_cronjob_created{cronjob=~".*revgate.*-backup"}
          ) > 26 * 3600
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The last backup of revgate is too old.
          description: "{{ $labels.cronjob }} has saved no backup for {{ $value | humanizeDuration }}."
          runbook_url: grafana/runbook.md#revgatebackupold
      # The upload moves with the leader. Without the label instance, a change of the leader does not reset these alerts.
      - alert: RevgateBackupBehind
        expr: |
          max by (job, namespace) (revgate_backup_lag_seconds{job=~".*revgate.*"}) > 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The continuous backup of revgate is behind.
          description: "The backup of {{ $labels.job }} lacks the changes of the last {{ $value | humanizeDuration }}."
          runbook_url: grafana/runbook.md#revgatebackupbehind
      - alert: RevgateBackupBehind
        expr: |
          max by (job, namespace) (revgate_backup_lag_seconds{job=~".*revgate.*"}) > 1800
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The continuous backup of revgate is behind.
          description: "The backup of {{ $labels.job }} lacks the changes of the last {{ $value | humanizeDuration }}."
          runbook_url: grafana/runbook.md#revgatebackupbehind
      - alert: RevgateBackupNotUploading
        expr: |
          max by (job, namespace) (revgate_backup_enabled{job=~".*revgate.*"}) == 1
            unless on (job, namespace)
          revgate_backup_uploading{job=~".*revgate.*"} == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: No revgate member uploads the continuous backup.
          description: "{{ $labels.job }} has a backup URL, but no member has been responsible for the upload for five minutes."
          runbook_url: grafana/runbook.md#revgatebackupnotuploading
      - alert: RevgateBackupGap
        expr: |
          sum by (job, namespace) (increase(revgate_backup_gaps_total{job=~".*revgate.*"}[1h])) > 0
        labels:
          severity: warning
        annotations:
          summary: The continuous backup of revgate has a gap.
          description: "The backup of {{ $labels.job }} missed changes in the last hour. Revisions in the gap cannot be restored."
          runbook_url: grafana/runbook.md#revgatebackupgap
      - alert: RevgateLimitNear
        expr: |
          revgate_limit_used{job=~".*revgate.*"} / revgate_limit_max{job=~".*revgate.*"} > 0.75
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: The clients of revgate have nearly used up a limit.
          description: "The clients of {{ $labels.instance }} hold {{ $value | humanizePercentage }} of the limit {{ $labels.limit }}."
          runbook_url: grafana/runbook.md#revgatelimitnear
      - alert: RevgateClocksDiffer
        expr: |
          abs(revgate_clock_lead_seconds{job=~".*revgate.*"}) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The clocks of revgate differ.
          description: "The clock of {{ $labels.instance }} differs from that of {{ $labels.clock }} by {{ $value | humanizeDuration }}."
          runbook_url: grafana/runbook.md#revgateclocksdiffer
      - alert: RevgateFollowUnreachable
        expr: |
          revgate_follow_source_reachable{job=~".*revgate.*"} == 0
            and revgate_follow_active{job=~".*revgate.*"} == 1
            unless revgate_follow_stopped{job=~".*revgate.*"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: A revgate member cannot reach the etcd that it follows.
          description: "{{ $labels.instance }} has not reached etcd for one minute. Writes and linearizable reads fail."
          runbook_url: grafana/runbook.md#revgatefollowunreachable
      - alert: RevgateFollowStopped
        expr: |
          max by (job, namespace) (revgate_follow_stopped{job=~".*revgate.*"}) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: revgate has stopped following etcd.
          description: "The etcd that {{ $labels.job }} follows was restored or replaced. Writes and linearizable reads fail."
          runbook_url: grafana/runbook.md#revgatefollowstopped
      - alert: RevgateFollowBehind
        expr: |
          max by (job, namespace) (revgate_follow_lag_revisions{job=~".*revgate.*"}) > 1000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: revgate is behind the etcd that it follows.
          description: "{{ $labels.job }} lacks {{ $value }} revisions of etcd."
          runbook_url: grafana/runbook.md#revgatefollowbehind
      - alert: RevgateFollowStalled
        expr: |
          max by (job, namespace) (revgate_follow_stalled_seconds{job=~".*revgate.*"}) > 60
        labels:
          severity: critical
        annotations:
          summary: The copy of etcd makes no progress.
          description: "{{ $labels.job }} is behind etcd, and has imported nothing for one minute."
          runbook_url: grafana/runbook.md#revgatefollowstalled
      - alert: RevgateFollowUnfrozen
        expr: |
          max by (job, namespace) (revgate_follow_unfrozen{job=~".*revgate.*"}) == 1
        labels:
          severity: critical
        annotations:
          summary: etcd accepts writes after the takeover.
          description: "{{ $labels.job }} has taken over, but its former etcd is no longer frozen."
          runbook_url: grafana/runbook.md#revgatefollowunfrozen
      - alert: RevgateMemoryLow
        expr: |
          (
            revgate_key_memory_bytes{job=~".*revgate.*"} - ignoring (limit) revgate_expendable_history_bytes{job=~".*revgate.*", limit="memory"}
              or
            revgate_key_memory_bytes{job=~".*revgate.*"}
          ) / revgate_key_memory_limit_bytes{job=~".*revgate.*"} > 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: The keys of revgate nearly fill its memory.
          description: "{{ $labels.instance }} will refuse writes at its memory limit, whatever its storage quota is."
          runbook_url: grafana/runbook.md#revgatememorylow
      - alert: RevgateBackupUnverified
        expr: |
          max by (namespace, cronjob) (kube_cronjob_status_last_schedule_time{cronjob=~".*revgate.*-verify"})
            >
          max by (namespace, cronjob) (
            kube_cronjob_status_last_successful_time{cronjob=~".*revgate.*-verify"} or kube_cronjob_created{cronjob=~".*revgate.*-verify"}
          )
            unless on (namespace, cronjob)
          kube_cronjob_status_active{cronjob=~".*revgate.*-verify"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The trial restore of the continuous backup has failed.
          description: "The last job of {{ $labels.cronjob }} has failed."
          runbook_url: grafana/runbook.md#revgatebackupunverified
