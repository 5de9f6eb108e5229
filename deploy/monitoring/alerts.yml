# Prometheus alert rules for Holdfast. Every node reports the whole cluster as it sees it, so the rules combine the views.
# Check a change with `promtool check rules alerts.yml` and `promtool test rules alerts_test.yml`.
groups:
  - name: holdfast
    rules:
      - alert: HoldfastNoService
        # A node that is cut off reports "critical" although the other two serve, so the best view counts.
        expr: min by (cluster) (holdfast_health) == 2
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "The PBX of cluster {{ $labels.cluster }} is not served."
          description: "Run `holdfast status` on any node. It names the cause and what to do."

      - alert: HoldfastNotScraped
        expr: absent(holdfast_health)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No Holdfast node reports its health."
          description: "All daemons are down, or Prometheus cannot scrape them."

      - alert: HoldfastNodeDown
        expr: avg by (cluster, node) (holdfast_node_reachable) < 0.5
        for: 15s
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} of cluster {{ $labels.cluster }} is unreachable."
          description: "The cluster does not survive the failure of another node. Start the node or repair its network."

      - alert: HoldfastDegraded
        expr: min by (cluster) (holdfast_health) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.cluster }} serves, but is degraded."
          description: "Run `holdfast status` on any node. It names the cause and what to do."

      - alert: HoldfastProblem
        expr: max by (cluster, id, node, subject, severity) (holdfast_problem{severity!="info", id!~"node-unreachable|space-low"})
        for: 2m
        annotations:
          summary: "Cluster {{ $labels.cluster }} has the problem {{ $labels.id }}{{ if $labels.node }} on {{ $labels.node }}{{ end }}."
          description: "Run `holdfast status`, or look up {{ $labels.id }} in docs/problems.md."

      - alert: HoldfastNoStandby
        expr: max by (cluster) (holdfast_standbys_ready) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No standby of cluster {{ $labels.cluster }} is ready."
          description: "A failure of the active node may end the service. `holdfast status` gives each standby's reason."

      - alert: HoldfastFailover
        expr: max by (cluster) (increase(holdfast_failovers_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.cluster }} failed over in the last ten minutes."
          description: "`holdfast events --since 1h` shows the cause."

      - alert: HoldfastReplicationLag
        expr: max by (cluster, node) (holdfast_lag_seconds) > 30
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} has lagged for {{ $value | humanizeDuration }}."
          description: "Check that node's disk and its network."

      - alert: HoldfastLowSpace
        # The daemon decides when space is low, so this alert and `holdfast status` always agree.
        expr: max by (cluster, node, subject) (holdfast_problem{id="space-low"})
        labels: {severity: warning}
        annotations:
          summary: "The store's volume on {{ $labels.node }} is running out of {{ $labels.subject }}."
          description: "`holdfast status` shows the time left and what grows. Enlarge the volume or delete files."

      - alert: HoldfastSlowFsync
        expr: histogram_quantile(0.99, sum by (cluster, le) (rate(holdfast_fsync_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One fsync in a hundred takes more than {{ $value | humanizeDuration }} in cluster {{ $labels.cluster }}."
          description: "Check the disks of the nodes and the network between them."

      - alert: HoldfastCorruptionRepaired
        expr: increase(holdfast_repaired_blocks_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} repaired corrupt blocks from its peers."
          description: "Check its disk with `smartctl` and the kernel log."

      - alert: HoldfastScrubOverdue
        # Raise the limit if `scrub.every_h` is more than a week.
        expr: time() - max by (cluster, node) (holdfast_scrub_last_finished_timestamp_seconds) > 8 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} has not finished a scrub for {{ $value | humanizeDuration }}."
          description: "Run `holdfast scrub` on that node, or raise `scrub.mib_s`."

      - alert: HoldfastBackupOverdue
        # Raise the limit if the backup runs less often than daily.
        expr: time() - max by (cluster, name) (holdfast_backup_last_success_timestamp_seconds{name="backup"}) > 2 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.cluster }} has had no backup for {{ $value | humanizeDuration }}."
          description: "Read `journalctl -u holdfast-backup` and `systemctl list-timers` on each node."

      - alert: HoldfastCertificateExpiring
        expr: min by (cluster, node, certificate) (holdfast_certificate_expiry_timestamp_seconds) - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.node }} expires within 30 days."
          description: "Renew it; see docs/operations.md."

      - alert: HoldfastAlertsDropped
        expr: sum by (cluster, target) (increase(holdfast_alerts_dropped_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.cluster }} could not deliver alerts to its {{ $labels.target }}."
          description: "`holdfast events` shows what was missed."
