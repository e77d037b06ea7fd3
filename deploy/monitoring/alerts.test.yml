# Unit tests of the alert rules: promtool test rules alerts.test.yml
#
# Each test has one sample a minute. Its input stays just short of the alert's condition for 30
# minutes, and then meets it.
rule_files: [alerts.yml]

tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="ringwood", instance="n1"}', values: 1x10 0x1 1x17 0x30}
      - {series: 'up{job="other", instance="db"}', values: 0x60}
    alert_rule_test:
      - {alertname: RingwoodNodeUnreachable, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodNodeUnreachable
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood, instance: n1}
            exp_annotations:
              summary: "Prometheus cannot scrape n1."
              runbook: docs/operations/alerts.md#ringwoodnodeunreachable

  - interval: 1m
    input_series:
      - {series: 'ringwood_build_info{job="ringwood", instance="n1"}', values: 1x30 stale}
    alert_rule_test:
      - {alertname: RingwoodMetricsAbsent, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodMetricsAbsent
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "No node reports metrics, so the other alerts cannot fire."
              runbook: docs/operations/alerts.md#ringwoodmetricsabsent

  - interval: 1m
    input_series:
      - {series: 'ringwood_cluster_nodes{job="ringwood", instance="n1", state="down"}', values: 0x30 1x30}
      - {series: 'ringwood_cluster_nodes{job="ringwood", instance="n1", state="permanently_failed"}', values: 0x30 1x30}
      - {series: 'ringwood_cluster_nodes{job="ringwood", instance="n1", state="removed"}', values: 1x60}
      - {series: 'ringwood_cluster_nodes{job="ringwood", instance="n2", state="down"}', values: 0x30 1x30}
    alert_rule_test:
      - {alertname: RingwoodNodeDown, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodNodeDown
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood}
            exp_annotations:
              summary: "Nodes that are down or permanently failed: 2."
              runbook: docs/operations/alerts.md#ringwoodnodedown

  - interval: 1m
    input_series:
      - {series: 'ringwood_cluster_partitions_under_replicated{job="ringwood", instance="n1"}', values: 0x19 256x40}
    alert_rule_test:
      - {alertname: RingwoodUnderReplicated, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodUnderReplicated
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood}
            exp_annotations:
              summary: "Partitions with too few replicas: 256."
              runbook: docs/operations/alerts.md#ringwoodunderreplicated

  # n2 is in maintenance, and n3 fails after 30 minutes.
  - interval: 1m
    input_series:
      - {series: 'up{job="ringwood", instance="n2"}', values: 0x60}
      - {series: 'up{job="ringwood", instance="n3"}', values: 1x30 0x30}
      - {series: 'ringwood_cluster_nodes{job="ringwood", instance="n1", state="down"}', values: 1x30 2x30}
      - {series: 'ringwood_cluster_partitions_under_replicated{job="ringwood", instance="n1"}', values: 8x60}
      - {series: 'ringwood_replication_lag_seconds{job="ringwood", instance="n1", peer="n2"}', values: 900x60}
      - {series: 'ringwood_strong_follower_lag_entries{job="ringwood", instance="n1", namespace="a"}', values: 5000x60}
      - {series: 'ringwood_cluster_maintenance_nodes_down{job="ringwood", instance="n1"}', values: 1x60}
      - {series: 'ringwood_cluster_maintenance_partitions{job="ringwood", instance="n1"}', values: 8x30 3x30}
      - {series: 'ringwood_cluster_maintenance_end_timestamp_seconds{job="ringwood", instance="n1", peer="n2"}', values: 7200x60}
    alert_rule_test:
      - {alertname: RingwoodNodeUnreachable, eval_time: 30m, exp_alerts: []}
      - {alertname: RingwoodNodeDown, eval_time: 30m, exp_alerts: []}
      - {alertname: RingwoodUnderReplicated, eval_time: 30m, exp_alerts: []}
      - {alertname: RingwoodReplicationLag, eval_time: 30m, exp_alerts: []}
      - {alertname: RingwoodFollowerLag, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodNodeDown
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood}
            exp_annotations:
              summary: "Nodes that are down or permanently failed: 2."
              runbook: docs/operations/alerts.md#ringwoodnodedown
      - alertname: RingwoodUnderReplicated
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood}
            exp_annotations:
              summary: "Partitions with too few replicas: 8."
              runbook: docs/operations/alerts.md#ringwoodunderreplicated

  - interval: 1m
    input_series:
      - {series: 'ringwood_cluster_partitions_stuck{job="ringwood", instance="n1"}', values: 0x30 12x30}
    alert_rule_test:
      - {alertname: RingwoodPartitionsStuck, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodPartitionsStuck
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood}
            exp_annotations:
              summary: "Partitions that have lost most of their replicas: 12."
              runbook: docs/operations/alerts.md#ringwoodpartitionsstuck

  - interval: 1m
    input_series:
      - {series: 'ringwood_cluster_doubtful_ranges{job="ringwood", instance="n1"}', values: 0x30 2x30}
    alert_rule_test:
      - {alertname: RingwoodDoubtfulKeys, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodDoubtfulKeys
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood}
            exp_annotations:
              summary: "Key ranges that may have lost writes: 2."
              runbook: docs/operations/alerts.md#ringwooddoubtfulkeys

  - interval: 1m
    input_series:
      - {series: 'ringwood_cluster_has_leader{job="ringwood", instance="n1"}', values: 1x29 0 1 0x28}
    alert_rule_test:
      - {alertname: RingwoodNoLeader, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodNoLeader
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood, instance: n1}
            exp_annotations:
              summary: "n1 knows no metadata leader."
              runbook: docs/operations/alerts.md#ringwoodnoleader

  - interval: 1m
    input_series:
      - {series: 'ringwood_strong_shards_leaderless{job="ringwood", instance="n1", namespace="app"}', values: 0x29 3 0 3x28}
    alert_rule_test:
      - {alertname: RingwoodShardsLeaderless, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodShardsLeaderless
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood, namespace: app}
            exp_annotations:
              summary: "Shards without a leader in the namespace app: 3."
              runbook: docs/operations/alerts.md#ringwoodshardsleaderless

  - interval: 1m
    input_series:
      - {series: 'ringwood_cluster_shards_stuck{job="ringwood", instance="n1"}', values: 0x30 2x30}
    alert_rule_test:
      - {alertname: RingwoodShardsStuck, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodShardsStuck
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood}
            exp_annotations:
              summary: "Shards that have lost their majority: 2."
              runbook: docs/operations/alerts.md#ringwoodshardsstuck

  - interval: 1m
    input_series:
      - {series: 'ringwood_http_requests_total{job="ringwood", instance="n1", operation="raw_put", status="2xx"}', values: 0+900x60}
      - {series: 'ringwood_http_requests_total{job="ringwood", instance="n1", operation="raw_put", status="5xx"}', values: 0+5x30 250+100x29}
      - {series: 'ringwood_http_requests_total{job="ringwood", instance="n1", operation="readyz", status="5xx"}', values: 0+500x60}
    alert_rule_test:
      - {alertname: RingwoodRequestsFailing, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodRequestsFailing
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood}
            exp_annotations:
              summary: "10% of HTTP and gRPC requests fail with a server error."
              runbook: docs/operations/alerts.md#ringwoodrequestsfailing

  - interval: 1m
    input_series:
      - {series: 'ringwood_resp_batch_duration_seconds_count{job="ringwood", instance="n1", kind="data"}', values: 0+1000x60}
      - {series: 'ringwood_resp_errors_total{job="ringwood", instance="n1", code="NO_LEADER"}', values: 0+5x30 250+100x29}
      - {series: 'ringwood_resp_errors_total{job="ringwood", instance="n1", code="RATE_LIMITED"}', values: 0+500x60}
    alert_rule_test:
      - {alertname: RingwoodRedisCommandsFailing, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodRedisCommandsFailing
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood}
            exp_annotations:
              summary: "10% of Redis commands and pipelines fail with a server error."
              runbook: docs/operations/alerts.md#ringwoodrediscommandsfailing

  - interval: 1m
    input_series:
      - {series: 'ringwood_capacity_used_ratio{job="ringwood", instance="n1"}', values: 0.69x30 0.75x30}
    alert_rule_test:
      - {alertname: RingwoodCapacityHigh, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodCapacityHigh
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood, instance: n1}
            exp_annotations:
              summary: "n1 has used 75% of its capacity."
              runbook: docs/operations/alerts.md#ringwoodcapacityhigh

  - interval: 1m
    input_series:
      - {series: 'ringwood_disk_writable_bytes{job="ringwood", instance="n1"}', values: 9000-130x60}
      - {series: 'ringwood_disk_full{job="ringwood", instance="n1"}', values: 0x60}
      - {series: 'ringwood_disk_writable_bytes{job="ringwood", instance="n2"}', values: 1000x60}
      - {series: 'ringwood_disk_full{job="ringwood", instance="n2"}', values: 0x60}
    alert_rule_test:
      - {alertname: RingwoodDiskFilling, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodDiskFilling
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood, instance: n1}
            exp_annotations:
              summary: "At its current rate, n1 runs out of disk space within 12 hours."
              runbook: docs/operations/alerts.md#ringwooddiskfilling

  - interval: 1m
    input_series:
      - {series: 'ringwood_disk_full{job="ringwood", instance="n1"}', values: 0x56 1 0 1 0}
    alert_rule_test:
      - {alertname: RingwoodDiskFull, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodDiskFull
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood, instance: n1}
            exp_annotations:
              summary: "n1 rejects puts because its disk is full."
              runbook: docs/operations/alerts.md#ringwooddiskfull

  - interval: 1m
    input_series:
      - {series: 'ringwood_store_failed{job="ringwood", instance="n1"}', values: 0x30 1x30}
    alert_rule_test:
      - {alertname: RingwoodStoreFailed, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodStoreFailed
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood, instance: n1}
            exp_annotations:
              summary: "n1 rejects all writes after a disk error."
              runbook: docs/operations/alerts.md#ringwoodstorefailed

  - interval: 1m
    input_series:
      - {series: 'ringwood_damaged_tables{job="ringwood", instance="n1"}', values: 0x30 1x30}
    alert_rule_test:
      - {alertname: RingwoodCorruption, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodCorruption
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood, instance: n1}
            exp_annotations:
              summary: "Corrupt files on n1: 1."
              runbook: docs/operations/alerts.md#ringwoodcorruption

  - interval: 1m
    input_series:
      - {series: 'ringwood_healing_file{job="ringwood", instance="n1", file="7.sst", stage="copying"}', values: _x31 1x30}
    alert_rule_test:
      - {alertname: RingwoodHealing, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodHealing
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood, instance: n1, file: 7.sst, stage: copying}
            exp_annotations:
              summary: "7.sst on n1 is damaged. Stage: copying."
              runbook: docs/operations/alerts.md#ringwoodhealing

  - interval: 1m
    input_series:
      - {series: 'ringwood_damage_found_total{job="ringwood", instance="n1"}', values: 0x30 1x30}
    alert_rule_test:
      - {alertname: RingwoodDamageFound, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodDamageFound
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood, instance: n1}
            exp_annotations:
              summary: "n1 has found damaged data."
              runbook: docs/operations/alerts.md#ringwooddamagefound

  - interval: 1m
    input_series:
      - {series: 'ringwood_damage_recent{job="ringwood", instance="n1"}', values: 2x30 3x30}
    alert_rule_test:
      - {alertname: RingwoodRepeatedDamage, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodRepeatedDamage
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood, instance: n1}
            exp_annotations:
              summary: "n1 has found damage 3 times in 30 days. Replace its disk."
              runbook: docs/operations/alerts.md#ringwoodrepeateddamage

  - interval: 1m
    input_series:
      - {series: 'ringwood_write_stalls_total{job="ringwood", instance="n1"}', values: 0x27 50x2 60+10x29}
    alert_rule_test:
      - {alertname: RingwoodWriteStalls, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodWriteStalls
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood, instance: n1}
            exp_annotations:
              summary: "n1 delays or rejects writes because compactions are behind."
              runbook: docs/operations/alerts.md#ringwoodwritestalls

  - interval: 1m
    input_series:
      - {series: 'ringwood_replication_lag_seconds{job="ringwood", instance="n1", peer="n3"}', values: 290x30 600x30}
      - {series: 'ringwood_replication_lag_seconds{job="ringwood", instance="n2", peer="n3"}', values: 0x60}
    alert_rule_test:
      - {alertname: RingwoodReplicationLag, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodReplicationLag
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood, peer: n3}
            exp_annotations:
              summary: "n3 lacks writes that are up to 10m 0s old."
              runbook: docs/operations/alerts.md#ringwoodreplicationlag

  - interval: 1m
    input_series:
      - {series: 'ringwood_strong_follower_lag_entries{job="ringwood", instance="n1", namespace="app"}', values: 900x30 5000x30}
    alert_rule_test:
      - {alertname: RingwoodFollowerLag, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodFollowerLag
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood, namespace: app}
            exp_annotations:
              summary: "A follower in the namespace app lacks 5000 log entries."
              runbook: docs/operations/alerts.md#ringwoodfollowerlag

  - interval: 1m
    input_series:
      - {series: 'ringwood_cluster_keys_disputed{job="ringwood", instance="n1"}', values: 0x60}
      - {series: 'ringwood_cluster_keys_restored_total{job="ringwood", instance="n1"}', values: 4x30 5x30}
      - {series: 'ringwood_cluster_keys_disputed{job="ringwood", instance="n2"}', values: 0x30 1x30}
    alert_rule_test:
      - {alertname: RingwoodReplicasDiffered, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodReplicasDiffered
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood, instance: n1}
            exp_annotations:
              summary: "A scrub on n1 found keys that were silently lost or changed."
              runbook: docs/operations/alerts.md#ringwoodreplicasdiffered
          - exp_labels: {severity: warning, job: ringwood, instance: n2}
            exp_annotations:
              summary: "A scrub on n2 found keys that were silently lost or changed."
              runbook: docs/operations/alerts.md#ringwoodreplicasdiffered

  - interval: 1m
    input_series:
      - {series: 'ringwood_cluster_clock_ahead_seconds{job="ringwood", instance="n1"}', values: 0.4x30 90x30}
      - {series: 'ringwood_cluster_clock_behind_seconds{job="ringwood", instance="n2"}', values: 50x30 90x30}
    alert_rule_test:
      - {alertname: RingwoodClockSkew, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodClockSkew
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood, instance: n1}
            exp_annotations:
              summary: "The clock of n1 differs from the other nodes by 1m 30s."
              runbook: docs/operations/alerts.md#ringwoodclockskew
          - exp_labels: {severity: warning, job: ringwood, instance: n2}
            exp_annotations:
              summary: "The clock of n2 differs from the other nodes by 1m 30s."
              runbook: docs/operations/alerts.md#ringwoodclockskew

  - interval: 1m
    input_series:
      - {series: 'ringwood_backup_overdue{job="ringwood", instance="n1"}', values: 0x30 1x30}
      - {series: 'ringwood_backup_overdue{job="ringwood", instance="n2"}', values: 0x30 1x30}
    alert_rule_test:
      - {alertname: RingwoodBackupOverdue, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodBackupOverdue
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood}
            exp_annotations:
              summary: "The backup schedule has completed no backup for two periods."
              runbook: docs/operations/alerts.md#ringwoodbackupoverdue
      - {alertname: RingwoodRecoveryPointOverdue, eval_time: 60m, exp_alerts: []}

  # n2 is cut off from the start, so it does not learn of the new points.
  - interval: 1m
    input_series:
      - {series: 'ringwood_backup_overdue{job="ringwood", instance="n1"}', values: 0x30 1x30}
      - {series: 'ringwood_backup_point_age_seconds{job="ringwood", instance="n1"}', values: 5x30 60+60x30}
      - {series: 'ringwood_backup_overdue{job="ringwood", instance="n2"}', values: 1x61}
      - {series: 'ringwood_backup_point_age_seconds{job="ringwood", instance="n2"}', values: 60+60x61}
    alert_rule_test:
      - {alertname: RingwoodRecoveryPointOverdue, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodRecoveryPointOverdue
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood}
            exp_annotations:
              summary: "The newest recovery point is 30m 0s old."
              runbook: docs/operations/alerts.md#ringwoodrecoverypointoverdue
      - {alertname: RingwoodBackupOverdue, eval_time: 60m, exp_alerts: []}

  - interval: 1m
    input_series:
      - {series: 'ringwood_backup_history_lost{job="ringwood", instance="n1"}', values: 0x30 1x30}
    alert_rule_test:
      - {alertname: RingwoodBackupHistoryLost, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodBackupHistoryLost
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood}
            exp_annotations:
              summary: "The target of the backup schedule has lost its backups."
              runbook: docs/operations/alerts.md#ringwoodbackuphistorylost

  - interval: 1m
    input_series:
      - {series: 'ringwood_backup_job_failed{job="ringwood", instance="n1"}', values: 0x14 1x45}
    alert_rule_test:
      - {alertname: RingwoodBackupFailed, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodBackupFailed
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood}
            exp_annotations:
              summary: "The latest backup, verification, prune or restore has failed."
              runbook: docs/operations/alerts.md#ringwoodbackupfailed

  - interval: 1m
    input_series:
      - {series: 'ringwood_tls_certificate_expiry_timestamp_seconds{job="ringwood", instance="n1", certificate="peer"}', values: 1211700x60}
    alert_rule_test:
      - {alertname: RingwoodCertificateExpiring, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodCertificateExpiring
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood, instance: n1, certificate: peer}
            exp_annotations:
              summary: "The peer certificate of n1 expires in less than 14 days."
              runbook: docs/operations/alerts.md#ringwoodcertificateexpiring

  - interval: 1m
    input_series:
      - {series: 'ringwood_tls_certificate_expiry_timestamp_seconds{job="ringwood", instance="n1", certificate="client"}', values: 174900x60}
    alert_rule_test:
      - {alertname: RingwoodCertificateExpiryImminent, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodCertificateExpiryImminent
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood, instance: n1, certificate: client}
            exp_annotations:
              summary: "The client certificate of n1 expires in less than two days, or has expired."
              runbook: docs/operations/alerts.md#ringwoodcertificateexpiryimminent

  - interval: 1m
    input_series:
      - {series: 'ringwood_tls_reload_failing{job="ringwood", instance="n1", port="peer"}', values: 0x30 1x30}
    alert_rule_test:
      - {alertname: RingwoodCertificateReloadFailing, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodCertificateReloadFailing
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood, instance: n1, port: peer}
            exp_annotations:
              summary: "n1 cannot load the new certificate of its peer port."
              runbook: docs/operations/alerts.md#ringwoodcertificatereloadfailing

  - interval: 1m
    input_series:
      - {series: 'ringwood_encryption_key_file_usable{job="ringwood", instance="n1"}', values: 1x30 0x30}
    alert_rule_test:
      - {alertname: RingwoodEncryptionKeyUnusable, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodEncryptionKeyUnusable
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood, instance: n1}
            exp_annotations:
              summary: "n1 could not restart with its current key file."
              runbook: docs/operations/alerts.md#ringwoodencryptionkeyunusable

  - interval: 1m
    input_series:
      - {series: 'ringwood_audit_log_failing{job="ringwood", instance="n1"}', values: 0x30 1x30}
      - {series: 'ringwood_audit_log_dropped_total{job="ringwood", instance="n2"}', values: 7x55 9x4}
      - {series: 'ringwood_audit_log_refused_total{job="ringwood", instance="n3"}', values: 7x55 9x4}
    alert_rule_test:
      - {alertname: RingwoodAuditLogFailing, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodAuditLogFailing
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood, instance: n1}
            exp_annotations:
              summary: "The audit log of n1 is unwritable or too slow."
              runbook: docs/operations/alerts.md#ringwoodauditlogfailing
          - exp_labels: {severity: critical, job: ringwood, instance: n2}
            exp_annotations:
              summary: "The audit log of n2 is unwritable or too slow."
              runbook: docs/operations/alerts.md#ringwoodauditlogfailing
          - exp_labels: {severity: critical, job: ringwood, instance: n3}
            exp_annotations:
              summary: "The audit log of n3 is unwritable or too slow."
              runbook: docs/operations/alerts.md#ringwoodauditlogfailing

  - interval: 1m
    input_series:
      - {series: 'process_open_fds{job="ringwood", instance="n1"}', values: 89x30 95x30}
      - {series: 'process_max_fds{job="ringwood", instance="n1"}', values: 100x60}
      - {series: 'ringwood_build_info{job="ringwood", instance="n1"}', values: 1x60}
      - {series: 'process_open_fds{job="other", instance="db"}', values: 99x60}
      - {series: 'process_max_fds{job="other", instance="db"}', values: 100x60}
    alert_rule_test:
      - {alertname: RingwoodFileDescriptorsLow, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodFileDescriptorsLow
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood, instance: n1}
            exp_annotations:
              summary: "n1 uses 95% of its file descriptors."
              runbook: docs/operations/alerts.md#ringwoodfiledescriptorslow

  - interval: 1m
    input_series:
      - {series: 'ringwood_region_nodes_reachable{job="ringwood", instance="n1", region="eu"}', values: 3x60}
      - {series: 'ringwood_region_nodes_reachable{job="ringwood", instance="n1", region="us"}', values: 1x30 0x30}
      - {series: 'ringwood_region_nodes_reachable{job="ringwood", instance="n4", region="us"}', values: 3x60}
    alert_rule_test:
      - {alertname: RingwoodRegionUnreachable, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodRegionUnreachable
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood, region: us}
            exp_annotations:
              summary: "Some nodes reach no node of the region us."
              runbook: docs/operations/alerts.md#ringwoodregionunreachable

  - interval: 1m
    input_series:
      - {series: 'ringwood_region_lag_seconds{job="ringwood", instance="n1", region="us"}', values: 30x30 31x30}
      - {series: 'ringwood_region_lag_seconds{job="ringwood", instance="n2", region="us"}', values: 0x60}
      - {series: 'ringwood_region_lag_seconds{job="ringwood", instance="n4", region="eu"}', values: 0x60}
    alert_rule_test:
      - {alertname: RingwoodRegionLag, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodRegionLag
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood, region: us}
            exp_annotations:
              summary: "The region us lacks writes that are more than 30 seconds old."
              runbook: docs/operations/alerts.md#ringwoodregionlag

  - interval: 1m
    input_series:
      - {series: 'ringwood_standby_lag_seconds{job="ringwood", instance="n1", namespace="a"}', values: 60x30 61+60x30}
      - {series: 'ringwood_standby_lag_seconds{job="ringwood", instance="n2", namespace="a"}', values: 9999x60}
      - {series: 'ringwood_standby_lag_seconds{job="ringwood", instance="n1", namespace="b"}', values: _x27 9999x29 Inf Inf Inf Inf}
    alert_rule_test:
      - {alertname: RingwoodStandbyLag, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodStandbyLag
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood, namespace: a}
            exp_annotations:
              summary: "The standby a is more than a minute behind its source, or its feeder has stopped."
              runbook: docs/operations/alerts.md#ringwoodstandbylag
          - exp_labels: {severity: warning, job: ringwood, namespace: b}
            exp_annotations:
              summary: "The standby b is more than a minute behind its source, or its feeder has stopped."
              runbook: docs/operations/alerts.md#ringwoodstandbylag

  - interval: 1m
    input_series:
      - {series: 'ringwood_namespace_quota_bytes{job="ringwood", instance="n1", namespace="a"}', values: 100x60}
      - {series: 'ringwood_namespace_quota_used_bytes{job="ringwood", instance="n1", namespace="a"}', values: 89x30 100x30}
      - {series: 'ringwood_token_expiry_timestamp_seconds{job="ringwood", instance="n1", stage="valid", token="app"}', values: 7200x30 stale}
      - {series: 'ringwood_token_expiry_timestamp_seconds{job="ringwood", instance="n1", stage="expiring", token="app"}', values: _x31 7200x30}
      - {series: 'ringwood_token_expiry_timestamp_seconds{job="ringwood", instance="n1", stage="expired", token="old"}', values: _x31 60x30}
      - {series: 'ringwood_strong_shards_damaged{job="ringwood", instance="n1", namespace="a"}', values: 0x30 1x30}
      - {series: 'ringwood_strong_shards_damaged{job="ringwood", instance="n1", namespace="b~trash.7"}', values: 1x60}
      - {series: 'ringwood_process_pauses_total{job="ringwood", instance="n1"}', values: 0x30 1x30}
    alert_rule_test:
      - {alertname: RingwoodQuotaLow, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodQuotaLow
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood, namespace: a}
            exp_annotations:
              summary: "The namespace a uses 100% of its quota."
              runbook: docs/operations/alerts.md#ringwoodquotalow
      - {alertname: RingwoodQuotaFull, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodQuotaFull
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood, namespace: a}
            exp_annotations:
              summary: "The namespace a rejects puts because its quota is full."
              runbook: docs/operations/alerts.md#ringwoodquotafull
      - {alertname: RingwoodTokenExpiring, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodTokenExpiring
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood, token: app}
            exp_annotations:
              summary: "The token app is in use, and expires in 1h 0m 0s."
              runbook: docs/operations/alerts.md#ringwoodtokenexpiring
      - {alertname: RingwoodTokenExpired, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodTokenExpired
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood, token: old}
            exp_annotations:
              summary: "Clients still send the expired token old."
              runbook: docs/operations/alerts.md#ringwoodtokenexpired
      - {alertname: RingwoodShardsDamaged, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodShardsDamaged
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, job: ringwood, instance: n1, namespace: a}
            exp_annotations:
              summary: "n1 cannot read its copy of shards of the namespace a."
              runbook: docs/operations/alerts.md#ringwoodshardsdamaged
      - {alertname: RingwoodProcessPaused, eval_time: 30m, exp_alerts: []}
      - alertname: RingwoodProcessPaused
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: ringwood, instance: n1}
            exp_annotations:
              summary: "n1 was frozen for more than a second."
              runbook: docs/operations/alerts.md#ringwoodprocesspaused
