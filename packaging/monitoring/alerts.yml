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

      - alert: ConcurSlowMember
        expr: max by (job, namespace, member, cause) (concur_slow_member{job="concur"}) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.cause }} of {{ $labels.member }} is much slower than its peers' in namespace {{ $labels.namespace }}"
          description: A slow leader transfers its leadership. Without a leader, a slow member can delay every write.

      - alert: ConcurPeerLinkSaturated
        expr: avg_over_time(concur_peer_link_delay_seconds{job="concur"}[5m]) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Data waits {{ $value | humanizeDuration }} on the link from {{ $labels.instance }} to {{ $labels.To }}"
          description: The link limits the write throughput, or the peer falls behind.

      - alert: ConcurQueueDelayHigh
        expr: avg_over_time(concur_queue_delay_seconds{job="concur"}[5m]) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Writes queue for {{ $value | humanizeDuration }} on {{ $labels.instance }} in namespace {{ $labels.namespace }}"
          description: The member is near its capacity. In a flood, it rejects writes once they wait 100 ms.

      - alert: ConcurWritesRejected
        expr: |
          rate(concur_rejected_commands_total{job="concur"}[5m])
            > ignoring (cause) group_left 0.01 * rate(concur_acknowledged_commands_total{job="concur"}[5m])
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} rejects {{ $value | humanize }} writes per second in namespace {{ $labels.namespace }} ({{ $labels.cause }})"
          description: The member is overloaded, or its disk is slow or full. docs/overload.md explains each cause.

      - alert: ConcurNoGoodput
        expr: |
          sum by (job, namespace) (rate(concur_acknowledged_commands_total{job="concur"}[2m])) == 0
            and (sum by (job, namespace) (rate(concur_rejected_commands_total{job="concur"}[2m])) > 0
              or max by (job, namespace) (concur_queue_delay_seconds{job="concur"}) > 1)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No write succeeds in namespace {{ $labels.namespace }}"
          description: Writes are rejected or queued, and no member acknowledges any.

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
