# Each alert is silent before its fault, and then fires only for the series that has the fault.
#
#   promtool test rules alerts-test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: NodeLost
    interval: 1m
    input_series:
      - series: 'up{job="aryavarth",instance="a"}'
        values: '1x9 0x60'
      - series: 'up{job="aryavarth",instance="b"}'
        values: '1x70'
    alert_rule_test:
      - {alertname: AryavarthNodeLost, eval_time: 9m}
      - alertname: AryavarthNodeLost
        eval_time: 12m
        exp_alerts:
          - exp_labels: {job: "aryavarth", instance: "a", severity: "critical"}
            exp_annotations:
              summary: "a is unreachable"
              description: "Start the server. In a cluster, `aryavarth cluster status` shows what is at risk."
  - name: WritesRefused
    interval: 1m
    input_series:
      - series: 'aryavarth_healthy{job="aryavarth",instance="a"}'
        values: '1x9 0x60'
      - series: 'aryavarth_healthy{job="aryavarth",instance="b"}'
        values: '1x70'
    alert_rule_test:
      - {alertname: AryavarthWritesRefused, eval_time: 9m}
      - alertname: AryavarthWritesRefused
        eval_time: 12m
        exp_alerts:
          - exp_labels: {job: "aryavarth", instance: "a", severity: "critical"}
            exp_annotations:
              summary: "a refuses all writes"
              description: "Its /healthz has the reason. Repair the disk, and restart the server."
  - name: Stalled
    interval: 1m
    input_series:
      - series: 'aryavarth_stalled{job="aryavarth",instance="a",cause="disk"}'
        values: '0x9 1x60'
      - series: 'aryavarth_stalled{job="aryavarth",instance="a",cause="worker"}'
        values: '0x70'
    alert_rule_test:
      - {alertname: AryavarthStalled, eval_time: 9m}
      - alertname: AryavarthStalled
        eval_time: 11m
        exp_alerts:
          - exp_labels: {job: "aryavarth", instance: "a", cause: "disk", severity: "critical"}
            exp_annotations:
              summary: "a completes no work (disk)"
              description: "If the cause is the disk, check the disk or volume. Otherwise kill the server and start it again."
  - name: LogLinesDropped
    interval: 1m
    input_series:
      - series: 'aryavarth_log_dropped_lines_total{job="aryavarth",instance="a"}'
        values: '0x9 5x60'
      - series: 'aryavarth_log_dropped_lines_total{job="aryavarth",instance="b"}'
        values: '3x70'
    alert_rule_test:
      - {alertname: AryavarthLogLinesDropped, eval_time: 9m}
      - alertname: AryavarthLogLinesDropped
        eval_time: 11m
        exp_alerts:
          - exp_labels: {job: "aryavarth", instance: "a", severity: "warning"}
            exp_annotations:
              summary: "a drops lines of its log"
              description: "Check the program that reads its output, or the disk of its logfile. Clients are not affected."
  - name: NotReady
    interval: 1m
    input_series:
      - series: 'aryavarth_ready{job="aryavarth",instance="a"}'
        values: '1x9 0x60'
      - series: 'aryavarth_ready{job="aryavarth",instance="b"}'
        values: '1x70'
    alert_rule_test:
      - {alertname: AryavarthNotReady, eval_time: 14m}
      - alertname: AryavarthNotReady
        eval_time: 16m
        exp_alerts:
          - exp_labels: {job: "aryavarth", instance: "a", severity: "warning"}
            exp_annotations:
              summary: "a is not ready"
              description: "It is starting, catching up, or lacks a leader. Its /readyz has the reason."
  - name: AtRisk
    interval: 1m
    input_series:
      - series: 'aryavarth_cluster_ok{job="aryavarth",instance="a"}'
        values: '1x9 0x60'
      - series: 'aryavarth_cluster_ok{job="aryavarth-other",instance="b"}'
        values: '1x70'
    alert_rule_test:
      - {alertname: AryavarthAtRisk, eval_time: 14m}
      - alertname: AryavarthAtRisk
        eval_time: 16m
        exp_alerts:
          - exp_labels: {job: "aryavarth", severity: "warning"}
            exp_annotations:
              summary: "The failure of one node may stop the writes of aryavarth"
              description: "Stop no node. `aryavarth cluster status` has the reasons, and what to do."
  - name: ReplicaStopped
    interval: 1m
    input_series:
      - series: 'aryavarth_cluster_stopped{job="aryavarth",instance="a"}'
        values: '0x9 2x60'
      - series: 'aryavarth_cluster_stopped{job="aryavarth",instance="b"}'
        values: '0x70'
    alert_rule_test:
      - {alertname: AryavarthReplicaStopped, eval_time: 9m}
      - alertname: AryavarthReplicaStopped
        eval_time: 12m
        exp_alerts:
          - exp_labels: {job: "aryavarth", instance: "a", severity: "critical"}
            exp_annotations:
              summary: "a has stopped replicas"
              description: "Its /readyz and its log have the reason, which often is a full disk."
  - name: NoLeader
    interval: 1m
    input_series:
      - series: 'aryavarth_cluster_leaderless{job="aryavarth",instance="a"}'
        values: '0x9 2x60'
      - series: 'aryavarth_cluster_leaderless{job="aryavarth",instance="b"}'
        values: '0x70'
    alert_rule_test:
      - {alertname: AryavarthNoLeader, eval_time: 9m}
      - alertname: AryavarthNoLeader
        eval_time: 12m
        exp_alerts:
          - exp_labels: {job: "aryavarth", instance: "a", severity: "critical"}
            exp_annotations:
              summary: "a has replicas without a leader"
              description: "It cannot reach a majority of the other replicas. Check the other nodes and the network."
  - name: CopiesMissing
    interval: 1m
    input_series:
      - series: 'aryavarth_shard_term{job="aryavarth",instance="a",shard="1"}'
        values: '1x70'
      - series: 'aryavarth_shard_term{job="aryavarth",instance="b",shard="1"}'
        values: '1x70'
      - series: 'aryavarth_shard_term{job="aryavarth",instance="c",shard="1"}'
        values: '1x9 stale'
      - series: 'aryavarth_shard_follower_lag{job="aryavarth",instance="a",shard="1",node="2"}'
        values: '0x70'
      - series: 'aryavarth_shard_follower_lag{job="aryavarth",instance="a",shard="1",node="3"}'
        values: '0x70'
    alert_rule_test:
      - {alertname: AryavarthCopiesMissing, eval_time: 9m}
      - alertname: AryavarthCopiesMissing
        eval_time: 16m
        exp_alerts:
          - exp_labels: {job: "aryavarth", shard: "1", severity: "warning"}
            exp_annotations:
              summary: "aryavarth lacks a running replica in shard 1"
              description: "Start the missing node, or replace it. Another failure may make the data unavailable."
  - name: CopiesMissing on a replicated server
    interval: 1m
    input_series:
      - series: 'aryavarth_shard_term{job="aryavarth",instance="a"}'
        values: '1x70'
      - series: 'aryavarth_shard_term{job="aryavarth",instance="b"}'
        values: '1x70'
      - series: 'aryavarth_shard_term{job="aryavarth",instance="c"}'
        values: '1x9 stale'
      - series: 'aryavarth_shard_follower_lag{job="aryavarth",instance="a",node="2"}'
        values: '0x70'
      - series: 'aryavarth_shard_follower_lag{job="aryavarth",instance="a",node="3"}'
        values: '0x70'
    alert_rule_test:
      - {alertname: AryavarthCopiesMissing, eval_time: 9m}
      - alertname: AryavarthCopiesMissing
        eval_time: 16m
        exp_alerts:
          - exp_labels: {job: "aryavarth", severity: "warning"}
            exp_annotations:
              summary: "aryavarth lacks a running replica"
              description: "Start the missing node, or replace it. Another failure may make the data unavailable."
  - name: FollowerBehind
    interval: 1m
    input_series:
      - series: 'aryavarth_shard_follower_behind_seconds{job="aryavarth",instance="a",shard="1",node="2"}'
        values: '0x9 3+1x60'
      - series: 'aryavarth_shard_follower_behind_seconds{job="aryavarth",instance="a",shard="1",node="3"}'
        values: '0x9 90-10x9 0x50'
    alert_rule_test:
      - {alertname: AryavarthFollowerBehind, eval_time: 15m}
      - alertname: AryavarthFollowerBehind
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: "aryavarth", instance: "a", shard: "1", node: "2", severity: "warning"}
            exp_annotations:
              summary: "Node 2 does not catch up in shard 1"
              description: "Check its disk, and its network to the leader."
  - name: FrequentElections
    interval: 1m
    input_series:
      - series: 'aryavarth_shard_term{job="aryavarth",instance="a",shard="1"}'
        values: '1x19 2+1x50'
      - series: 'aryavarth_shard_term{job="aryavarth",instance="a",shard="2"}'
        values: '1x24 2x45'
    alert_rule_test:
      - {alertname: AryavarthFrequentElections, eval_time: 20m}
      - alertname: AryavarthFrequentElections
        eval_time: 30m
        exp_alerts:
          - exp_labels: {job: "aryavarth", shard: "1", severity: "warning"}
            exp_annotations:
              summary: "aryavarth often elects a new leader in shard 1"
              description: "Look for a slow disk, an overloaded machine, or lost packets."
  - name: SlowWrites
    interval: 1m
    input_series:
      - series: 'aryavarth_request_duration_seconds_bucket{job="aryavarth",instance="a",kind="write",le="0.01"}'
        values: '0+100x9 950+50x60'
      - series: 'aryavarth_request_duration_seconds_bucket{job="aryavarth",instance="a",kind="write",le="1"}'
        values: '0+100x70'
      - series: 'aryavarth_request_duration_seconds_bucket{job="aryavarth",instance="a",kind="write",le="+Inf"}'
        values: '0+100x70'
    alert_rule_test:
      - {alertname: AryavarthSlowWrites, eval_time: 9m}
      - alertname: AryavarthSlowWrites
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: "aryavarth", instance: "a", severity: "warning"}
            exp_annotations:
              summary: "The p99 of writes on a is above 100 ms"
              description: "If aryavarth_sync_duration_seconds is as high, the disk is slow. Otherwise check the other replicas."
  - name: DiskFull
    interval: 1m
    input_series:
      - series: 'aryavarth_disk_full{job="aryavarth",instance="a"}'
        values: '0x9 1x60'
      - series: 'aryavarth_disk_full{job="aryavarth",instance="b"}'
        values: '0x70'
    alert_rule_test:
      - {alertname: AryavarthDiskFull, eval_time: 9m}
      - alertname: AryavarthDiskFull
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: "aryavarth", instance: "a", severity: "critical"}
            exp_annotations:
              summary: "The disk of a is full"
              description: "Writes that add data are refused. Delete keys or enlarge the disk; writes then resume."
  - name: DiskFullInADay
    interval: 1m
    input_series:
      - series: 'aryavarth_disk_free_bytes{job="aryavarth",instance="a"}'
        values: '1000000-1000x70'
      - series: 'aryavarth_disk_free_bytes{job="aryavarth",instance="b"}'
        values: '1000000-500x70'
    alert_rule_test:
      - {alertname: AryavarthDiskFullInADay, eval_time: 20m}
      - alertname: AryavarthDiskFullInADay
        eval_time: 40m
        exp_alerts:
          - exp_labels: {job: "aryavarth", instance: "a", severity: "warning"}
            exp_annotations:
              summary: "The disk of a will be full within a day"
              description: "Enlarge the disk, delete keys, or add a node."
  - name: OverMaxmemory
    interval: 1m
    input_series:
      - series: 'aryavarth_over_maxmemory{job="aryavarth",instance="a"}'
        values: '0x9 1x60'
      - series: 'aryavarth_over_maxmemory{job="aryavarth",instance="b"}'
        values: '0x70'
    alert_rule_test:
      - {alertname: AryavarthOverMaxmemory, eval_time: 14m}
      - alertname: AryavarthOverMaxmemory
        eval_time: 16m
        exp_alerts:
          - exp_labels: {job: "aryavarth", instance: "a", severity: "warning"}
            exp_annotations:
              summary: "a refuses writes because of maxmemory"
              description: "Raise maxmemory, choose a maxmemory-policy that evicts, or delete keys."
  - name: CorruptFile
    interval: 1m
    input_series:
      - series: 'aryavarth_log_quarantined_segments{job="aryavarth",instance="a"}'
        values: '0x9 1x60'
      - series: 'aryavarth_log_quarantined_segments{job="aryavarth",instance="b"}'
        values: '0x70'
    alert_rule_test:
      - {alertname: AryavarthCorruptFile, eval_time: 9m}
      - alertname: AryavarthCorruptFile
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: "aryavarth", instance: "a", severity: "critical"}
            exp_annotations:
              summary: "a has a corrupt file"
              description: "The log of the server names it. Check the disk."
  - name: CorruptRecords
    interval: 1m
    input_series:
      - series: 'aryavarth_damaged_records_total{job="aryavarth",instance="a"}'
        values: '0x9 1x60'
      - series: 'aryavarth_damaged_records_total{job="aryavarth",instance="b"}'
        values: '0x70'
    alert_rule_test:
      - {alertname: AryavarthCorruptRecords, eval_time: 9m}
      - alertname: AryavarthCorruptRecords
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: "aryavarth", instance: "a", severity: "warning"}
            exp_annotations:
              summary: "a has found corrupt records"
              description: "The node repairs them from other replicas. Check its disk."
  - name: ReplicasDiffer
    interval: 1m
    input_series:
      - series: 'aryavarth_outvoted_replicas_total{job="aryavarth",instance="a"}'
        values: '0x9 1x60'
      - series: 'aryavarth_outvoted_replicas_total{job="aryavarth",instance="b"}'
        values: '0x70'
    alert_rule_test:
      - {alertname: AryavarthReplicasDiffer, eval_time: 9m}
      - alertname: AryavarthReplicasDiffer
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: "aryavarth", instance: "a", severity: "warning"}
            exp_annotations:
              summary: "a has found a replica that differs"
              description: "Its log names the node, which is repaired. Check the memory and the disk there."
  - name: ClockWrong
    interval: 1m
    input_series:
      - series: 'aryavarth_cluster_clock_offset_seconds{job="aryavarth",instance="a"}'
        values: '0.2x9 -3x60'
      - series: 'aryavarth_cluster_clock_offset_seconds{job="aryavarth",instance="b"}'
        values: '0.2x70'
    alert_rule_test:
      - {alertname: AryavarthClockWrong, eval_time: 14m}
      - alertname: AryavarthClockWrong
        eval_time: 16m
        exp_alerts:
          - exp_labels: {job: "aryavarth", instance: "a", severity: "warning"}
            exp_annotations:
              summary: "The clock of a is more than a second off"
              description: "Correct it, for example with chrony. No restart is needed."
  - name: CertificateExpires
    interval: 1m
    input_series:
      - series: 'aryavarth_certificate_warning_seconds{job="aryavarth",instance="a",setting="tls-cert-file"}'
        values: '600x70'
      - series: 'aryavarth_certificate_expiry_seconds{job="aryavarth",instance="a",setting="tls-cert-file"}'
        values: '1200x70'
    alert_rule_test:
      - {alertname: AryavarthCertificateExpires, eval_time: 9m}
      - alertname: AryavarthCertificateExpires
        eval_time: 11m
        exp_alerts:
          - exp_labels: {job: "aryavarth", instance: "a", setting: "tls-cert-file", severity: "warning"}
            exp_annotations:
              summary: "The certificate in tls-cert-file of a expires soon"
              description: "Renew it, and run `systemctl reload aryavarth`. If it is renewed automatically, that renewal is overdue."
      - {alertname: AryavarthCertificateExpired, eval_time: 19m}
      - {alertname: AryavarthCertificateExpires, eval_time: 21m}
      - alertname: AryavarthCertificateExpired
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: "aryavarth", instance: "a", setting: "tls-cert-file", severity: "critical"}
            exp_annotations:
              summary: "The certificate in tls-cert-file of a has expired"
              description: "Renew it, and run `systemctl reload aryavarth`. Restart no node before that."
  - name: NodeLostItsData
    interval: 1m
    input_series:
      - series: 'aryavarth_cluster_unreachable{job="aryavarth",instance="a",node="3",cause="no-cluster"}'
        values: '_x10 1x60'
      - series: 'aryavarth_cluster_unreachable{job="aryavarth",instance="a",node="2",cause="wrong-secret"}'
        values: '1x70'
    alert_rule_test:
      - {alertname: AryavarthNodeLostItsData, eval_time: 9m}
      - alertname: AryavarthNodeLostItsData
        eval_time: 16m
        exp_alerts:
          - exp_labels: {job: "aryavarth", node: "3", cause: "no-cluster", severity: "critical"}
            exp_annotations:
              summary: "Node 3 of aryavarth was started without its data (no-cluster)"
              description: "If its data is lost and the other nodes serve, run `aryavarth cluster remove 3 --lost`. `aryavarth cluster status` has the steps."
  - name: SecretsDiffer
    interval: 1m
    input_series:
      - series: 'aryavarth_cluster_unreachable{job="aryavarth",instance="a",node="3",cause="wrong-secret"}'
        values: '_x10 1x60'
      - series: 'aryavarth_cluster_unreachable{job="aryavarth",instance="a",node="2",cause="no-cluster"}'
        values: '1x70'
    alert_rule_test:
      - {alertname: AryavarthSecretsDiffer, eval_time: 9m}
      - alertname: AryavarthSecretsDiffer
        eval_time: 16m
        exp_alerts:
          - exp_labels: {job: "aryavarth", node: "3", cause: "wrong-secret", severity: "critical"}
            exp_annotations:
              summary: "Node 3 of aryavarth has another cluster secret than a node that calls it"
              description: "Copy the cluster-secret-file of the other nodes to the node that differs, and run `systemctl reload aryavarth` there."
  - name: PeerCertificateRefused
    interval: 1m
    input_series:
      - series: 'aryavarth_cluster_unreachable{job="aryavarth",instance="a",node="3",cause="certificate-expired"}'
        values: '_x10 1x60'
      - series: 'aryavarth_cluster_unreachable{job="aryavarth",instance="a",node="2",cause="wrong-secret"}'
        values: '1x70'
    alert_rule_test:
      - {alertname: AryavarthPeerCertificateRefused, eval_time: 9m}
      - alertname: AryavarthPeerCertificateRefused
        eval_time: 16m
        exp_alerts:
          - exp_labels: {job: "aryavarth", node: "3", cause: "certificate-expired", severity: "critical"}
            exp_annotations:
              summary: "TLS connections to node 3 of aryavarth fail (certificate-expired)"
              description: "`aryavarth cluster status` names the node whose peer-tls files are wrong. Correct them, and run `systemctl reload aryavarth` there."
  - name: NodeUnreachable
    interval: 1m
    input_series:
      - series: 'aryavarth_cluster_unreachable{job="aryavarth",instance="a",node="3",cause="connection-refused"}'
        values: '_x10 1x60'
      - series: 'aryavarth_cluster_unreachable{job="aryavarth",instance="a",node="2",cause="wrong-secret"}'
        values: '1x70'
    alert_rule_test:
      - {alertname: AryavarthNodeUnreachable, eval_time: 9m}
      - alertname: AryavarthNodeUnreachable
        eval_time: 16m
        exp_alerts:
          - exp_labels: {job: "aryavarth", node: "3", cause: "connection-refused", severity: "warning"}
            exp_annotations:
              summary: "Node 3 of aryavarth is unreachable for other nodes (connection-refused)"
              description: "`aryavarth cluster status` has the remedy."
  - name: BackupTooOld
    interval: 1m
    input_series:
      - series: 'aryavarth_backup_age_seconds{job="aryavarth",instance="a"}'
        values: '20x9 80+60x20'
      - series: 'aryavarth_backup_lag_seconds{job="aryavarth",instance="a"}'
        values: '60x30'
    alert_rule_test:
      - {alertname: AryavarthBackupTooOld, eval_time: 14m}
      - alertname: AryavarthBackupTooOld
        eval_time: 16m
        exp_alerts:
          - exp_labels: {job: "aryavarth", instance: "a", severity: "critical"}
            exp_annotations:
              summary: "The backup of a is older than backup-lag"
              description: "The log of the server has the cause. Check the bucket and the credentials."
  - name: SaveFailing
    interval: 1m
    input_series:
      - series: 'aryavarth_save_failed{job="aryavarth",instance="a"}'
        values: '0x9 1x20'
    alert_rule_test:
      - {alertname: AryavarthSaveFailing, eval_time: 14m}
      - alertname: AryavarthSaveFailing
        eval_time: 16m
        exp_alerts:
          - exp_labels: {job: "aryavarth", instance: "a", severity: "warning"}
            exp_annotations:
              summary: "a cannot save its RDB file or its append-only files"
              description: "The store has all data, but scripts that copy these files get no backup. The console and the log have the cause."
