# Run with `promtool test rules alerts.test.yml`. Samples are a minute apart.
# Each check lists every alert that fires at that time, so it also shows that all others are silent.
rule_files: [alerts.yml]
tests:
  - name: a broker is down, and other jobs are ignored
    interval: 1m
    input_series:
      - { series: 'ringfence_build_info{job="a", instance="1"}', values: 1 1 stale }
      - { series: 'up{job="a", instance="1"}', values: 1 1 0x20 }
      - { series: 'up{job="a", instance="2"}', values: 1 1 0 1x19 }
      - { series: 'up{job="ringfence-new", instance="6"}', values: 0x22 }
      - { series: 'up{job="web", instance="7"}', values: 0x22 }
    promql_expr_test:
      - expr: &firing count without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RingfenceBrokerDown", job="a", instance="1"}', value: 1 }
          - { labels: '{alertname="RingfenceBrokerDown", job="ringfence-new", instance="6"}', value: 1 }

  - name: one cluster of two has no controller, and a single node needs none
    interval: 1m
    input_series:
      - { series: 'ringfence_controller_active{job="a", instance="1"}', values: 1 0x10 }
      - { series: 'ringfence_controller_active{job="a", instance="2"}', values: 0x11 }
      - { series: 'ringfence_failover_blocked{job="a", instance="1", reason="etcd_full"}', values: 0x11 }
      - { series: 'ringfence_controller_active{job="b", instance="3"}', values: 1 0x10 }
      - { series: 'ringfence_controller_active{job="b", instance="4"}', values: 0 1x10 }
      - { series: 'ringfence_failover_blocked{job="b", instance="3", reason="etcd_full"}', values: 0x11 }
      - { series: 'ringfence_controller_active{job="c", instance="5"}', values: 0x11 }
    promql_expr_test:
      - { expr: *firing, eval_time: 1m, exp_samples: [] }
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="RingfenceNoController", job="a"}', value: 1 }

  - name: failover is blocked, reported once per reason
    interval: 1m
    input_series:
      - { series: 'ringfence_failover_blocked{job="a", instance="1", reason="etcd_full"}', values: 1x10 }
      - { series: 'ringfence_failover_blocked{job="a", instance="2", reason="etcd_full"}', values: 1x10 }
      - { series: 'ringfence_failover_blocked{job="a", instance="1", reason="etcd_denied"}', values: 0x10 }
    promql_expr_test:
      - { expr: *firing, eval_time: 1m, exp_samples: [] }
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="RingfenceFailoverBlocked", job="a", reason="etcd_full"}', value: 1 }

  - name: etcd is near its reported quota, or near the default one
    interval: 1m
    input_series:
      - { series: 'ringfence_etcd_db_bytes{job="a", instance="1"}', values: 900x10 }
      - { series: 'ringfence_etcd_quota_bytes{job="a", instance="1"}', values: 1000x10 }
      - { series: 'ringfence_etcd_db_bytes{job="b", instance="3"}', values: 1900000000x10 }
      - { series: 'ringfence_etcd_db_bytes{job="c", instance="5"}', values: 1900000000x10 }
      - { series: 'ringfence_etcd_quota_bytes{job="c", instance="5"}', values: 8000000000x10 }
      - { series: 'ringfence_etcd_db_bytes{job="d", instance="6"}', values: 1000000000x10 }
    promql_expr_test:
      - { expr: *firing, eval_time: 4m, exp_samples: [] }
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="RingfenceEtcdNearQuota", job="a"}', value: 1 }
          - { labels: '{alertname="RingfenceEtcdNearQuota", job="b"}', value: 1 }

  - name: partitions stay offline
    interval: 1m
    input_series:
      - { series: 'ringfence_offline_partitions{job="a", instance="1"}', values: 1x15 }
      - { series: 'ringfence_offline_partitions{job="b", instance="3"}', values: 0x15 }
    promql_expr_test:
      - { expr: *firing, eval_time: 0m, exp_samples: [] }
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="RingfencePartitionsOffline", job="a"}', value: 1 }

  - name: partitions stay below the minimum ISR
    interval: 1m
    input_series:
      - { series: 'ringfence_partitions_under_min_isr{job="a", instance="1"}', values: 1x15 }
      - { series: 'ringfence_partitions_under_min_isr{job="b", instance="3"}', values: 0x15 }
    promql_expr_test:
      - { expr: *firing, eval_time: 0m, exp_samples: [] }
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="RingfenceUnderMinIsr", job="a"}', value: 1 }

  - name: partitions stay under-replicated
    interval: 1m
    input_series:
      - { series: 'ringfence_partitions_under_replicated{job="a", instance="1"}', values: 1x15 }
      - { series: 'ringfence_partitions_under_replicated{job="b", instance="3"}', values: 0x15 }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - { labels: '{alertname="RingfenceUnderReplicated", job="a"}', value: 1 }

  - name: the fourth ISR change fires, and replicas are not added up
    interval: 1m
    input_series:
      - { series: 'ringfence_partition_isr_changes{job="a", instance="1", topic="t", partition="0"}', values: 3 4 stale }
      - { series: 'ringfence_partition_isr_changes{job="a", instance="2", topic="t", partition="0"}', values: 3 3 3 }
      - { series: 'ringfence_partition_isr_changes{job="a", instance="1", topic="t", partition="1"}', values: 3 3 3 }
    promql_expr_test:
      - { expr: *firing, eval_time: 0m, exp_samples: [] }
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="RingfenceIsrFlapping", job="a", topic="t", partition="0"}', value: 1 }
      - { expr: *firing, eval_time: 2m, exp_samples: [] }
    alert_rule_test:
      - alertname: RingfenceIsrFlapping
        eval_time: 1m
        exp_alerts:
          - exp_labels: { job: a, topic: t, partition: "0", severity: warning }
            exp_annotations:
              summary: The ISR of t-0 changed 4 times in 10 minutes
              runbook_url: docs/reference/alerts.md#ringfenceisrflapping

  - name: an unclean election outlives its controller, and clean ones are ignored
    interval: 1m
    input_series:
      - { series: 'ringfence_controller_elections_total{job="a", instance="1", kind="unclean"}', values: 0x19 1 0x30 }
      - { series: 'ringfence_controller_elections_total{job="b", instance="3", kind="offline"}', values: 0+1x50 }
    promql_expr_test:
      - { expr: *firing, eval_time: 19m, exp_samples: [] }
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="RingfenceUncleanElection", job="a"}', value: 1 }
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="RingfenceUncleanElection", job="a"}', value: 1 }
      - { expr: *firing, eval_time: 40m, exp_samples: [] }

  - name: an unclean election precedes the first scrape of a new or returning broker
    interval: 1m
    input_series:
      - { series: 'ringfence_controller_elections_total{job="a", instance="1", kind="unclean"}', values: _x30 1x30 }
      - { series: 'ringfence_controller_elections_total{job="b", instance="3", kind="unclean"}', values: 0 stale _x28 1x30 }
    promql_expr_test:
      - { expr: *firing, eval_time: 29m, exp_samples: [] }
      - expr: *firing
        eval_time: 31m
        exp_samples:
          - { labels: '{alertname="RingfenceUncleanElection", job="a"}', value: 1 }
          - { labels: '{alertname="RingfenceUncleanElection", job="b"}', value: 1 }
      - { expr: *firing, eval_time: 50m, exp_samples: [] }

  - name: a reset or a missed scrape is no unclean election, but a count after a reset is
    interval: 1m
    input_series:
      - { series: 'ringfence_controller_elections_total{job="a", instance="1", kind="unclean"}', values: 2x29 0x9 1x20 }
      - { series: 'ringfence_controller_elections_total{job="b", instance="3", kind="unclean"}', values: 1x19 stale 1x40 }
    promql_expr_test:
      - { expr: *firing, eval_time: 35m, exp_samples: [] }
      - expr: *firing
        eval_time: 41m
        exp_samples:
          - { labels: '{alertname="RingfenceUncleanElection", job="a"}', value: 1 }

  - name: a replica stopped
    interval: 1m
    input_series:
      - { series: 'ringfence_replicas_stopped_total{job="a", instance="1"}', values: 0 1x10 }
    promql_expr_test:
      - { expr: *firing, eval_time: 0m, exp_samples: [] }
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="RingfenceReplicaStopped", job="a", instance="1"}', value: 1 }

  - name: a follower lags
    interval: 1m
    input_series:
      - { series: 'ringfence_follower_max_lag_ms{job="a", instance="1", node="2"}', values: 20000x10 }
      - { series: 'ringfence_follower_max_lag_ms{job="a", instance="1", node="3"}', values: 9000x10 }
    promql_expr_test:
      - { expr: *firing, eval_time: 4m, exp_samples: [] }
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="RingfenceReplicaLag", job="a", node="2"}', value: 1 }

  - name: a group lags across a coordinator move, while others are close or catch up
    interval: 1m
    input_series:
      - { series: 'ringfence_group_lag_records{job="a", instance="1", group="stuck", topic="t"}', values: 20000x9 stale }
      - { series: 'ringfence_group_lag_records{job="a", instance="2", group="stuck", topic="t"}', values: _x10 20000x10 }
      - { series: 'ringfence_group_lag_records{job="a", instance="1", group="close", topic="t"}', values: 9000x20 }
      - { series: 'ringfence_group_lag_records{job="a", instance="1", group="catching-up", topic="t"}', values: 900000-30000x20 }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m, exp_samples: [] }
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="RingfenceGroupLag", job="a", group="stuck", topic="t"}', value: 1 }

  - name: a lag stays unknown, and another was during a failover
    interval: 1m
    input_series:
      - { series: 'ringfence_group_lag_unknown{job="a", instance="1"}', values: 2x20 }
      - { series: 'ringfence_group_lag_unknown{job="a", instance="2"}', values: 1 1 0x18 }
    promql_expr_test:
      - { expr: *firing, eval_time: 14m, exp_samples: [] }
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="RingfenceGroupLagUnknown", job="a", instance="1"}', value: 1 }

  - name: a broker is slow, reported once, and another was for a moment
    interval: 1m
    input_series:
      - { series: 'ringfence_broker_slow{job="a", instance="1", node="3", part="disk"}', values: 1x10 }
      - { series: 'ringfence_broker_slow{job="a", instance="2", node="3", part="disk"}', values: 1x10 }
      - { series: 'ringfence_broker_slow{job="b", instance="4", node="5", part="link"}', values: _ _ _ 1 stale }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="RingfenceBrokerSlow", job="a", node="3", part="disk"}', value: 1 }

  - name: one cluster is overloaded, which only its controller reports
    interval: 1m
    input_series:
      - { series: 'ringfence_cluster_overloaded{job="a", instance="1"}', values: 1x10 }
      - { series: 'ringfence_cluster_overloaded{job="a", instance="2"}', values: 0x10 }
      - { series: 'ringfence_cluster_overloaded{job="b", instance="3"}', values: 0x10 }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="RingfenceClusterOverloaded", job="a"}', value: 1 }

  - name: one shard syncs slowly, one quickly, and one is idle
    interval: 1m
    input_series:
      - { series: 'ringfence_journal_write_seconds_bucket{job="a", instance="1", shard="0", le="0.067"}', values: 0+90x20 }
      - { series: 'ringfence_journal_write_seconds_bucket{job="a", instance="1", shard="0", le="0.268"}', values: 0+100x20 }
      - { series: 'ringfence_journal_write_seconds_bucket{job="a", instance="1", shard="0", le="+Inf"}', values: 0+100x20 }
      - { series: 'ringfence_journal_write_seconds_bucket{job="a", instance="1", shard="1", le="0.067"}', values: 0+100x20 }
      - { series: 'ringfence_journal_write_seconds_bucket{job="a", instance="1", shard="1", le="0.268"}', values: 0+100x20 }
      - { series: 'ringfence_journal_write_seconds_bucket{job="a", instance="1", shard="1", le="+Inf"}', values: 0+100x20 }
      - { series: 'ringfence_journal_write_seconds_bucket{job="a", instance="1", shard="2", le="0.067"}', values: 5x20 }
      - { series: 'ringfence_journal_write_seconds_bucket{job="a", instance="1", shard="2", le="0.268"}', values: 5x20 }
      - { series: 'ringfence_journal_write_seconds_bucket{job="a", instance="1", shard="2", le="+Inf"}', values: 5x20 }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RingfenceSlowSyncs", job="a", instance="1", shard="0"}', value: 1 }

  - name: a disk is stalled, or stalled between two scrapes
    interval: 1m
    input_series:
      - { series: 'ringfence_disk_stalled{job="a", instance="1", shard="0"}', values: 0 0 1x20 }
      - { series: 'ringfence_disk_stalled{job="b", instance="3", shard="0"}', values: 0x22 }
      - { series: 'ringfence_disk_stalls_total{job="b", instance="3", shard="0"}', values: 0 0 1x20 }
    promql_expr_test:
      - { expr: *firing, eval_time: 1m, exp_samples: [] }
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="RingfenceDiskStalled", job="a", instance="1"}', value: 1 }
          - { labels: '{alertname="RingfenceDiskStalled", job="b", instance="3"}', value: 1 }
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RingfenceDiskStalled", job="a", instance="1"}', value: 1 }

  - name: a shard is blocked in the kernel
    interval: 1m
    input_series:
      - { series: 'ringfence_shard_blocked{job="a", instance="1", shard="0"}', values: 0 0 1x20 }
    promql_expr_test:
      - { expr: *firing, eval_time: 1m, exp_samples: [] }
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="RingfenceDiskStalled", job="a", instance="1"}', value: 1 }

  - name: the segment disk or the journal disk is nearly full
    interval: 1m
    input_series:
      - { series: 'ringfence_disk_free_bytes{job="a", instance="1"}', values: 9x10 }
      - { series: 'ringfence_disk_total_bytes{job="a", instance="1"}', values: 100x10 }
      - { series: 'ringfence_journal_disk_free_bytes{job="b", instance="3"}', values: 9x10 }
      - { series: 'ringfence_journal_disk_total_bytes{job="b", instance="3"}', values: 100x10 }
      - { series: 'ringfence_disk_free_bytes{job="c", instance="5"}', values: 11x10 }
      - { series: 'ringfence_disk_total_bytes{job="c", instance="5"}', values: 100x10 }
    promql_expr_test:
      - { expr: *firing, eval_time: 4m, exp_samples: [] }
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="RingfenceDiskNearlyFull", job="a", instance="1"}', value: 1 }
          - { labels: '{alertname="RingfenceDiskNearlyFull", job="b", instance="3"}', value: 1 }

  - name: a disk is full
    interval: 1m
    input_series:
      - { series: 'ringfence_disk_full{job="a", instance="1", shard="0"}', values: 0 1 0 }
      - { series: 'ringfence_disk_full{job="a", instance="1", shard="1"}', values: 0 1 0 }
    promql_expr_test:
      - { expr: *firing, eval_time: 0m, exp_samples: [] }
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="RingfenceDiskFull", job="a", instance="1"}', value: 1 }
      - { expr: *firing, eval_time: 2m, exp_samples: [] }

  - name: a shard or a partition is fenced
    interval: 1m
    input_series:
      - { series: 'ringfence_shard_fenced{job="a", instance="1"}', values: 0 1 }
      - { series: 'ringfence_partitions_fenced{job="a", instance="1"}', values: 0 0 }
      - { series: 'ringfence_shard_fenced{job="b", instance="3"}', values: 0 0 }
      - { series: 'ringfence_partitions_fenced{job="b", instance="3"}', values: 0 2 }
    promql_expr_test:
      - { expr: *firing, eval_time: 0m, exp_samples: [] }
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="RingfenceFenced", job="a", instance="1"}', value: 1 }
          - { labels: '{alertname="RingfenceFenced", job="b", instance="3"}', value: 1 }

  - name: the metadata file stays unwritable
    interval: 1m
    input_series:
      - { series: 'ringfence_metadata_store_failed{job="a", instance="1"}', values: 1x15 }
      - { series: 'ringfence_metadata_store_failed{job="b", instance="3"}', values: 0x15 }
    promql_expr_test:
      - { expr: *firing, eval_time: 0m, exp_samples: [] }
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="RingfenceMetadataStoreFailed", job="a", instance="1"}', value: 1 }

  - name: damage stays on one broker and is repaired on another
    interval: 1m
    input_series:
      - { series: 'ringfence_damaged_ranges{job="a", instance="1"}', values: 1x10 }
      - { series: 'ringfence_damaged_ranges{job="b", instance="3"}', values: 1 1 0x8 }
    promql_expr_test:
      - { expr: *firing, eval_time: 4m, exp_samples: [] }
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="RingfenceDataDamaged", job="a", instance="1"}', value: 1 }

  - name: a transaction blocks readers, or times out
    interval: 1m
    input_series:
      - { series: 'ringfence_stuck_stable_offsets{job="a", instance="1"}', values: 1x20 }
      - { series: 'ringfence_stuck_stable_offsets{job="a", instance="2"}', values: 1x13 0x6 }
    promql_expr_test:
      - { expr: *firing, eval_time: 10m, exp_samples: [] }
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="RingfenceTransactionBlocksReaders", job="a", instance="1"}', value: 1 }

  - name: compaction stays blocked, or resumes in time
    interval: 1m
    input_series:
      - { series: 'ringfence_cleaner_blocked_partitions{job="a", instance="1"}', values: 1x20 }
      - { series: 'ringfence_cleaner_blocked_partitions{job="a", instance="2"}', values: 1x5 0x14 }
    promql_expr_test:
      - { expr: *firing, eval_time: 5m, exp_samples: [] }
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="RingfenceCompactionBlocked", job="a", instance="1"}', value: 1 }

  - name: the bucket fails or is slow, or has an error now and then
    interval: 1m
    input_series:
      - { series: 'ringfence_remote_failing_partitions{job="a", instance="1"}', values: 2x20 }
      - { series: 'ringfence_remote_slow_requests_total{job="a", instance="2"}', values: 0+6x20 }
      - { series: 'ringfence_remote_upload_lag_bytes{job="a", instance="3"}', values: 0+9000000000x20 }
      - { series: 'ringfence_remote_errors_total{job="a", instance="4"}', values: 0+1x20 }
      - { series: 'ringfence_remote_upload_lag_bytes{job="a", instance="4"}', values: 90000000000x20 }
    promql_expr_test:
      - { expr: *firing, eval_time: 4m, exp_samples: [] }
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="RingfenceBucketFailing", job="a", instance="1"}', value: 1 }
          - { labels: '{alertname="RingfenceBucketSlow", job="a", instance="2"}', value: 1 }
          - { labels: '{alertname="RingfenceBucketSlow", job="a", instance="3"}', value: 1 }

  - name: one shard is hot, or all are busy
    interval: 1m
    input_series:
      - { series: 'ringfence_shard_busy_percent{job="a", instance="1", shard="0"}', values: 95x20 }
      - { series: 'ringfence_shard_busy_percent{job="a", instance="1", shard="1"}', values: 10x20 }
      - { series: 'ringfence_shard_busy_percent{job="a", instance="2", shard="0"}', values: 95x20 }
      - { series: 'ringfence_shard_busy_percent{job="a", instance="2", shard="1"}', values: 90x20 }
      - { series: 'ringfence_shard_partition_bytes_per_second{job="a", instance="1", shard="0", topic="t", partition="4"}', values: 9x20 }
      - { series: 'ringfence_shard_partition_bytes_per_second{job="a", instance="1", shard="0", topic="t", partition="2"}', values: 1x20 }
    promql_expr_test:
      - { expr: *firing, eval_time: 5m, exp_samples: [] }
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="RingfenceShardHot", job="a", instance="1", shard="0"}', value: 1 }
    alert_rule_test:
      - alertname: RingfenceShardHot
        eval_time: 16m
        exp_alerts:
          - exp_labels: { job: a, instance: '1', shard: '0', severity: warning }
            exp_annotations:
              summary: 'Shard 0 of 1 is nearly saturated. Its busiest partitions: t-4 t-2'
              runbook_url: docs/reference/alerts.md#ringfenceshardhot

  - name: certificates with 30 days, 10 days and 10 minutes left, and one that is renewed
    interval: 1m
    input_series:
      - { series: 'ringfence_tls_certificate_expiry_timestamp_seconds{job="a", instance="1", listener="KAFKA"}', values: 2592000x20 }
      - { series: 'ringfence_tls_certificate_expiry_timestamp_seconds{job="a", instance="1", listener="etcd"}', values: 864000x20 }
      - { series: 'ringfence_tls_certificate_expiry_timestamp_seconds{job="a", instance="2", listener="KAFKA"}', values: 600x20 }
      - { series: 'ringfence_tls_certificate_expiry_timestamp_seconds{job="a", instance="3", listener="KAFKA"}', values: 600x8 2592000x11 }
      - { series: 'ringfence_tls_reload_failed{job="a", instance="2"}', values: 1x20 }
      - { series: 'ringfence_tls_reload_failed{job="a", instance="3"}', values: 0x14 1 0x4 }
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RingfenceCertificateExpiring", job="a", instance="1", listener="etcd"}', value: 1 }
          - { labels: '{alertname="RingfenceCertificateLastDay", job="a", instance="2", listener="KAFKA"}', value: 1 }
          - { labels: '{alertname="RingfenceCertificateReloadFailed", job="a", instance="2"}', value: 1 }

  - name: a budget fills up, and another refuses one request
    interval: 1m
    input_series:
      - { series: 'ringfence_budget_used_percent{job="a", instance="1"}', values: 75x20 }
      - { series: 'ringfence_budget_used_percent{job="a", instance="2"}', values: 60x20 }
      - { series: 'ringfence_budget_refusals_total{job="a", instance="1"}', values: 0x5 1+1x14 }
      - { series: 'ringfence_budget_refusals_total{job="a", instance="2"}', values: 0 1x19 }
    promql_expr_test:
      - { expr: *firing, eval_time: 2m, exp_samples: [] }
      - { expr: *firing, eval_time: 6m, exp_samples: [] }
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RingfenceBudgetNearlyFull", job="a", instance="1"}', value: 1 }
          - { labels: '{alertname="RingfenceBudgetRefusing", job="a", instance="1"}', value: 1 }

  - name: brokers list problems, one of them only briefly
    interval: 1m
    input_series:
      - { series: 'ringfence_problems{job="a", instance="1", subject="token_keys", severity="critical"}', values: 1x20 }
      - { series: 'ringfence_problems{job="a", instance="2", subject="token_keys", severity="critical"}', values: 0x14 1 0x4 }
      - { series: 'ringfence_problems{job="a", instance="3", subject="bucket", severity="warning"}', values: 1x20 }
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RingfenceBrokerProblem", job="a", instance="1", subject="token_keys"}', value: 1 }
          - { labels: '{alertname="RingfenceBucketFailing", job="a", instance="3"}', value: 1 }

  - name: mirrors are down and not taken for brokers, one only restarts, and a cluster has a mirror's name
    interval: 1m
    input_series:
      - { series: 'up{job="ringfence-mirror", instance="1"}', values: 0x20 }
      - { series: 'up{job="ringfence-mirror", instance="2"}', values: 1x12 0 0 0 1x4 }
      - { series: 'ringfence_mirror_errors{job="m", instance="3"}', values: 0 0 stale }
      - { series: 'up{job="m", instance="3"}', values: 1 1 0x18 }
      - { series: 'ringfence_build_info{job="ringfence-mirrored", instance="4"}', values: 1 1 stale }
      - { series: 'up{job="ringfence-mirrored", instance="4"}', values: 1 1 0x18 }
    promql_expr_test:
      - { expr: *firing, eval_time: 3m, exp_samples: [] }
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RingfenceMirrorDown", job="ringfence-mirror", instance="1"}', value: 1 }
          - { labels: '{alertname="RingfenceMirrorDown", job="m", instance="3"}', value: 1 }
          - { labels: '{alertname="RingfenceBrokerDown", job="ringfence-mirrored", instance="4"}', value: 1 }

  - name: a partition of a copy stops, which also makes its lag unknown
    interval: 1m
    input_series:
      - { series: 'ringfence_mirror_lag_seconds{job="m", instance="1", topic="t"}', values: 0+60x40 }
      - { series: 'ringfence_mirror_lag_records{job="m", instance="1", topic="t"}', values: 0 stale }
      - { series: 'ringfence_mirror_stopped_partitions{job="m", instance="1", topic="t"}', values: 0 1x39 }
      - { series: 'ringfence_mirror_lag_seconds{job="m", instance="1", topic="u"}', values: 0x40 }
      - { series: 'ringfence_mirror_lag_records{job="m", instance="1", topic="u"}', values: 0x40 }
      - { series: 'ringfence_mirror_stopped_partitions{job="m", instance="1", topic="u"}', values: 0x28 1 0x10 }
    promql_expr_test:
      - { expr: *firing, eval_time: 2m, exp_samples: [] }
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="RingfenceMirrorStopped", job="m", topic="t"}', value: 1 }

  - name: copies fall behind or stay behind, while others catch up slowly or keep up
    interval: 1m
    input_series:
      - { series: 'ringfence_mirror_lag_seconds{job="m", instance="1", topic="growing"}', values: 0+60x40 }
      - { series: 'ringfence_mirror_lag_records{job="m", instance="1", topic="growing"}', values: 0+1000x40 }
      - { series: 'ringfence_mirror_stopped_partitions{job="m", instance="1", topic="growing"}', values: 0x40 }
      - { series: 'ringfence_mirror_lag_seconds{job="m", instance="1", topic="stuck"}', values: 0+60x40 }
      - { series: 'ringfence_mirror_lag_records{job="m", instance="1", topic="stuck"}', values: 5x40 }
      - { series: 'ringfence_mirror_stopped_partitions{job="m", instance="1", topic="stuck"}', values: 0x40 }
      - { series: 'ringfence_mirror_lag_seconds{job="m", instance="1", topic="patchy"}', values: 0+60x40 }
      - { series: 'ringfence_mirror_lag_records{job="m", instance="1", topic="patchy"}', values: 5x15 stale _ 5x22 }
      - { series: 'ringfence_mirror_stopped_partitions{job="m", instance="1", topic="patchy"}', values: 0x40 }
      - { series: 'ringfence_mirror_lag_seconds{job="m", instance="1", topic="first"}', values: 0+60x40 }
      - { series: 'ringfence_mirror_lag_records{job="m", instance="1", topic="first"}', values: 1000000-500x40 }
      - { series: 'ringfence_mirror_stopped_partitions{job="m", instance="1", topic="first"}', values: 0x40 }
      - { series: 'ringfence_mirror_lag_seconds{job="m", instance="1", topic="busy"}', values: 2x40 }
      - { series: 'ringfence_mirror_lag_records{job="m", instance="1", topic="busy"}', values: 50000x40 }
      - { series: 'ringfence_mirror_stopped_partitions{job="m", instance="1", topic="busy"}', values: 0x40 }
    promql_expr_test:
      - { expr: *firing, eval_time: 20m, exp_samples: [] }
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="RingfenceMirrorBehind", job="m", topic="growing"}', value: 1 }
          - { labels: '{alertname="RingfenceMirrorBehind", job="m", topic="stuck"}', value: 1 }
          - { labels: '{alertname="RingfenceMirrorBehind", job="m", topic="patchy"}', value: 1 }

  - name: a source falls silent, reported once for all its topics
    interval: 1m
    input_series:
      - { series: 'ringfence_mirror_lag_seconds{job="m", instance="1", topic="t"}', values: 0+60x40 }
      - { series: 'ringfence_mirror_lag_records{job="m", instance="1", topic="t"}', values: 0 stale }
      - { series: 'ringfence_mirror_stopped_partitions{job="m", instance="1", topic="t"}', values: 0x40 }
      - { series: 'ringfence_mirror_lag_seconds{job="m", instance="1", topic="u"}', values: 0+60x40 }
      - { series: 'ringfence_mirror_stopped_partitions{job="m", instance="1", topic="u"}', values: 0x40 }
    promql_expr_test:
      - { expr: *firing, eval_time: 4m, exp_samples: [] }
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="RingfenceMirrorLagUnknown", job="m"}', value: 1 }

  - name: the offsets of a group stay unprotected, beside a short drill and a long first catch-up
    interval: 1m
    input_series:
      - { series: 'ringfence_mirror_gaps{job="m", instance="1", kind="offsets"}', values: 1x20 }
      - { series: 'ringfence_mirror_gaps{job="m", instance="1", kind="drill"}', values: 0x7 1x8 0x3 }
      - { series: 'ringfence_mirror_gaps{job="m", instance="1", kind="catching_up"}', values: 3x20 }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RingfenceMirrorUnprotected", job="m", kind="offsets"}', value: 1 }

  - name: the errors of one mirror last, and those of another pass
    interval: 1m
    input_series:
      - { series: 'ringfence_mirror_errors{job="m", instance="1"}', values: 2x20 }
      - { series: 'ringfence_mirror_errors{job="m", instance="2"}', values: 1x7 0 1x11 }
    promql_expr_test:
      - { expr: *firing, eval_time: 9m, exp_samples: [] }
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RingfenceMirrorErrors", job="m", instance="1"}', value: 1 }
