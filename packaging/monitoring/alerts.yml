# Prometheus alerting rules for a Concur cluster. docs/monitoring.md lists the action for each alert.
# The scrape job must be named `concur`. Validate changes with: promtool check rules alerts.yml
groups:
  - name: concur
    rules:
      - alert: ConcurNoQuorum
        expr: sum by (job) (up{job="concur"}) <= count by (job) (up{job="concur"}) / 2
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: At least half of the members are down
          description: Only {{ $value }} members are up. Without a quorum, the cluster rejects writes and strong reads.

      - alert: ConcurNoLeader
        expr: etcd_server_has_leader{job="concur"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no leader"
          description: The member cannot reach a quorum, and rejects writes and strong reads.

      - alert: ConcurMemberDown
        expr: up{job="concur"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: The cluster tolerates one failure fewer until the member returns.

      - alert: ConcurMemberLags
        expr: max by (job, namespace) (concur_revision{job="concur"}) - on (job, namespace) group_right concur_revision{job="concur"} > 10000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} revisions behind in namespace {{ $labels.namespace }}"
          description: The member must catch up before it can compensate for another member's failure.

      - alert: ConcurLeaderChanges
        expr: increase(etcd_server_leader_changes_seen_total{job="concur"}[15m]) >= 4
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} saw {{ $value }} leader changes in 15 minutes"
          description: Writes pause at each change. Common causes are a slow disk, an overloaded machine, or an election timeout that is too short for the network.

      - alert: ConcurDiskSlow
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="concur"}[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The p99 log sync latency of {{ $labels.instance }} is {{ $value }} s"
          description: Every write waits for a quorum to sync its log.

      - alert: ConcurQuotaLow
        expr: etcd_mvcc_db_total_size_in_use_in_bytes{job="concur"} / etcd_server_quota_backend_bytes{job="concur"} > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The store of {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota"
          description: At 100%, the cluster rejects requests that add data. Compact, delete keys or raise the quota.

      - alert: ConcurRequestsFail
        expr: |
          sum by (job, instance) (rate(grpc_server_handled_total{job="concur", grpc_code=~"Unavailable|DeadlineExceeded|ResourceExhausted|Internal|DataLoss"}[5m]))
            / sum by (job, instance) (rate(grpc_server_handled_total{job="concur"}[5m])) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests fail on {{ $labels.instance }}"
          description: The dashboard's “Failed requests” panel shows the status codes.

      - alert: ConcurWatchersBehind
        expr: etcd_debugging_mvcc_slow_watcher_total{job="concur"} > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} watchers on {{ $labels.instance }} are lagging"
          description: Their clients read events more slowly than the events occur.

      - alert: ConcurFilesLow
        expr: process_open_fds{job="concur"} / process_max_fds{job="concur"} > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors"
          description: Each connection uses a file descriptor. When none is left, the member cannot accept connections.

      - alert: ConcurRestarts
        expr: resets(process_cpu_seconds_total{job="concur"}[1h]) >= 3
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} restarted {{ $value }} times in the last hour"
          description: Check the member's log for the reason that it exited.
