# Alerts for Flotilla. docs/monitoring.md says how to use this file, and what to do at each alert.
# Each alert has the name of a kind of concern of "flotilla status --check". Some read the measurements behind their
# concern, so that they also work without a leader of the config group.
groups:
  - name: flotilla
    rules:
      - alert: FlotillaNodeDown
        expr: max by (job) (flotilla_nodes_down) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} node(s) of {{ $labels.job }} are down.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-node-is-down
      - alert: FlotillaNoQuorum
        expr: max by (job) (flotilla_groups_without_quorum) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} group(s) of {{ $labels.job }} have lost their majority, or a node is cut off from the others.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-group-has-no-majority
      - alert: FlotillaNoLeader
        expr: max by (job) (flotilla_groups_without_leader - flotilla_groups_without_quorum) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} group(s) of {{ $labels.job }} have a majority but no leader. Requests for their shards fail.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-group-has-no-leader
      - alert: FlotillaFewCopies
        expr: max by (job) (flotilla_groups_short_of_copies > 0 or flotilla_concerns{kind="FewCopies"} > 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} group(s) of {{ $labels.job }} have too few copies. They survive fewer node failures than planned.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-group-has-too-few-copies
      - alert: FlotillaLastCopy
        expr: max by (job) (flotilla_groups_with_last_copy) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} group(s) of {{ $labels.job }} have only one copy left. If its node fails, data is lost.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-group-has-too-few-copies
      - alert: FlotillaSilent
        expr: |-
          (count by (job) (last_over_time(flotilla_groups[1d])) unless count by (job) (flotilla_groups))
            or absent(last_over_time(flotilla_groups[1d]))
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'Prometheus gets no metrics from any node of {{ or $labels.job "Flotilla" }}. The cluster may be down.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#no-node-answers
      - alert: FlotillaRequestsFail
        expr: |-
          sum by (job) (rate(flotilla_client_request_errors_total{cause="cluster"}[2m]))
            > clamp_min(0.01 * sum by (job) (rate(flotilla_client_request_seconds_count[2m])), 0.1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.job }} cannot carry out {{ $value | humanize }} requests a second, more than 1% of all.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#requests-fail
      - alert: FlotillaRequestsSlow
        expr: histogram_quantile(0.99, sum by (job, le) (rate(flotilla_client_request_seconds_bucket{kind=~"read|write"}[5m]))) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '1% of the reads and writes of {{ $labels.job }} take {{ $value | humanizeDuration }} or longer.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#requests-are-slow
      - alert: FlotillaOverloaded
        expr: rate(flotilla_proposals_busy_total[5m]) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} refuses {{ $value | humanize }} requests a second, because it is overloaded.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-node-is-overloaded
      - alert: FlotillaMemoryShort
        expr: >-
          flotilla_memory_waiters > 0
          or rate(flotilla_admission_refusals_total[2m]) > 0.1
          or flotilla_memory_reserved_bytes > 0.2 * flotilla_memory_limit_bytes
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has too little memory for its clients.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-node-is-short-of-memory
      - alert: FlotillaDiskSpaceLow
        expr: flotilla_disk_free_bytes < 0.1 * flotilla_disk_size_bytes or flotilla_disk_free_bytes < 2 * flotilla_disk_reserve_bytes
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has only {{ $value | humanize1024 }}B of disk space left. Near the end, it refuses new data.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-disk-is-nearly-full
      - alert: FlotillaWritesRefused
        expr: increase(flotilla_writes_refused_no_space_total[5m]) > 0 or on (job) flotilla_concerns{kind="WritesRefused"} > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} refuses new data, because most nodes of a group have no disk space left.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-disk-is-nearly-full
      - alert: FlotillaDiskSlow
        expr: histogram_quantile(0.5, rate(flotilla_log_sync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'The disk of {{ $labels.instance }} needs {{ $value | humanizeDuration }} for a sync. Writes wait for it.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-disk-is-slow
      - alert: FlotillaDamageFound
        expr: increase(flotilla_damage_found_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: 'The disk of {{ $labels.instance }} has returned damaged data.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/damage.md#damage-was-found
      - alert: FlotillaDamageNotRepaired
        expr: flotilla_replicas_damaged > 0
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} damaged replica(s) on {{ $labels.instance }} have not been repaired.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/damage.md#damage-is-not-repaired
      - alert: FlotillaFileDamaged
        expr: flotilla_files_damaged > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has a damaged file that it cannot repair.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/damage.md#damage-is-not-repaired
      - alert: FlotillaReplicasDiffered
        expr: flotilla_replicas_differed > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has found replicas that differed. The cause is bad memory or a bug.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/damage.md#replicas-differed
      - alert: FlotillaBeyondRepair
        expr: max by (job) (flotilla_groups_beyond_repair) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} group(s) of {{ $labels.job }} have damage that the cluster cannot repair.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/damage.md#no-repair-is-possible
      - alert: FlotillaShardQuarantined
        expr: max by (job) (flotilla_concerns{kind="ShardQuarantined"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'A moved shard of {{ $labels.job }} differs from its old copies. Requests for its keys fail.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/damage.md#a-shard-is-in-quarantine
      - alert: FlotillaVerificationOverdue
        expr: max by (job) (flotilla_verification_overdue) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Some data of {{ $labels.job }} has not been checked for damage for three periods of verify-every.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/damage.md#checks-are-overdue
      - alert: FlotillaStandstill
        expr: increase(flotilla_standstills_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: 'A part of {{ $labels.instance }} was stuck, so other nodes took over.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-node-was-stuck
      - alert: FlotillaNodeSlow
        expr: max by (job, node) (flotilla_node_slow) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.node }} of {{ $labels.job }} is slow, so other nodes lead its groups.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-node-is-slow
      - alert: FlotillaNodeOnProbation
        expr: max by (job) (flotilla_nodes_on_probation) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} node(s) of {{ $labels.job }} are on probation because of their failures.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-node-is-on-probation
      - alert: FlotillaMoveHeld
        expr: sum by (job) (flotilla_moves_held) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} move(s) in {{ $labels.job }} cannot finish, because copies of a shard disagree.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-move-is-held
      - alert: FlotillaTransactionsWait
        expr: max by (job, for_group) (flotilla_transactions_wait_seconds) > 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Transactions of {{ $labels.job }} wait for group {{ $labels.for_group }}, and keep keys locked.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#transactions-wait
      - alert: FlotillaClockWrong
        expr: max by (job, node) (abs(flotilla_clock_offset_seconds)) > 0.5
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'The clock of node {{ $labels.node }} of {{ $labels.job }} is wrong by {{ $value | humanizeDuration }}.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-clock-is-wrong
      - alert: FlotillaCertificateExpires
        expr: flotilla_tls_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: 'The TLS certificate of {{ $labels.instance }}, or its CA, expires in {{ $value | humanizeDuration }}. Then the node is cut off.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-certificate-expires
      - alert: FlotillaBackupOld
        expr: time() - min by (job) (flotilla_backup_timestamp_seconds > 0) > 26 * 3600
        labels: {severity: warning}
        annotations:
          summary: 'The last complete backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#the-last-backup-is-old
      - alert: FlotillaArchiveLate
        expr: min by (job, archive) (flotilla_archive_overdue_seconds) > 180
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'The archive of {{ $labels.job }} at {{ $labels.archive }} has stored nothing for {{ $value | humanizeDuration }}.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#an-archive-is-late
      - alert: FlotillaSourceLag
        expr: min by (job) (flotilla_source_lag_seconds > 0) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The standby or import {{ $labels.job }} is {{ $value | humanizeDuration }} behind its source.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-standby-or-an-import-lags
      - alert: FlotillaNotReady
        expr: max by (job) (flotilla_concerns{kind="NotReady"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'A node or a group of {{ $labels.job }} does not become ready.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-node-is-not-ready
      - alert: FlotillaCannotRestart
        expr: max by (job) (flotilla_concerns{kind="CannotRestart"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'A node of {{ $labels.job }} could not restart or rejoin with its TLS files.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-node-could-not-restart
      - alert: FlotillaWeakZone
        expr: max by (job) (flotilla_concerns{kind="WeakZone"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'The loss of one zone would stop a group of {{ $labels.job }}.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-zone-is-a-risk
      - alert: FlotillaNoZone
        expr: max by (job) (flotilla_concerns{kind="NoZone"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'Some nodes of {{ $labels.job }} have a zone, and others have none.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-zone-is-a-risk
      - alert: FlotillaShardsLost
        expr: max by (job) (flotilla_concerns{kind="ShardsLost"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Shards of {{ $labels.job }} are lost. Requests for their keys fail.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#shards-are-lost
      - alert: FlotillaDiskFull
        expr: max by (job) (flotilla_concerns{kind="DiskFull"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} node(s) of {{ $labels.job }} have a full disk.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-disk-is-nearly-full
      - alert: FlotillaEtcdNearlyFull
        expr: max by (job) (flotilla_concerns{kind="EtcdNearlyFull"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'A virtual etcd of {{ $labels.job }} is more than 80 % full. It refuses puts when it is full.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-virtual-etcd-is-nearly-full
      - alert: FlotillaConnectionsRefused
        expr: max by (job) (flotilla_concerns{kind="ConnectionsRefused"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} node(s) of {{ $labels.job }} refuse connections, because they have too many.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-node-refuses-connections
      - alert: FlotillaStalled
        # The range bridges elections in the config group, during which no node has the metric.
        expr: max by (job) (max_over_time(flotilla_concerns{kind="Stalled"}[1m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'An order, a repair or a move in {{ $labels.job }} makes no progress.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#data-does-not-move
      - alert: FlotillaMoveFailed
        expr: max by (job) (flotilla_concerns{kind="MoveFailed"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} move(s) in {{ $labels.job }} have failed.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#data-does-not-move
      - alert: FlotillaCannotPlace
        expr: max by (job) (flotilla_concerns{kind="CannotPlace"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.job }} cannot put shards or replicas where they belong.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#data-does-not-move
      - alert: FlotillaCompactionsBehind
        expr: max by (job) (flotilla_concerns{kind="CompactionsBehind"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} node(s) of {{ $labels.job }} slow writers down, because their compactions are behind.'
          runbook_url: https://github.com/flotilla-kv/flotilla/blob/main/docs/monitoring.md#a-disk-is-slow
