# Prometheus alert rules for Ringwood. docs/operations/alerts.md has a runbook for each alert.
#
# Give each cluster its own scrape job, with "ringwood" in the job's name. Alerts about a whole
# cluster are grouped by `job`, so they fire once and not once for each node.
# An `unless` with a maintenance metric postpones the alerts about a node in maintenance.
groups:
  - name: ringwood-availability
    rules:
      - alert: RingwoodNodeUnreachable
        expr: |
          up{job=~".*ringwood.*"} == 0
            unless on (job) count by (job) (up == 0) <= max by (job) (ringwood_cluster_maintenance_nodes_down)
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          runbook: docs/operations/alerts.md#ringwoodnodeunreachable

      - alert: RingwoodMetricsAbsent
        expr: absent(ringwood_build_info)
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "No node reports metrics, so the other alerts cannot fire."
          runbook: docs/operations/alerts.md#ringwoodmetricsabsent

      - alert: RingwoodNodeDown
        expr: |
          max by (job) (
            sum by (job, instance) (ringwood_cluster_nodes{state=~"down|permanently_failed"}) > 0
              unless sum by (job, instance) (ringwood_cluster_nodes{state=~"down|permanently_failed"})
                <= on (job, instance) ringwood_cluster_maintenance_nodes_down
          )
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "Nodes that are down or permanently failed: {{ $value }}."
          runbook: docs/operations/alerts.md#ringwoodnodedown

      - alert: RingwoodRegionUnreachable
        expr: min by (job, region) (ringwood_region_nodes_reachable) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Some nodes reach no node of the region {{ $labels.region }}."
          runbook: docs/operations/alerts.md#ringwoodregionunreachable

      - alert: RingwoodUnderReplicated
        expr: |
          max by (job) (
            ringwood_cluster_partitions_under_replicated > 0
              unless ringwood_cluster_partitions_under_replicated <= ringwood_cluster_maintenance_partitions
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Partitions with too few replicas: {{ $value }}."
          runbook: docs/operations/alerts.md#ringwoodunderreplicated

      - alert: RingwoodPartitionsStuck
        expr: max by (job) (ringwood_cluster_partitions_stuck) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Partitions that have lost most of their replicas: {{ $value }}."
          runbook: docs/operations/alerts.md#ringwoodpartitionsstuck

      - alert: RingwoodDoubtfulKeys
        expr: max by (job) (ringwood_cluster_doubtful_ranges) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Key ranges that may have lost writes: {{ $value }}."
          runbook: docs/operations/alerts.md#ringwooddoubtfulkeys

      - alert: RingwoodNoLeader
        expr: ringwood_cluster_has_leader == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no metadata leader."
          runbook: docs/operations/alerts.md#ringwoodnoleader

      - alert: RingwoodShardsLeaderless
        expr: max by (job, namespace) (ringwood_strong_shards_leaderless) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Shards without a leader in the namespace {{ $labels.namespace }}: {{ $value }}."
          runbook: docs/operations/alerts.md#ringwoodshardsleaderless

      - alert: RingwoodShardsStuck
        expr: max by (job) (ringwood_cluster_shards_stuck) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Shards that have lost their majority: {{ $value }}."
          runbook: docs/operations/alerts.md#ringwoodshardsstuck

      - alert: RingwoodRequestsFailing
        expr: |
          sum by (job) (rate(ringwood_http_requests_total{operation!~"livez|readyz|syncz|metrics", status="5xx"}[5m]))
            / sum by (job) (rate(ringwood_http_requests_total{operation!~"livez|readyz|syncz|metrics"}[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of HTTP and gRPC requests fail with a server error."
          runbook: docs/operations/alerts.md#ringwoodrequestsfailing

      # The codes are those of server errors. A failed pipeline counts once, so the divisor counts batches.
      - alert: RingwoodRedisCommandsFailing
        expr: |
          sum by (job) (rate(ringwood_resp_errors_total{code=~"AUDIT_LOG_UNAVAILABLE|BACKUP_TARGET_UNAVAILABLE|CLUSTER_UNDECIDED|CONTENDED|CORRUPT_DATA|DEADLINE_EXCEEDED|DISK_FULL|INSUFFICIENT_REPLICAS|INTERNAL|IO_ERROR|NAMESPACE_LOADING|NO_LEADER|OUTCOME_UNKNOWN|OVERLOADED|QUOTA_EXCEEDED|REGION_LAGGING|REVOCATION_UNCONFIRMED|STORE_FAILED|TRANSFER_ENCODING_UNSUPPORTED|UNAVAILABLE|UNPROCESSED|WRITES_STALLED|WRITES_STOPPED|WRITE_UNCONFIRMED"}[5m]))
            / sum by (job) (rate(ringwood_resp_batch_duration_seconds_count[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of Redis commands and pipelines fail with a server error."
          runbook: docs/operations/alerts.md#ringwoodrediscommandsfailing

  - name: ringwood-storage
    rules:
      - alert: RingwoodCapacityHigh
        expr: ringwood_capacity_used_ratio > 0.7
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of its capacity."
          runbook: docs/operations/alerts.md#ringwoodcapacityhigh

      # The second condition ignores a burst of writes while most of the space is still free.
      - alert: RingwoodDiskFilling
        expr: |
          predict_linear(ringwood_disk_writable_bytes[3h], 12 * 3600) < 0
            and ringwood_disk_writable_bytes < 0.5 * max_over_time(ringwood_disk_writable_bytes[7d])
            and ringwood_disk_full == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "At its current rate, {{ $labels.instance }} runs out of disk space within 12 hours."
          runbook: docs/operations/alerts.md#ringwooddiskfilling

      # Compactions free a little space at a time, so the gauge of a full disk can alternate.
      - alert: RingwoodDiskFull
        expr: max_over_time(ringwood_disk_full[5m]) == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects puts because its disk is full."
          runbook: docs/operations/alerts.md#ringwooddiskfull

      - alert: RingwoodQuotaLow
        expr: max by (job, namespace) (ringwood_namespace_quota_used_bytes / ringwood_namespace_quota_bytes) >= 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The namespace {{ $labels.namespace }} uses {{ $value | humanizePercentage }} of its quota."
          runbook: docs/operations/alerts.md#ringwoodquotalow

      - alert: RingwoodQuotaFull
        expr: max by (job, namespace) (ringwood_namespace_quota_used_bytes / ringwood_namespace_quota_bytes) >= 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The namespace {{ $labels.namespace }} rejects puts because its quota is full."
          runbook: docs/operations/alerts.md#ringwoodquotafull

      - alert: RingwoodStoreFailed
        expr: ringwood_store_failed == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects all writes after a disk error."
          runbook: docs/operations/alerts.md#ringwoodstorefailed

      - alert: RingwoodCorruption
        expr: ringwood_damaged_tables > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "Corrupt files on {{ $labels.instance }}: {{ $value }}."
          runbook: docs/operations/alerts.md#ringwoodcorruption

      # The names of the namespaces in the trash contain a tilde.
      - alert: RingwoodShardsDamaged
        expr: ringwood_strong_shards_damaged{namespace!~".*~.*"} > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot read its copy of shards of the namespace {{ $labels.namespace }}."
          runbook: docs/operations/alerts.md#ringwoodshardsdamaged

      - alert: RingwoodHealing
        expr: ringwood_healing_file > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} is damaged. Stage: {{ $labels.stage }}."
          runbook: docs/operations/alerts.md#ringwoodhealing

      - alert: RingwoodDamageFound
        expr: increase(ringwood_damage_found_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found damaged data."
          runbook: docs/operations/alerts.md#ringwooddamagefound

      - alert: RingwoodRepeatedDamage
        expr: ringwood_damage_recent >= 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found damage {{ $value }} times in 30 days. Replace its disk."
          runbook: docs/operations/alerts.md#ringwoodrepeateddamage

      - alert: RingwoodWriteStalls
        expr: rate(ringwood_write_stalls_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} delays or rejects writes because compactions are behind."
          runbook: docs/operations/alerts.md#ringwoodwritestalls

  - name: ringwood-replication
    rules:
      - alert: RingwoodReplicationLag
        expr: |
          max by (job, peer) (ringwood_replication_lag_seconds) > 300
            unless on (job, peer) ringwood_cluster_maintenance_end_timestamp_seconds
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} lacks writes that are up to {{ $value | humanizeDuration }} old."
          runbook: docs/operations/alerts.md#ringwoodreplicationlag

      - alert: RingwoodRegionLag
        expr: max by (job, region) (ringwood_region_lag_seconds) > 30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The region {{ $labels.region }} lacks writes that are more than 30 seconds old."
          runbook: docs/operations/alerts.md#ringwoodregionlag

      # A node that cannot read the position reports +Inf, so the lowest value counts.
      - alert: RingwoodStandbyLag
        expr: min by (job, namespace) (ringwood_standby_lag_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The standby {{ $labels.namespace }} is more than a minute behind its source, or its feeder has stopped."
          runbook: docs/operations/alerts.md#ringwoodstandbylag

      - alert: RingwoodFollowerLag
        expr: |
          max by (job, namespace) (ringwood_strong_follower_lag_entries) > 1000
            unless on (job) ringwood_cluster_maintenance_nodes_down > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A follower in the namespace {{ $labels.namespace }} lacks {{ $value }} log entries."
          runbook: docs/operations/alerts.md#ringwoodfollowerlag

      - alert: RingwoodReplicasDiffered
        expr: ringwood_cluster_keys_disputed > 0 or increase(ringwood_cluster_keys_restored_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A scrub on {{ $labels.instance }} found keys that were silently lost or changed."
          runbook: docs/operations/alerts.md#ringwoodreplicasdiffered

      - alert: RingwoodClockSkew
        expr: ringwood_cluster_clock_ahead_seconds > 0.5 or ringwood_cluster_clock_behind_seconds > 60
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the other nodes by {{ $value | humanizeDuration }}."
          runbook: docs/operations/alerts.md#ringwoodclockskew

  - name: ringwood-operations
    rules:
      - alert: RingwoodBackupOverdue
        expr: max by (job) (ringwood_backup_overdue) == 1 unless on (job) ringwood_backup_point_age_seconds
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The backup schedule has completed no backup for two periods."
          runbook: docs/operations/alerts.md#ringwoodbackupoverdue

      - alert: RingwoodRecoveryPointOverdue
        expr: |
          min by (job) (ringwood_backup_point_age_seconds)
            and on (job) min by (job) (ringwood_backup_overdue) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The newest recovery point is {{ $value | humanizeDuration }} old."
          runbook: docs/operations/alerts.md#ringwoodrecoverypointoverdue

      # Backups to a bucket continue after the loss, so no other alert fires.
      - alert: RingwoodBackupHistoryLost
        expr: max by (job) (ringwood_backup_history_lost) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The target of the backup schedule has lost its backups."
          runbook: docs/operations/alerts.md#ringwoodbackuphistorylost

      # A failed scheduled backup is tried again after 15 minutes.
      - alert: RingwoodBackupFailed
        expr: max by (job) (ringwood_backup_job_failed) == 1
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "The latest backup, verification, prune or restore has failed."
          runbook: docs/operations/alerts.md#ringwoodbackupfailed

      - alert: RingwoodCertificateExpiring
        expr: ringwood_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires in less than 14 days."
          runbook: docs/operations/alerts.md#ringwoodcertificateexpiring

      - alert: RingwoodCertificateExpiryImminent
        expr: ringwood_tls_certificate_expiry_timestamp_seconds - time() < 2 * 86400
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires in less than two days, or has expired."
          runbook: docs/operations/alerts.md#ringwoodcertificateexpiryimminent

      - alert: RingwoodCertificateReloadFailing
        expr: ringwood_tls_reload_failing == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot load the new certificate of its {{ $labels.port }} port."
          runbook: docs/operations/alerts.md#ringwoodcertificatereloadfailing

      - alert: RingwoodTokenExpiring
        expr: min by (job, token) (ringwood_token_expiry_timestamp_seconds{stage="expiring"}) - time()
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The token {{ $labels.token }} is in use, and expires in {{ $value | humanizeDuration }}."
          runbook: docs/operations/alerts.md#ringwoodtokenexpiring

      - alert: RingwoodTokenExpired
        expr: min by (job, token) (ringwood_token_expiry_timestamp_seconds{stage="expired"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Clients still send the expired token {{ $labels.token }}."
          runbook: docs/operations/alerts.md#ringwoodtokenexpired

      - alert: RingwoodEncryptionKeyUnusable
        expr: ringwood_encryption_key_file_usable == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} could not restart with its current key file."
          runbook: docs/operations/alerts.md#ringwoodencryptionkeyunusable

      - alert: RingwoodAuditLogFailing
        expr: |
          ringwood_audit_log_failing == 1
            or increase(ringwood_audit_log_dropped_total[10m]) > 0
            or increase(ringwood_audit_log_refused_total[10m]) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The audit log of {{ $labels.instance }} is unwritable or too slow."
          runbook: docs/operations/alerts.md#ringwoodauditlogfailing

      # The range bridges a restart, which would otherwise begin the three days again.
      - alert: RingwoodUpgradeHeld
        expr: max by (job) (last_over_time(ringwood_cluster_upgrade_held[1h])) == 1
        for: 3d
        labels: {severity: warning}
        annotations:
          summary: "An upgrade has been held for three days, so new features stay off."
          runbook: docs/operations/alerts.md#ringwoodupgradeheld

      - alert: RingwoodProcessPaused
        expr: increase(ringwood_process_pauses_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} was frozen for more than a second."
          runbook: docs/operations/alerts.md#ringwoodprocesspaused

      - alert: RingwoodFileDescriptorsLow
        expr: process_open_fds / process_max_fds > 0.9 and on (job, instance) ringwood_build_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors."
          runbook: docs/operations/alerts.md#ringwoodfiledescriptorslow
