# Recording rules for queries that alerts use often. Names have the form level:metric:operations.
groups:
  - name: revgate.recording
    rules:
      # Members of feature level 7 have only etcd's counter, which lacks the calls to /kv.
      - record: instance_code:revgate_requests:rate5m
        expr: |
          sum by (job, namespace, instance, grpc_code) (
            rate(revgate_requests_total{job=~".*revgate.*"}[5m])
              or on (job, namespace, instance)
            rate(grpc_server_handled_total{job=~".*revgate.*"}[5m])
          )
      - record: instance:revgate_requests:rate5m
        expr: sum by (job, namespace, instance) (instance_code:revgate_requests:rate5m{job=~".*revgate.*"})
      # Share of calls with a server error, with the same codes as in etcd's alerts. 0 if there were no errors.
      - record: instance:revgate_requests_failed:ratio_rate5m
        expr: |
          (
            sum by (job, namespace, instance) (
              instance_code:revgate_requests:rate5m{job=~".*revgate.*", grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}
            )
              or
            0 * instance:revgate_requests:rate5m{job=~".*revgate.*"}
          )
            /
          (instance:revgate_requests:rate5m{job=~".*revgate.*"} > 0)
      # Excludes calls that wait for other clients or process the whole file, because their duration says nothing about the server.
      - record: instance_type:etcd_server_request_duration_seconds:p99_rate5m
        expr: |
          histogram_quantile(0.99, sum by (job, namespace, instance, type, le) (
            rate(etcd_server_request_duration_seconds_bucket{job=~".*revgate.*", type!~"Lock|Campaign|Defragment|Snapshot|Watch|Observe|LeaseKeepAlive"}[5m])
          ))
      - record: instance:etcd_disk_wal_fsync_duration_seconds:p99_rate5m
        expr: |
          histogram_quantile(0.99, sum by (job, namespace, instance, le) (
            rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*revgate.*"}[5m])
          ))
      - record: instance:etcd_disk_backend_commit_duration_seconds:p99_rate5m
        expr: |
          histogram_quantile(0.99, sum by (job, namespace, instance, le) (
            rate(etcd_disk_backend_commit_duration_seconds_bucket{job=~".*revgate.*"}[5m])
          ))
      - record: instance:revgate_watch_delivery_duration_seconds:p99_rate5m
        expr: |
          histogram_quantile(0.99, sum by (job, namespace, instance, le) (
            rate(revgate_watch_delivery_duration_seconds_bucket{job=~".*revgate.*"}[5m])
          ))
      # Has no series for members without a quota.
      - record: instance:revgate_quota_used:ratio
        expr: revgate_quota_used_bytes{job=~".*revgate.*"} / (etcd_server_quota_backend_bytes{job=~".*revgate.*"} > 0)
      # The same share without the history that --compact-before-full deletes when writes need the space.
      - record: instance:revgate_quota_lasting:ratio
        expr: |
          (
            revgate_quota_used_bytes{job=~".*revgate.*"} - ignoring (limit) revgate_expendable_history_bytes{job=~".*revgate.*", limit="quota"}
              or
            revgate_quota_used_bytes{job=~".*revgate.*"}
          )
            /
          (etcd_server_quota_backend_bytes{job=~".*revgate.*"} > 0)
