# Prometheus alerting rules for Ringfence. Scrape each cluster as one job; see docs/troubleshooting.md.
# runbook_url is relative to the repository, or to /usr/share/doc/ringfence with the Debian package.
groups:
  - name: ringfence-cluster
    rules:
      # A job with another name is recognized by the metrics that it had in the last day.
      - alert: RingfenceBrokerDown
        expr: |
          up{job=~"ringfence.*", job!~"ringfence-mirror.*"} == 0
          or (up == 0 and on (job) last_over_time(ringfence_build_info[1d]))
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: 'Broker {{ $labels.instance }} cannot be scraped'
          runbook_url: docs/reference/alerts.md#ringfencebrokerdown

      # Only members of a cluster export failover_blocked, so a single node never matches.
      - alert: RingfenceNoController
        expr: sum by (job) (ringfence_controller_active) == 0 and on (job) ringfence_failover_blocked
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Cluster {{ $labels.job }} has no controller'
          runbook_url: docs/reference/alerts.md#ringfencenocontroller

      - alert: RingfenceFailoverBlocked
        expr: max by (job, reason) (ringfence_failover_blocked) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: 'Cluster {{ $labels.job }} cannot fail over: {{ $labels.reason }}'
          runbook_url: docs/reference/alerts.md#ringfencefailoverblocked

      # etcd reports its quota since 3.6. For older versions, replace the default of 2 GiB with your --quota-backend-bytes.
      - alert: RingfenceEtcdNearQuota
        expr: |
          max by (job) (
            ringfence_etcd_db_bytes / (ringfence_etcd_quota_bytes or 0 * ringfence_etcd_db_bytes + 2 * 1024 ^ 3)
          ) > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The etcd of {{ $labels.job }} is at {{ $value | humanizePercentage }} of its quota'
          runbook_url: docs/reference/alerts.md#ringfenceetcdnearquota

  - name: ringfence-replication
    rules:
      - alert: RingfencePartitionsOffline
        expr: max by (job) (ringfence_offline_partitions) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} partitions of {{ $labels.job }} have no leader'
          runbook_url: docs/reference/alerts.md#ringfencepartitionsoffline

      - alert: RingfenceUnderMinIsr
        expr: sum by (job) (ringfence_partitions_under_min_isr) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} partitions of {{ $labels.job }} refuse acks=all'
          runbook_url: docs/reference/alerts.md#ringfenceunderminisr

      - alert: RingfenceUnderReplicated
        expr: sum by (job) (ringfence_partitions_under_replicated) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} partitions of {{ $labels.job }} have a replica outside the ISR'
          runbook_url: docs/reference/alerts.md#ringfenceunderreplicated

      # Every broker reports the controller's verdict.
      - alert: RingfenceBrokerSlow
        expr: max by (job, node, part) (ringfence_broker_slow) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'Broker {{ $labels.node }} of {{ $labels.job }} has a slow {{ $labels.part }}, and its partitions have one copy less in sync'
          runbook_url: docs/reference/alerts.md#ringfencebrokerslow

      - alert: RingfenceClusterOverloaded
        expr: max by (job) (ringfence_cluster_overloaded) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }} is overloaded, so its slow brokers are not evicted'
          runbook_url: docs/reference/alerts.md#ringfenceclusteroverloaded

      # The gauge covers 10 minutes, and every replica reports it.
      - alert: RingfenceIsrFlapping
        expr: max by (job, topic, partition) (ringfence_partition_isr_changes) > 3
        labels:
          severity: warning
        annotations:
          summary: 'The ISR of {{ $labels.topic }}-{{ $labels.partition }} changed {{ $value }} times in 10 minutes'
          runbook_url: docs/reference/alerts.md#ringfenceisrflapping

      # The counter resets when the controller moves, which increase() handles. It misses an election before the first
      # scrape of a new or returning broker, so the counter is also compared with its last older value, or with 0.
      - alert: RingfenceUncleanElection
        expr: |
          count by (job) (
            increase(ringfence_controller_elections_total{kind="unclean"}[15m]) > 0
            or max_over_time(ringfence_controller_elections_total{kind="unclean"}[15m]) > (
              last_over_time(ringfence_controller_elections_total{kind="unclean"}[1d] offset 15m)
              or 0 * max_over_time(ringfence_controller_elections_total{kind="unclean"}[15m])
            )
          )
        labels:
          severity: critical
        annotations:
          summary: 'An unclean election in {{ $labels.job }} may have lost committed records'
          runbook_url: docs/reference/alerts.md#ringfenceuncleanelection

      # Fires until the broker restarts: the replica may hold the only copy.
      - alert: RingfenceReplicaStopped
        expr: ringfence_replicas_stopped_total > 0
        labels:
          severity: critical
        annotations:
          summary: 'A replica on {{ $labels.instance }} has committed records that its leader lacks'
          runbook_url: docs/reference/alerts.md#ringfencereplicastopped

      - alert: RingfenceReplicaLag
        expr: max by (job, node) (ringfence_follower_max_lag_ms) / 1000 > 10
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Broker {{ $labels.node }} of {{ $labels.job }} is {{ $value | humanizeDuration }} behind a leader'
          runbook_url: docs/reference/alerts.md#ringfencereplicalag

      # Silent while the group catches up. Aggregating keeps the alert going when the coordinator moves.
      - alert: RingfenceGroupLag
        expr: |
          max by (job, group, topic) (ringfence_group_lag_records) > 10000
          unless max by (job, group, topic) (ringfence_group_lag_records)
            < 0.9 * max by (job, group, topic) (ringfence_group_lag_records offset 10m)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'Group {{ $labels.group }} is {{ $value }} records behind on {{ $labels.topic }}'
          runbook_url: docs/reference/alerts.md#ringfencegrouplag

      # The rule above is silent about a lag that cannot be measured.
      - alert: RingfenceGroupLagUnknown
        expr: ringfence_group_lag_unknown > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot measure the lag of some of its groups'
          runbook_url: docs/reference/alerts.md#ringfencegrouplagunknown

  - name: ringfence-storage
    rules:
      - alert: RingfenceSlowSyncs
        expr: histogram_quantile(0.99, rate(ringfence_journal_write_seconds_bucket[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Journal writes of shard {{ $labels.shard }} on {{ $labels.instance }} take {{ $value | humanizeDuration }} at p99'
          runbook_url: docs/reference/alerts.md#ringfenceslowsyncs

      # The counter catches a stall between two scrapes.
      - alert: RingfenceDiskStalled
        expr: |
          max by (job, instance) (max_over_time(ringfence_disk_stalled[5m])) > 0
          or max by (job, instance) (max_over_time(ringfence_shard_blocked[5m])) > 0
          or max by (job, instance) (increase(ringfence_disk_stalls_total[5m])) > 0
        labels:
          severity: critical
        annotations:
          summary: 'The disk of {{ $labels.instance }} stalled, and new records were refused'
          runbook_url: docs/reference/alerts.md#ringfencediskstalled

      - alert: RingfenceDiskNearlyFull
        expr: |
          ringfence_disk_free_bytes / ringfence_disk_total_bytes < 0.1
          or ringfence_journal_disk_free_bytes / ringfence_journal_disk_total_bytes < 0.1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'A disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} free'
          runbook_url: docs/reference/alerts.md#ringfencedisknearlyfull

      - alert: RingfenceDiskFull
        expr: max by (job, instance) (ringfence_disk_full) > 0
        labels:
          severity: critical
        annotations:
          summary: 'The disk of {{ $labels.instance }} is full, and new records are refused'
          runbook_url: docs/reference/alerts.md#ringfencediskfull

      - alert: RingfenceFenced
        expr: ringfence_shard_fenced + ringfence_partitions_fenced > 0
        labels:
          severity: critical
        annotations:
          summary: 'Shards or partitions on {{ $labels.instance }} refuse writes after a fault'
          runbook_url: docs/reference/alerts.md#ringfencefenced

      - alert: RingfenceMetadataStoreFailed
        expr: ringfence_metadata_store_failed > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} cannot write its metadata file'
          runbook_url: docs/reference/alerts.md#ringfencemetadatastorefailed

      # The delay leaves time for the automatic repair from other replicas.
      - alert: RingfenceDataDamaged
        expr: ringfence_damaged_ranges > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} offset ranges on {{ $labels.instance }} are damaged'
          runbook_url: docs/reference/alerts.md#ringfencedatadamaged

      # With the metric's minute, longer than the default transaction.max.timeout.ms.
      - alert: RingfenceTransactionBlocksReaders
        expr: ringfence_stuck_stable_offsets > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'Transactions block read_committed consumers of {{ $value }} partitions on {{ $labels.instance }}'
          runbook_url: docs/reference/alerts.md#ringfencetransactionblocksreaders

      - alert: RingfenceCompactionBlocked
        expr: ringfence_cleaner_blocked_partitions > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} compacted partitions on {{ $labels.instance }} are not being cleaned'
          runbook_url: docs/reference/alerts.md#ringfencecompactionblocked

      - alert: RingfenceBucketFailing
        expr: >-
          min_over_time(ringfence_remote_failing_partitions[1m]) > 0 or increase(ringfence_remote_errors_total[2m]) > 5
          or sum without (subject, severity) (ringfence_problems{subject="bucket"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot use the bucket of tiered storage'
          runbook_url: docs/reference/alerts.md#ringfencebucketfailing

      - alert: RingfenceBucketSlow
        expr: >-
          increase(ringfence_remote_slow_requests_total[2m]) > 0
          or delta(ringfence_remote_upload_lag_bytes[10m]) > 1e9 and delta(ringfence_remote_upload_lag_bytes[2h]) > 2e10
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Uploads of {{ $labels.instance }} to the bucket are falling behind'
          runbook_url: docs/reference/alerts.md#ringfencebucketslow

      - alert: RingfenceShardHot
        expr: >-
          avg_over_time(ringfence_shard_busy_percent[5m]) > 85
          and avg_over_time(ringfence_shard_busy_percent[5m])
          > ignoring (shard) group_left 1.5 * avg without (shard) (avg_over_time(ringfence_shard_busy_percent[5m]))
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            Shard {{ $labels.shard }} of {{ $labels.instance }} is nearly saturated. Its busiest partitions:
            {{- range printf "sort_desc(ringfence_shard_partition_bytes_per_second{job=%q, instance=%q, shard=%q})" $labels.job $labels.instance $labels.shard | query }}
            {{ .Labels.topic }}-{{ .Labels.partition }}{{ else }} none{{ end }}
          runbook_url: docs/reference/alerts.md#ringfenceshardhot

  - name: ringfence-limits
    rules:
      - alert: RingfenceCertificateExpiring
        expr: 86400 <= (ringfence_tls_certificate_expiry_timestamp_seconds - time()) < 14 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The certificate for {{ $labels.listener }} on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}'
          runbook_url: docs/reference/alerts.md#ringfencecertificateexpiring

      - alert: RingfenceCertificateLastDay
        expr: ringfence_tls_certificate_expiry_timestamp_seconds - time() < 86400
        labels:
          severity: critical
        annotations:
          summary: 'The certificate for {{ $labels.listener }} on {{ $labels.instance }} expires within a day, or has expired'
          runbook_url: docs/reference/alerts.md#ringfencecertificatelastday

      - alert: RingfenceCertificateReloadFailed
        expr: ringfence_tls_reload_failed > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot load its changed certificate files'
          runbook_url: docs/reference/alerts.md#ringfencecertificatereloadfailed

      # The metric supplies the severity. Rules above cover etcd and the bucket.
      - alert: RingfenceBrokerProblem
        expr: ringfence_problems{subject!~"etcd|bucket"} > 0
        for: 5m
        annotations:
          summary: '{{ $labels.instance }} has a problem with its {{ $labels.subject }}'
          runbook_url: docs/reference/alerts.md#ringfencebrokerproblem

      - alert: RingfenceBudgetNearlyFull
        expr: ringfence_budget_used_percent > 65
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'A memory budget of {{ $labels.instance }} is {{ $value }}% full; refusals can begin at 75%'
          runbook_url: docs/reference/alerts.md#ringfencebudgetnearlyfull

      # `for` outlasts the window, so that one oversized request pages nobody.
      - alert: RingfenceBudgetRefusing
        expr: increase(ringfence_budget_refusals_total[3m]) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} keeps refusing requests because a memory budget is used up'
          runbook_url: docs/reference/alerts.md#ringfencebudgetrefusing

  # Scrape `ringfence mirror run` in a job of its own, whose name starts with ringfence-mirror.
  - name: ringfence-mirror
    rules:
      # A job with another name is recognized by its metrics, and so is a cluster whose job has such a name.
      - alert: RingfenceMirrorDown
        expr: |
          (
            up{job=~"ringfence-mirror.*"} == 0
            or (up == 0 and on (job) last_over_time(ringfence_mirror_errors[1d]))
          ) unless on (job) last_over_time(ringfence_build_info[1d])
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: 'Mirror {{ $labels.instance }} cannot be scraped'
          runbook_url: docs/reference/alerts.md#ringfencemirrordown

      - alert: RingfenceMirrorStopped
        expr: max by (job, topic) (ringfence_mirror_stopped_partitions) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.job }} no longer copies {{ $value }} partitions of {{ $labels.topic }}'
          runbook_url: docs/reference/alerts.md#ringfencemirrorstopped

      # Silent while the copy catches up, which the first time may take days. The averages smooth out bursts.
      # A lag that has been unknown for 5 minutes is left to the next rule.
      - alert: RingfenceMirrorBehind
        expr: |
          max by (job, topic) (ringfence_mirror_lag_seconds) > 300
          and on (job, topic) last_over_time(ringfence_mirror_lag_records[5m])
          unless max by (job, topic) (avg_over_time(ringfence_mirror_lag_records[10m]))
            < 0.999 * max by (job, topic) (avg_over_time(ringfence_mirror_lag_records[10m] offset 10m))
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'The copy of {{ $labels.topic }} by {{ $labels.job }} has been incomplete for {{ $value | humanizeDuration }}, and is not catching up'
          runbook_url: docs/reference/alerts.md#ringfencemirrorbehind

      # A stopped partition has no lag either. One alert per job, because a silent source affects all topics.
      - alert: RingfenceMirrorLagUnknown
        expr: |
          count by (job) (
            ringfence_mirror_stopped_partitions == 0 unless ringfence_mirror_lag_records
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }} cannot tell how far {{ $value }} copies are behind their source'
          runbook_url: docs/reference/alerts.md#ringfencemirrorlagunknown

      # Stops, lags and failed attempts have the rules above and below, and a first catch-up may take days.
      - alert: RingfenceMirrorUnprotected
        expr: max by (job, kind) (ringfence_mirror_gaps{kind!~"stopped|stale|failing|catching_up"}) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }} does not protect all that it selects ({{ $labels.kind }}); `ringfence mirror status` names it'
          runbook_url: docs/reference/alerts.md#ringfencemirrorunprotected

      - alert: RingfenceMirrorErrors
        expr: ringfence_mirror_errors > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} topics, brokers or tasks of mirror {{ $labels.instance }} keep failing; its log names them'
          runbook_url: docs/reference/alerts.md#ringfencemirrorerrors
