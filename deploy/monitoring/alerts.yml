# Alert rules for Prometheus. Each server or cluster needs a job of its own, with "aryavarth" in its name.
groups:
  - name: aryavarth
    rules:
      - alert: AryavarthNodeLost
        expr: up{job=~".*aryavarth.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is unreachable"
          description: "Start the server. In a cluster, `aryavarth cluster status` shows what is at risk."
      - alert: AryavarthWritesRefused
        expr: aryavarth_healthy == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses all writes"
          description: "Its /healthz has the reason. Repair the disk, and restart the server."
      - alert: AryavarthStalled
        expr: aryavarth_stalled == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} completes no work ({{ $labels.cause }})"
          description: "If the cause is the disk, check the disk or volume. Otherwise kill the server and start it again."
      - alert: AryavarthLogLinesDropped
        expr: increase(aryavarth_log_dropped_lines_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops lines of its log"
          description: "Check the program that reads its output, or the disk of its logfile. Clients are not affected."
      - alert: AryavarthNotReady
        expr: aryavarth_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: "It is starting, catching up, or lacks a leader. Its /readyz has the reason."
      - alert: AryavarthAtRisk
        expr: min by (job) (aryavarth_cluster_ok) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The failure of one node may stop the writes of {{ $labels.job }}"
          description: "Stop no node. `aryavarth cluster status` has the reasons, and what to do."
      - alert: AryavarthNodeLostItsData
        expr: |-
          max by (job, node, cause) (
            aryavarth_cluster_unreachable{cause=~"no-cluster|another-cluster|another-directory"}
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} of {{ $labels.job }} was started without its data ({{ $labels.cause }})"
          description: "If its data is lost and the other nodes serve, run `aryavarth cluster remove {{ $labels.node }} --lost`. `aryavarth cluster status` has the steps."
      - alert: AryavarthSecretsDiffer
        expr: |-
          max by (job, node, cause) (
            aryavarth_cluster_unreachable{cause="wrong-secret"}
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} of {{ $labels.job }} has another cluster secret than a node that calls it"
          description: "Copy the cluster-secret-file of the other nodes to the node that differs, and run `systemctl reload aryavarth` there."
      - alert: AryavarthPeerCertificateRefused
        expr: |-
          max by (job, node, cause) (
            aryavarth_cluster_unreachable{cause=~".*certificate.*|tls-mismatch"}
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "TLS connections to node {{ $labels.node }} of {{ $labels.job }} fail ({{ $labels.cause }})"
          description: "`aryavarth cluster status` names the node whose peer-tls files are wrong. Correct them, and run `systemctl reload aryavarth` there."
      - alert: AryavarthNodeUnreachable
        expr: |-
          max by (job, node, cause) (
            aryavarth_cluster_unreachable{cause!~"no-cluster|another-cluster|another-directory|wrong-secret|.*certificate.*|tls-mismatch"}
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} of {{ $labels.job }} is unreachable for other nodes ({{ $labels.cause }})"
          description: "`aryavarth cluster status` has the remedy."
      - alert: AryavarthReplicaStopped
        expr: aryavarth_cluster_stopped > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has stopped replicas"
          description: "Its /readyz and its log have the reason, which often is a full disk."
      - alert: AryavarthNoLeader
        expr: aryavarth_cluster_leaderless > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has replicas without a leader"
          description: "It cannot reach a majority of the other replicas. Check the other nodes and the network."
      - alert: AryavarthCopiesMissing
        expr: |-
          count by (job, shard) (aryavarth_shard_term)
            < count by (job, shard) (aryavarth_shard_follower_lag) + 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} lacks a running replica{{ with $labels.shard }} in shard {{ . }}{{ end }}"
          description: "Start the missing node, or replace it. Another failure may make the data unavailable."
      - alert: AryavarthFollowerBehind
        expr: aryavarth_shard_follower_behind_seconds > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} does not catch up{{ with $labels.shard }} in shard {{ . }}{{ end }}"
          description: "Check its disk, and its network to the leader."
      - alert: AryavarthFrequentElections
        expr: max by (job, shard) (delta(aryavarth_shard_term[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} often elects a new leader{{ with $labels.shard }} in shard {{ . }}{{ end }}"
          description: "Look for a slow disk, an overloaded machine, or lost packets."
      - alert: AryavarthSlowWrites
        expr: |-
          histogram_quantile(0.99,
            sum by (job, instance, le) (rate(aryavarth_request_duration_seconds_bucket{kind="write"}[5m]))
          ) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 of writes on {{ $labels.instance }} is above 100 ms"
          description: "If aryavarth_sync_duration_seconds is as high, the disk is slow. Otherwise check the other replicas."
      - alert: AryavarthDiskFull
        expr: aryavarth_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full"
          description: "Writes that add data are refused. Delete keys or enlarge the disk; writes then resume."
      - alert: AryavarthDiskFullInADay
        expr: predict_linear(aryavarth_disk_free_bytes[6h], 24 * 3600) < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day"
          description: "Enlarge the disk, delete keys, or add a node."
      - alert: AryavarthOverMaxmemory
        expr: aryavarth_over_maxmemory == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses writes because of maxmemory"
          description: "Raise maxmemory, choose a maxmemory-policy that evicts, or delete keys."
      - alert: AryavarthCorruptFile
        expr: aryavarth_log_quarantined_segments > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a corrupt file"
          description: "The log of the server names it. Check the disk."
      - alert: AryavarthCorruptRecords
        expr: increase(aryavarth_damaged_records_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found corrupt records"
          description: "The node repairs them from other replicas. Check its disk."
      - alert: AryavarthReplicasDiffer
        expr: increase(aryavarth_outvoted_replicas_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found a replica that differs"
          description: "Its log names the node, which is repaired. Check the memory and the disk there."
      - alert: AryavarthClockWrong
        expr: abs(aryavarth_cluster_clock_offset_seconds) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is more than a second off"
          description: "Correct it, for example with chrony. No restart is needed."
      - alert: AryavarthCertificateExpires
        expr: aryavarth_certificate_warning_seconds <= time() and aryavarth_certificate_expiry_seconds > time()
        labels: {severity: warning}
        annotations:
          summary: "The certificate in {{ $labels.setting }} of {{ $labels.instance }} expires soon"
          description: "Renew it, and run `systemctl reload aryavarth`. If it is renewed automatically, that renewal is overdue."
      - alert: AryavarthCertificateExpired
        expr: aryavarth_certificate_expiry_seconds <= time()
        labels: {severity: critical}
        annotations:
          summary: "The certificate in {{ $labels.setting }} of {{ $labels.instance }} has expired"
          description: "Renew it, and run `systemctl reload aryavarth`. Restart no node before that."
      - alert: AryavarthBackupTooOld
        expr: aryavarth_backup_age_seconds > aryavarth_backup_lag_seconds
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The backup of {{ $labels.instance }} is older than backup-lag"
          description: "The log of the server has the cause. Check the bucket and the credentials."
      - alert: AryavarthSaveFailing
        expr: aryavarth_save_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot save its RDB file or its append-only files"
          description: "The store has all data, but scripts that copy these files get no backup. The console and the log have the cause."
