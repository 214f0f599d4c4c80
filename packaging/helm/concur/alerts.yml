# Prometheus alerting rules for a Concur cluster. docs/operate/monitoring.md lists the action for each alert.
# The scrape job must be named `concur`. `cargo xtask ci alerts` runs the tests in alerts.test.yml.
# Edit them in packaging/monitoring: `cargo xtask bless` copies them into the Helm chart.
#
# Under Kubernetes without `honorLabels`, the label `namespace` becomes `exported_namespace`, so the rules group by both.
groups:
  - name: concur
    rules:
      # Voters apply their namespace's weights and quorum rules themselves. Other nodes report a namespace whose voters are all down.
      # A node with an old copy of the directory is ignored, because the namespace may have been removed.
      - alert: ConcurNoQuorum
        expr: |
          count by (job, namespace, exported_namespace) (
            (concur_has_quorum{job="concur"} == 0 or concur_namespace_unreachable{job="concur"})
              unless on (job, instance)
                concur_directory_version{job="concur"} < on (job) group_left max by (job) (concur_directory_version{job="concur"})
          ) unless on (job, namespace, exported_namespace) concur_has_quorum{job="concur"} == 1
          or absent(up{job="concur"})
          or count by (job) (up{job="concur"})
            unless on (job) (up{job="concur"} == 1 unless on (job, instance) concur_waiting_for_cluster{job="concur"} == 1)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ with or $labels.exported_namespace $labels.namespace }}Namespace {{ . }} has no quorum{{ else }}All nodes are down or waiting to start{{ end }}"
          description: Without a quorum, a namespace rejects writes and strong reads. `concur status` names the missing voters.

      - alert: ConcurNoLeader
        expr: concur_has_leader{job="concur"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no leader in namespace {{ or $labels.exported_namespace $labels.namespace }}"
          description: The member cannot reach a quorum, and rejects writes and strong reads. `concur status` says whether only this member is cut off.

      - alert: ConcurAlarm
        expr: max by (job, namespace, exported_namespace, alarm) (concur_alarm{job="concur", alarm!~"DIVERGED|INCONSISTENT"}) == 1
        labels:
          severity: critical
        annotations:
          summary: "Namespace {{ or $labels.exported_namespace $labels.namespace }} has the alarm {{ $labels.alarm }}"
          description: The namespace rejects writes until the alarm is disarmed. Other namespaces are not affected. For NOSPACE, `concur usage` shows what fills it; for CORRUPT, see `concur status`.

      - alert: ConcurDivergence
        expr: concur_alarm{job="concur", alarm=~"DIVERGED|INCONSISTENT"} == 1
        labels:
          severity: critical
        annotations:
          summary: "The state of {{ or $labels.exported_namespace $labels.namespace }} on {{ $labels.instance }} differs from another member's"
          description: A DIVERGED member serves no clients until it is rebuilt. INCONSISTENT members keep serving different data. `concur status` names the members.

      - alert: ConcurStorageError
        expr: concur_storage_error{job="concur"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot use its disk"
          description: The error affects all namespaces of the node. `concur status` shows it.

      - alert: ConcurCertificateExpired
        expr: concur_finding{job="concur", cause="certificate_expired"}
        labels:
          severity: critical
        annotations:
          summary: "A certificate of {{ $labels.instance }} has expired"
          description: Open connections still work, but new ones fail. Replace the files before any node restarts. `concur cert list` shows the certificates, and `concur cert renew` issues new ones.

      # Every cause that has no alert of its own, and that an operator has not chosen.
      - alert: ConcurFinding
        expr: |
          concur_finding{job="concur",
            cause!~"no_quorum|voters_disconnected|node_unreachable|corrupt|diverged|inconsistent|quota_.*|disk_.*|certificate_expired",
            cause!~"overloaded|slow_member|open|cluster_open|users_refused|shard_read_only",
            cause!~"tie_break_unready|tolerance_unmet|lead_unmet|survives_zone_only"}
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.cause }}"
          description: "`concur status` shows the details and the remedy."

      # One alert for each cause, however many namespaces have it. A cluster in one region has chosen `survives_zone_only`.
      - alert: ConcurPlacementUnmet
        expr: group by (cause) (concur_finding{job="concur", cause=~"tie_break_unready|tolerance_unmet|lead_unmet"})
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Some namespaces report {{ $labels.cause }}"
          description: "They serve, but are not placed as their `survive` or `lead` asks. `concur status` shows them, and the remedy."

      - alert: ConcurMemberDown
        expr: up{job="concur"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: The cluster tolerates one failure fewer until the member returns. `concur status` shows whether its peers reach it.

      - alert: ConcurNodeWaiting
        expr: concur_waiting_for_cluster{job="concur"} == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is waiting to start"
          description: Its log and /readyz/node state the reason. `concur status` shows which nodes respond.

      - alert: ConcurDiskRebuilt
        expr: time() - (concur_disk_rebuilt_timestamp_seconds{job="concur"} > 0) < 3600
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} started with an empty disk, and replaced its previous one"
          description: If that was not planned, check that its volume is mounted and persistent. `concur status` shows whether it has caught up.

      # Members are scraped at different moments, so each is compared with the others' progress of a minute ago.
      - alert: ConcurMemberLags
        expr: |
          max without (epoch) (
            max by (job, namespace, exported_namespace) (concur_revision{job="concur"} offset 1m)
              - on (job, namespace, exported_namespace) group_right concur_revision{job="concur"} > 10000
            or max by (job, namespace, exported_namespace, epoch) (concur_applied_position{job="concur"} offset 1m)
              - on (job, namespace, exported_namespace, epoch) group_right concur_applied_position{job="concur"} > 10000
            or max by (job, namespace, exported_namespace) (concur_epoch{job="concur"} offset 1m)
              - on (job, namespace, exported_namespace) group_right concur_epoch{job="concur"} > 0
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is far behind in namespace {{ or $labels.exported_namespace $labels.namespace }}"
          description: The member must catch up before it can compensate for another member's failure. `concur status` reports a slow disk or link.

      - alert: ConcurLeaderChanges
        expr: increase(concur_leader_changes_total{job="concur"}[15m]) >= 4
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} saw {{ $value | humanize }} leader changes in 15 minutes in namespace {{ or $labels.exported_namespace $labels.namespace }}"
          description: Writes pause at each change. Common causes are a slow disk, an overloaded machine, or an election timeout that is too short for the network. `concur status` reports slow and unreachable members.

      - alert: ConcurDiskSlow
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="concur"}[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The p99 log sync latency of {{ $labels.instance }} is {{ $value }} s"
          description: Every write waits for a quorum to sync its log. `concur requests --writes --top client` shows who writes most.

      - alert: ConcurSlowMember
        expr: max by (job, namespace, exported_namespace, member, cause) (concur_slow_member{job="concur"}) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.cause }} of {{ $labels.member }} is much slower than its peers' in namespace {{ or $labels.exported_namespace $labels.namespace }}"
          description: A slow leader transfers its leadership. Without a leader, a slow member can delay every write. `concur status` shows the details.

      - alert: ConcurPeerLinkSaturated
        expr: avg_over_time(concur_peer_link_delay_seconds{job="concur"}[5m]) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Data waits {{ $value | humanizeDuration }} on the link from {{ $labels.instance }} to {{ $labels.To }}"
          description: The link limits the write throughput, or the peer falls behind. `concur requests --writes --top client` shows who writes most.

      - alert: ConcurQueueDelayHigh
        expr: avg_over_time(concur_queue_delay_seconds{job="concur"}[5m]) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Writes queue for {{ $value | humanizeDuration }} on {{ $labels.instance }} in namespace {{ or $labels.exported_namespace $labels.namespace }}"
          description: The member is near its capacity. In a flood, it rejects writes once they wait 100 ms. `concur requests --top client` shows who causes the load.

      - alert: ConcurWritesRejected
        expr: |
          rate(concur_rejected_commands_total{job="concur"}[5m])
            > ignoring (cause) group_left 0.01 * rate(concur_acknowledged_commands_total{job="concur"}[5m])
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} rejects {{ $value | humanize }} writes per second in namespace {{ or $labels.exported_namespace $labels.namespace }} ({{ $labels.cause }})"
          description: The member is overloaded, or its disk is slow or full. docs/operate/overload.md explains each cause. `concur requests --writes --top client` shows who writes most.

      # The queue of a member that is cut off says nothing about an idle namespace.
      - alert: ConcurNoGoodput
        expr: |
          sum by (job, namespace, exported_namespace) (rate(concur_acknowledged_commands_total{job="concur"}[2m])) == 0
            and (sum by (job, namespace, exported_namespace) (rate(concur_rejected_commands_total{job="concur"}[2m])) > 0
              or max by (job, namespace, exported_namespace) (
                concur_queue_delay_seconds{job="concur"} unless concur_has_leader{job="concur"} == 0) > 1)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No write succeeds in namespace {{ or $labels.exported_namespace $labels.namespace }}"
          description: Writes are rejected or queued, and no member acknowledges any. `concur status` checks the quorum and the disks, and `concur requests --writes` shows the errors.

      - alert: ConcurQuotaLow
        expr: concur_quota_used_ratio{job="concur"} > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Namespace {{ or $labels.exported_namespace $labels.namespace }} on {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota"
          description: At 100%, the namespace rejects requests that add data. Compact, delete keys or raise the quota. `concur usage` shows what fills it.

      # Only the member that sent a backup knows its time, and it may have stopped since. A new namespace has one period for its first backup.
      - alert: ConcurBackupOverdue
        expr: |
          time() - max by (job, namespace, exported_namespace) (max_over_time(concur_last_backup_timestamp_seconds{job="concur"}[26h])) > 26 * 3600
          and on (job, namespace, exported_namespace) concur_last_backup_timestamp_seconds{job="concur"}
          and on (job, namespace, exported_namespace) max_over_time(concur_last_backup_timestamp_seconds{job="concur"}[1d] offset 26h)
        labels:
          severity: warning
        annotations:
          summary: "Namespace {{ or $labels.exported_namespace $labels.namespace }} has had no successful backup for 26 hours"
          description: Check the job that runs `concur backup save`. Failed, skipped and stale snapshots do not count. `concur backup list` shows the recorded backups.

      - alert: ConcurRequestsFail
        expr: |
          sum by (job, instance) (rate(grpc_server_handled_total{job="concur", grpc_code=~"Unavailable|DeadlineExceeded|ResourceExhausted|Internal|DataLoss"}[5m]))
            / sum by (job, instance) (rate(grpc_server_handled_total{job="concur"}[5m])) > 0.05
          or concur_failed_request_ratio{job="concur"} > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests fail on {{ $labels.instance }}{{ with or $labels.exported_namespace $labels.namespace }} in namespace {{ . }}{{ end }}"
          description: The dashboard's “Failed requests” panel shows the status codes. `concur requests` shows each call with its client and its error.

      - alert: ConcurWatchersBehind
        expr: concur_lagging_watchers{job="concur"} > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} watchers on {{ $labels.instance }} are lagging in namespace {{ or $labels.exported_namespace $labels.namespace }}"
          description: Their clients read events more slowly than the events occur. `concur requests --top client` shows their lag.

      - alert: ConcurFilesLow
        expr: process_open_fds{job="concur"} / process_max_fds{job="concur"} > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors"
          description: Each connection uses a file descriptor. When none is left, the member cannot accept connections. `concur requests --top connection` lists the active ones.

      - alert: ConcurRestarts
        expr: resets(process_cpu_seconds_total{job="concur"}[1h]) >= 3
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} restarted {{ $value }} times in the last hour"
          description: Check the member's log for the reason that it exited. `concur status` reports a failing disk.
