# Unit tests of alerts.yml: promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a cluster is down when its last broker disappears, also if another cluster is up
    interval: 1m
    input_series:
      - {series: 'milepost_ready{job="m",instance="a"}', values: 1x2 stale}
      - {series: 'milepost_ready{job="m",instance="b"}', values: 1x9 stale}
      - {series: 'milepost_ready{job="other",instance="c"}', values: 1x60}
    alert_rule_test:
      - {eval_time: 11m, alertname: MilepostClusterDown, exp_alerts: []}
      - eval_time: 13m
        alertname: MilepostClusterDown
        exp_alerts:
          - exp_labels: {severity: page, job: m}
            exp_annotations:
              summary: No broker of m is ready.
              runbook: docs/runbooks.md#milepostclusterdown
      - eval_time: 60m
        alertname: MilepostClusterDown
        exp_alerts:
          - exp_labels: {severity: page, job: m}
            exp_annotations:
              summary: No broker of m is ready.
              runbook: docs/runbooks.md#milepostclusterdown

  - name: a shard whose replicas export nothing is known from other brokers
    interval: 1m
    input_series:
      - {series: 'milepost_shard_voters{job="m",instance="a",shard="3"}', values: 3x20}
      - {series: 'milepost_shard_voters{job="m",instance="b",shard="3"}', values: 3x4 stale}
      - {series: 'milepost_shard_voters_caught_up{job="m",instance="b",shard="3"}', values: 3x4 stale}
    alert_rule_test:
      - {eval_time: 5m, alertname: MilepostShardWithoutLeader, exp_alerts: []}
      - eval_time: 7m
        alertname: MilepostShardWithoutLeader
        exp_alerts:
          - exp_labels: {severity: page, job: m, shard: "3"}
            exp_annotations:
              summary: Shard 3 has no leader with a majority of its voters.
              runbook: docs/runbooks.md#milepostshardwithoutleader

  - name: damage that one broker keeps reporting pages
    interval: 1m
    input_series:
      - {series: 'milepost_damaged_objects{job="m",instance="a"}', values: 0 1 0 0 2x10}
      - {series: 'milepost_damaged_objects{job="m",instance="b"}', values: 0x14}
    alert_rule_test:
      - {eval_time: 5m, alertname: MilepostObjectsDamaged, exp_alerts: []}
      - eval_time: 7m
        alertname: MilepostObjectsDamaged
        exp_alerts:
          - exp_labels: {severity: page, job: m}
            exp_annotations:
              summary: Objects of m are damaged or missing in the store.
              runbook: docs/runbooks.md#milepostobjectsdamaged

  - name: compaction is stalled an hour after three times its delay
    interval: 1m
    input_series:
      - {series: 'milepost_write_ahead_pointer_age_seconds{job="m",instance="a"}', values: 0+60x100}
      - {series: 'milepost_compaction_delay_max_seconds{job="m",instance="a"}', values: 600x100}
    alert_rule_test:
      - {eval_time: 90m, alertname: MilepostCompactionStalled, exp_alerts: []}
      - eval_time: 91m
        alertname: MilepostCompactionStalled
        exp_alerts:
          - exp_labels: {severity: ticket, job: m}
            exp_annotations:
              summary: Records have waited for object compaction for 1h 31m 0s.
              runbook: docs/runbooks.md#milepostcompactionstalled

  - name: a majority in one zone raises an alert if it lasts and is not a choice of the operator
    interval: 1m
    input_series:
      - {series: 'milepost_zone_dependent_shards{job="m",broker_zone="az1",cause="placement"}', values: 2x20 0x9}
      - {series: 'milepost_zone_dependent_shards{job="m",broker_zone="az2",cause="placement"}', values: 2x5 0x24}
      - {series: 'milepost_zone_dependent_shards{job="m",broker_zone="az2",cause="manual_assignment"}', values: 1x30}
      - {series: 'milepost_zone_dependent_shards{job="m",broker_zone="az3",cause="replication_factor"}', values: 1x30}
      - {series: 'milepost_zone_dependent_shards{job="small",broker_zone="az1",cause="too_few_zones"}', values: 4x30}
    alert_rule_test:
      - {eval_time: 14m, alertname: MilepostZoneHasMajority, exp_alerts: []}
      - eval_time: 16m
        alertname: MilepostZoneHasMajority
        exp_alerts:
          - exp_labels: {severity: ticket, job: m, broker_zone: az1}
            exp_annotations:
              summary: Shards lose their majority if zone az1 fails.
              runbook: docs/runbooks.md#milepostzonehasmajority
      - {eval_time: 22m, alertname: MilepostZoneHasMajority, exp_alerts: []}

  - name: a leader without a majority does not count
    interval: 1m
    input_series:
      - {series: 'milepost_shard_voters{job="m",instance="a",shard="0"}', values: 3x20}
      - {series: 'milepost_shard_voters_caught_up{job="m",instance="a",shard="0"}', values: 2x4 1x15}
    alert_rule_test:
      - {eval_time: 4m, alertname: MilepostShardWithoutLeader, exp_alerts: []}
      - eval_time: 7m
        alertname: MilepostShardWithoutLeader
        exp_alerts:
          - exp_labels: {severity: page, job: m, shard: "0"}
            exp_annotations:
              summary: Shard 0 has no leader with a majority of its voters.
              runbook: docs/runbooks.md#milepostshardwithoutleader

  - name: only shards that have lost their last spare voter are reported, and not during a short restart
    interval: 1m
    input_series:
      - {series: 'milepost_shard_voters{job="m",instance="a",shard="1"}', values: 3x20}
      - {series: 'milepost_shard_voters_caught_up{job="m",instance="a",shard="1"}', values: 3 2x2 3 2x20}
      - {series: 'milepost_shard_voters{job="m",instance="a",shard="2"}', values: 5x20}
      - {series: 'milepost_shard_voters_caught_up{job="m",instance="a",shard="2"}', values: 4x20}
      - {series: 'milepost_shard_voters{job="m",instance="a",shard="3"}', values: 1x20}
      - {series: 'milepost_shard_voters_caught_up{job="m",instance="a",shard="3"}', values: 1x20}
      - {series: 'milepost_shard_voters{job="m",instance="a",shard="4"}', values: 2x20}
      - {series: 'milepost_shard_voters_caught_up{job="m",instance="a",shard="4"}', values: 2x20}
    alert_rule_test:
      - {eval_time: 9m, alertname: MilepostShardAtMinimumMajority, exp_alerts: []}
      - eval_time: 11m
        alertname: MilepostShardAtMinimumMajority
        exp_alerts:
          - exp_labels: {severity: page, job: m, shard: "1"}
            exp_annotations:
              summary: Shard 1 loses its majority with the next failure.
              runbook: docs/runbooks.md#milepostshardatminimummajority

  - name: a cut link, a lost shard and a single replica of the offsets raise alerts
    interval: 1m
    input_series:
      - {series: 'milepost_shard_voters{job="m",instance="a",shard="1"}', values: 3x20}
      - {series: 'milepost_shard_voters_caught_up{job="m",instance="a",shard="1"}', values: 3x20}
      - {series: 'milepost_shard_spare_voters{job="m",instance="a",shard="1"}', values: 0x20}
      - {series: 'milepost_shard_lost{job="m",instance="b",shard="1"}', values: 1x20}
      - {series: 'milepost_shard_lost{job="m",instance="b",shard="2"}', values: 1x20}
      - {series: 'milepost_fragile_internal_topics{job="m",instance="a"}', values: 2x20}
    alert_rule_test:
      - eval_time: 6m
        alertname: MilepostShardAtMinimumMajority
        exp_alerts:
          - exp_labels: {severity: page, job: m, shard: "1"}
            exp_annotations:
              summary: Shard 1 loses its majority with the next failure.
              runbook: docs/runbooks.md#milepostshardatminimummajority
      - eval_time: 2m
        alertname: MilepostShardLost
        exp_alerts:
          - exp_labels: {severity: page, job: m, shard: "2"}
            exp_annotations:
              summary: Shard 2 cannot recover without a restore.
              runbook: docs/runbooks.md#milepostshardlost
      - eval_time: 16m
        alertname: MilepostCoordinatorsFragile
        exp_alerts:
          - exp_labels: {severity: ticket, job: m}
            exp_annotations:
              summary: One failed broker can stop the groups or transactions of m.
              runbook: docs/runbooks.md#milepostcoordinatorsfragile

  - name: a single failed upload does not page
    interval: 1m
    input_series:
      - {series: 'milepost_upload_failed_total{job="m",instance="a"}', values: 0 0 1x8 2+1x10}
    alert_rule_test:
      - {eval_time: 5m, alertname: MilepostUploadsFail, exp_alerts: []}
      - {eval_time: 6m, alertname: MilepostUploadsFail, exp_alerts: []}
      - eval_time: 15m
        alertname: MilepostUploadsFail
        exp_alerts:
          - exp_labels: {severity: page, job: m, instance: a}
            exp_annotations:
              summary: Uploads of a to the object store fail.
              runbook: docs/runbooks.md#milepostuploadsfail

  - name: one broker is enough to report a bucket
    interval: 1m
    input_series:
      - {series: 'milepost_zonal_bucket_available{job="m",instance="a",bucket="az1"}', values: 1x10}
      - {series: 'milepost_zonal_bucket_available{job="m",instance="a",bucket="az2"}', values: 1x10}
      - {series: 'milepost_zonal_bucket_available{job="m",instance="b",bucket="az2"}', values: 1x2 0x8}
    alert_rule_test:
      - {eval_time: 4m, alertname: MilepostZoneBucketUnreachable, exp_alerts: []}
      - eval_time: 6m
        alertname: MilepostZoneBucketUnreachable
        exp_alerts:
          - exp_labels: {severity: page, job: m, bucket: az2}
            exp_annotations:
              summary: The bucket of zone az2 is unreachable.
              runbook: docs/runbooks.md#milepostzonebucketunreachable

  - name: a full cache disk, and a large disk with much space left, raise no alert
    interval: 1m
    input_series:
      - {series: 'milepost_disk_free_bytes{job="m",instance="a",directory="data"}', values: 2000x2 500x8}
      - {series: 'milepost_disk_size_bytes{job="m",instance="a",directory="data"}', values: 10000x10}
      - {series: 'milepost_disk_free_bytes{job="m",instance="a",directory="cache"}', values: 1x10}
      - {series: 'milepost_disk_size_bytes{job="m",instance="a",directory="cache"}', values: 10000x10}
      - {series: 'milepost_disk_free_bytes{job="m",instance="b",directory="data"}', values: 50000000000x10}
      - {series: 'milepost_disk_size_bytes{job="m",instance="b",directory="data"}', values: 1000000000000x10}
    alert_rule_test:
      - {eval_time: 4m, alertname: MilepostDiskNearlyFull, exp_alerts: []}
      - eval_time: 6m
        alertname: MilepostDiskNearlyFull
        exp_alerts:
          - exp_labels: {severity: page, job: m, instance: a, directory: data}
            exp_annotations:
              summary: Only 5% of the data disk of a is free.
              runbook: docs/runbooks.md#milepostdisknearlyfull

  - name: all kinds of replicated state share one limit
    interval: 1m
    input_series:
      - {series: 'milepost_state_bytes{job="m",instance="a",kind="groups"}', values: 400x10}
      - {series: 'milepost_state_bytes{job="m",instance="a",kind="producers"}', values: 400x3 450x6}
      - {series: 'milepost_state_limit_bytes{job="m",instance="a"}', values: 1000x10}
    alert_rule_test:
      - {eval_time: 5m, alertname: MilepostStateNearlyFull, exp_alerts: []}
      - eval_time: 7m
        alertname: MilepostStateNearlyFull
        exp_alerts:
          - exp_labels: {severity: ticket, job: m, instance: a}
            exp_annotations:
              summary: The replicated state on a takes 85% of its memory.
              runbook: docs/runbooks.md#milepoststatenearlyfull

  - name: a diverged replica pages at once
    interval: 1m
    input_series:
      - {series: 'milepost_replica_diverged{job="m",instance="a",shard="0",broker="2",index="77"}', values: _ _ 1x5}
    alert_rule_test:
      - {eval_time: 1m, alertname: MilepostReplicaDiverged, exp_alerts: []}
      - eval_time: 2m
        alertname: MilepostReplicaDiverged
        exp_alerts:
          - exp_labels: {severity: page, job: m, shard: "0", broker: "2"}
            exp_annotations:
              summary: The replica of shard 0 on broker 2 differs from the others.
              runbook: docs/runbooks.md#milepostreplicadiverged

  - name: a broker that is down is reported once
    interval: 1m
    input_series:
      - {series: 'milepost_broker_alive{job="m",instance="a",broker="1"}', values: 1x20}
      - {series: 'milepost_broker_alive{job="m",instance="a",broker="3"}', values: 1 0x20}
      - {series: 'milepost_broker_alive{job="m",instance="b",broker="3"}', values: 1 0x20}
    alert_rule_test:
      - {eval_time: 10m, alertname: MilepostBrokerDown, exp_alerts: []}
      - eval_time: 12m
        alertname: MilepostBrokerDown
        exp_alerts:
          - exp_labels: {severity: ticket, job: m, broker: "3"}
            exp_annotations:
              summary: Broker 3 is registered, but does not take part in the cluster.
              runbook: docs/runbooks.md#milepostbrokerdown

  - name: a broker has ten minutes to get ready
    interval: 1m
    input_series:
      - {series: 'milepost_ready{job="m",instance="a"}', values: 0x20}
      - {series: 'milepost_ready{job="m",instance="b"}', values: 0x8 1x12}
    alert_rule_test:
      - {eval_time: 9m, alertname: MilepostBrokerNotReady, exp_alerts: []}
      - eval_time: 11m
        alertname: MilepostBrokerNotReady
        exp_alerts:
          - exp_labels: {severity: ticket, job: m, instance: a}
            exp_annotations:
              summary: The broker at a is running, but not ready.
              runbook: docs/runbooks.md#milepostbrokernotready

  - name: waiting for the budget is normal while it has saved requests
    interval: 1m
    input_series:
      - {series: 'milepost_request_budget_saved_puts{job="m",instance="a"}', values: 100x4 0x25}
      - {series: 'milepost_request_budget_wait_seconds_total{job="m",instance="a",class="regional"}', values: 0+50x30}
      - {series: 'milepost_request_budget_saved_puts{job="m",instance="b"}', values: 36000x30}
      - {series: 'milepost_request_budget_wait_seconds_total{job="m",instance="b",class="regional"}', values: 0+50x30}
    alert_rule_test:
      - {eval_time: 14m, alertname: MilepostRequestBudgetExhausted, exp_alerts: []}
      - eval_time: 20m
        alertname: MilepostRequestBudgetExhausted
        exp_alerts:
          - exp_labels: {severity: ticket, job: m, instance: a}
            exp_annotations:
              summary: The budget of PUT requests of a is used up, so producers wait longer.
              runbook: docs/runbooks.md#milepostrequestbudgetexhausted

  - name: a group that catches up raises no alert
    interval: 1m
    input_series:
      - {series: 'milepost_group_lag_seconds{job="m",group="stalled",topic="t"}', values: 0+60x30}
      - {series: 'milepost_group_lag_seconds{job="m",group="recovering",topic="t"}', values: 9000-60x30}
      - {series: 'milepost_group_lag_seconds{job="m",group="near",topic="t"}', values: 0+1x30}
    alert_rule_test:
      - {eval_time: 15m, alertname: MilepostGroupLagGrows, exp_alerts: []}
      - eval_time: 20m
        alertname: MilepostGroupLagGrows
        exp_alerts:
          - exp_labels: {severity: ticket, job: m, group: stalled, topic: t}
            exp_annotations:
              summary: Group stalled is 20m 0s behind in t.
              runbook: docs/runbooks.md#milepostgrouplaggrows

  - name: a misaligned client is reported after half an hour, unless its traffic is free
    interval: 1m
    input_series:
      - {series: 'milepost_cost_dollars_total{job="m",kind="cross_zone"}', values: 0+1x60}
      - {series: 'milepost_cost_dollars_total{job="free",kind="cross_zone"}', values: 0x60}
      - {series: 'milepost_misaligned_clients{job="free",instance="a"}', values: 1x60}
      - {series: 'milepost_misaligned_clients{job="m",instance="a"}', values: 0x60}
      - {series: 'milepost_misaligned_clients{job="m",instance="b"}', values: 0 1x40 0x20}
    alert_rule_test:
      - {eval_time: 30m, alertname: MilepostClientsCrossZones, exp_alerts: []}
      - eval_time: 32m
        alertname: MilepostClientsCrossZones
        exp_alerts:
          - exp_labels: {severity: ticket, job: m}
            exp_annotations:
              summary: Clients of m use brokers in other zones, or have no zone.
              runbook: docs/runbooks.md#milepostclientscrosszones
      - {eval_time: 45m, alertname: MilepostClientsCrossZones, exp_alerts: []}

  - name: a producer that its window limits for some minutes raises no alert
    interval: 1m
    input_series:
      - {series: 'milepost_window_limited_producers{job="m",instance="a",cause="full_batches"}', values: 1x9 0 1x20}
    alert_rule_test:
      - {eval_time: 20m, alertname: MilepostProducersLimited, exp_alerts: []}
      - eval_time: 27m
        alertname: MilepostProducersLimited
        exp_alerts:
          - exp_labels: {severity: ticket, job: m}
            exp_annotations:
              summary: Producers of m cannot send faster with their settings.
              runbook: docs/runbooks.md#milepostproducerslimited

  - name: a risk of all brokers is one alert, and a change of the archive key may take an hour
    interval: 1m
    input_series:
      - {series: 'milepost_restore_risks{job="m",instance="a",kind="store_in_one_zone"}', values: 1x20}
      - {series: 'milepost_restore_risks{job="m",instance="b",kind="store_in_one_zone"}', values: 1x20}
      - {series: 'milepost_archive_key_info{job="m",instance="a",key="01"}', values: 1x70}
      - {series: 'milepost_archive_key_info{job="m",instance="b",key="none"}', values: 1x70}
      - {series: 'milepost_archive_key_info{job="other",instance="c",key="02"}', values: 1x70}
    alert_rule_test:
      - eval_time: 16m
        alertname: MilepostRestoreAtRisk
        exp_alerts:
          - exp_labels: {severity: ticket, job: m, kind: store_in_one_zone}
            exp_annotations:
              summary: A restore of m is at risk (store_in_one_zone).
              runbook: docs/runbooks.md#milepostrestoreatrisk
      - {eval_time: 59m, alertname: MilepostArchiveKeysDiffer, exp_alerts: []}
      - eval_time: 61m
        alertname: MilepostArchiveKeysDiffer
        exp_alerts:
          - exp_labels: {severity: ticket, job: m}
            exp_annotations:
              summary: The brokers of m would encrypt the log archive with different keys.
              runbook: docs/runbooks.md#milepostarchivekeysdiffer

  - name: an upgrade may take a day
    interval: 5m
    input_series:
      - {series: 'milepost_build_info{job="m",instance="a",version="0.1.0",commit="x"}', values: 1x400}
      - {series: 'milepost_build_info{job="m",instance="b",version="0.1.0",commit="x"}', values: 1x11 stale}
      - {series: 'milepost_build_info{job="m",instance="b",version="0.2.0",commit="y"}', values: _x12 1x388}
    alert_rule_test:
      - {eval_time: 24h, alertname: MilepostVersionsDiffer, exp_alerts: []}
      - eval_time: 26h
        alertname: MilepostVersionsDiffer
        exp_alerts:
          - exp_labels: {severity: ticket, job: m}
            exp_annotations:
              summary: The brokers of m have 2 different versions.
              runbook: docs/runbooks.md#milepostversionsdiffer

  - name: repeated failures of log cleaning and an undecodable batch count, but a single failure does not
    interval: 5m
    input_series:
      - {series: 'milepost_lifecycle_jobs_total{job="m",instance="a",kind="cleaning",result="failed"}', values: 0+1x40}
      - {series: 'milepost_cleaning_undecodable_batches_total{job="m",instance="b"}', values: 0x12 1x20}
      - {series: 'milepost_lifecycle_jobs_total{job="m",instance="c",kind="cleaning",result="failed"}', values: 0 1x40}
    alert_rule_test:
      - {eval_time: 55m, alertname: MilepostLogCleaningFails, exp_alerts: []}
      - eval_time: 70m
        alertname: MilepostLogCleaningFails
        exp_alerts:
          - exp_labels: {severity: ticket, job: m, instance: a}
            exp_annotations:
              summary: Broker a cannot clean a partition of a compacted topic.
              runbook: docs/runbooks.md#milepostlogcleaningfails
          - exp_labels: {severity: ticket, job: m, instance: b}
            exp_annotations:
              summary: Broker b cannot clean a partition of a compacted topic.
              runbook: docs/runbooks.md#milepostlogcleaningfails

  - name: the archive is stalled while the lag of the controller is above a minute
    interval: 1m
    input_series:
      - {series: 'milepost_archive_lag_seconds{job="m",instance="controller"}', values: 0 60 120 0}
      - {series: 'milepost_archive_lag_seconds{job="m",instance="b"}', values: 0x3}
      - {series: 'milepost_archive_lag_seconds{job="other",instance="c"}', values: 2x3}
    alert_rule_test:
      - {eval_time: 1m, alertname: MilepostArchiveStalled, exp_alerts: []}
      - eval_time: 2m
        alertname: MilepostArchiveStalled
        exp_alerts:
          - exp_labels: {severity: page, job: m}
            exp_annotations:
              summary: The log archive is 2m 0s behind.
              runbook: docs/runbooks.md#milepostarchivestalled
      - {eval_time: 3m, alertname: MilepostArchiveStalled, exp_alerts: []}

  - name: a rehearsal fails, succeeds, and is then overdue
    interval: 1m
    input_series:
      - {series: 'milepost_archive_rehearsal_failed{job="m",instance="a"}', values: 1x20 0x70}
      - {series: 'milepost_archive_rehearsal_timestamp_seconds{job="m",instance="a"}', values: 0x90}
      - {series: 'milepost_gc_interval_seconds{job="m",instance="a"}', values: 60x90}
    alert_rule_test:
      - {eval_time: 60m, alertname: MilepostRehearsalFails, exp_alerts: []}
      - eval_time: 20m
        alertname: MilepostRehearsalFails
        exp_alerts:
          - exp_labels: {severity: ticket, job: m}
            exp_annotations:
              summary: The rehearsal of a restore has failed, or is overdue.
              runbook: docs/runbooks.md#milepostrehearsalfails
      - eval_time: 90m
        alertname: MilepostRehearsalFails
        exp_alerts:
          - exp_labels: {severity: ticket, job: m}
            exp_annotations:
              summary: The rehearsal of a restore has failed, or is overdue.
              runbook: docs/runbooks.md#milepostrehearsalfails

  - name: erasure is late on a broker whose passes do not end
    interval: 1m
    input_series:
      - {series: 'milepost_erase_interval_seconds{job="m",instance="a"}', values: 3600x180}
      - {series: 'milepost_compaction_delay_max_seconds{job="m",instance="a"}', values: 600x180}
      - {series: 'milepost_erasure_age_seconds{job="m",instance="a"}', values: 0+60x180}
      - {series: 'milepost_erase_interval_seconds{job="m",instance="disabled"}', values: 0x180}
      - {series: 'milepost_compaction_delay_max_seconds{job="m",instance="disabled"}', values: 600x180}
      - {series: 'milepost_erasure_age_seconds{job="m",instance="disabled"}', values: 0x180}
    alert_rule_test:
      - {eval_time: 145m, alertname: MilepostErasureLate, exp_alerts: []}
      - eval_time: 155m
        alertname: MilepostErasureLate
        exp_alerts:
          - exp_labels: {severity: ticket, job: m, instance: a}
            exp_annotations:
              summary: Records that were deleted 2h 35m 0s ago may still be in the bucket.
              runbook: docs/runbooks.md#mileposterasurelate

  - name: the latest garbage collection of any broker counts
    interval: 1m
    input_series:
      - {series: 'milepost_gc_interval_seconds{job="m",instance="a"}', values: 600x90}
      - {series: 'process_start_time_seconds{job="m",instance="a"}', values: 0x90}
      - {series: 'milepost_gc_cycle_age_seconds{job="m",instance="a"}', values: 9000+60x90}
      - {series: 'milepost_gc_cycle_age_seconds{job="m",instance="b"}', values: 0+60x90}
    alert_rule_test:
      - {eval_time: 45m, alertname: MilepostGarbageCollectionLate, exp_alerts: []}
      - eval_time: 50m
        alertname: MilepostGarbageCollectionLate
        exp_alerts:
          - exp_labels: {severity: ticket, job: m}
            exp_annotations:
              summary: No garbage collection has been completed for 50m 0s.
              runbook: docs/runbooks.md#milepostgarbagecollectionlate

  - name: garbage collection is late if it has never been completed
    interval: 1m
    input_series:
      - {series: 'milepost_gc_interval_seconds{job="m",instance="a"}', values: 600x90}
      - {series: 'process_start_time_seconds{job="m",instance="a"}', values: 0x90}
      - {series: 'process_start_time_seconds{job="other",instance="c"}', values: 0x90}
    alert_rule_test:
      - {eval_time: 45m, alertname: MilepostGarbageCollectionLate, exp_alerts: []}
      - eval_time: 50m
        alertname: MilepostGarbageCollectionLate
        exp_alerts:
          - exp_labels: {severity: ticket, job: m}
            exp_annotations:
              summary: No garbage collection has been completed for 50m 0s.
              runbook: docs/runbooks.md#milepostgarbagecollectionlate

  - name: a conflict that the controller reports pages at once
    interval: 1m
    input_series:
      - {series: 'milepost_bucket_conflict{job="m",instance="a"}', values: 0 0 1}
      - {series: 'milepost_bucket_conflict{job="m",instance="b"}', values: 0 0 0}
    alert_rule_test:
      - {eval_time: 1m, alertname: MilepostBucketConflict, exp_alerts: []}
      - eval_time: 2m
        alertname: MilepostBucketConflict
        exp_alerts:
          - exp_labels: {severity: page, job: m}
            exp_annotations:
              summary: Two copies of the cluster have used its bucket.
              runbook: docs/runbooks.md#milepostbucketconflict

  - name: an expiration rule that one broker sees pages at once
    interval: 1m
    input_series:
      - {series: 'milepost_store_expiration_rule{job="m",instance="a",bucket="az1"}', values: 0 0 1}
      - {series: 'milepost_store_expiration_rule{job="m",instance="b",bucket="az1"}', values: 0 0 0}
      - {series: 'milepost_store_expiration_rule{job="m",instance="a",bucket="az2"}', values: 0 0 0}
    alert_rule_test:
      - {eval_time: 1m, alertname: MilepostBucketExpiresObjects, exp_alerts: []}
      - eval_time: 2m
        alertname: MilepostBucketExpiresObjects
        exp_alerts:
          - exp_labels: {severity: page, job: m, bucket: az1}
            exp_annotations:
              summary: An expiration rule of the bucket az1 will delete objects of the cluster.
              runbook: docs/runbooks.md#milepostbucketexpiresobjects

  - name: the cost of all brokers is compared with the plan, if there is one
    interval: 5m
    input_series:
      - {series: 'milepost_cost_dollars_total{job="m",instance="a",topic="t",kind="put"}', values: 0+1x120}
      - {series: 'milepost_cost_dollars_total{job="m",instance="b",topic="t",kind="put"}', values: 0+1x120}
      - {series: 'milepost_cost_plan_dollars_per_month{job="m",instance="a"}', values: 10000x120}
      - {series: 'milepost_cost_dollars_total{job="other",topic="t",kind="put"}', values: 0+1x120}
      - {series: 'milepost_cost_plan_dollars_per_month{job="other"}', values: 0x120}
    alert_rule_test:
      - {eval_time: 3h, alertname: MilepostCostAbovePlan, exp_alerts: []}
      - eval_time: 8h
        alertname: MilepostCostAbovePlan
        exp_alerts:
          - exp_labels: {severity: ticket, job: m}
            exp_annotations:
              summary: At its current rate the cluster costs $17520 a month, more than planned.
              runbook: docs/runbooks.md#milepostcostaboveplan

  - name: a certificate is reported 14 days before it expires, but not a new one for two days
    interval: 1m
    input_series:
      - {series: 'milepost_certificate_not_after_seconds{job="m",instance="a",listener="SSL"}', values: 1210200x30}
      - {series: 'milepost_certificate_not_before_seconds{job="m",instance="a",listener="SSL"}', values: -9000000x30}
      - {series: 'milepost_certificate_not_after_seconds{job="m",instance="b",listener="SSL"}', values: 172800x30}
      - {series: 'milepost_certificate_not_before_seconds{job="m",instance="b",listener="SSL"}', values: 0x30}
    alert_rule_test:
      - {eval_time: 15m, alertname: MilepostCertificateExpiresSoon, exp_alerts: []}
      - eval_time: 25m
        alertname: MilepostCertificateExpiresSoon
        exp_alerts:
          - exp_labels: {severity: ticket, job: m, instance: a, listener: SSL}
            exp_annotations:
              summary: The certificate of listener SSL at a expires soon.
              runbook: docs/runbooks.md#milepostcertificateexpiressoon

  - name: a segment that stays on disk pages, a short outage of the store does not
    interval: 1m
    input_series:
      - {series: 'milepost_journal_oldest_segment_seconds{job="m",instance="a"}', values: 1 30 1 20+60x5 1x5}
      - {series: 'milepost_journal_oldest_segment_seconds{job="m",instance="b"}', values: 1x14}
    alert_rule_test:
      - {eval_time: 4m, alertname: MilepostJournalSegmentOld, exp_alerts: []}
      - eval_time: 6m
        alertname: MilepostJournalSegmentOld
        exp_alerts:
          - exp_labels: {severity: page, job: m, instance: a}
            exp_annotations:
              summary: Acknowledged records on a do not reach the bucket.
              runbook: docs/runbooks.md#milepostjournalsegmentold
      - {eval_time: 11m, alertname: MilepostJournalSegmentOld, exp_alerts: []}

  - name: a damaged journal file pages until it is removed
    interval: 1m
    input_series:
      - {series: 'milepost_journal_damaged_files{job="m",instance="a"}', values: 1 0 1x5 0x5}
      - {series: 'milepost_journal_damaged_files{job="m",instance="b"}', values: 0x13}
    alert_rule_test:
      - {eval_time: 2m, alertname: MilepostJournalFileDamaged, exp_alerts: []}
      - eval_time: 4m
        alertname: MilepostJournalFileDamaged
        exp_alerts:
          - exp_labels: {severity: page, job: m, instance: a}
            exp_annotations:
              summary: A journal file of a is damaged or cannot be read.
              runbook: docs/runbooks.md#milepostjournalfiledamaged
      - {eval_time: 10m, alertname: MilepostJournalFileDamaged, exp_alerts: []}

  - name: lasting fallbacks of the journal are reported, those of a restart are not
    interval: 1m
    input_series:
      - {series: 'milepost_journal_fallbacks_total{job="m",instance="a"}', values: 0+100x25 2500x15}
      - {series: 'milepost_journal_fallbacks_total{job="m",instance="b"}', values: 0 0 0 50x38}
    alert_rule_test:
      - {eval_time: 10m, alertname: MilepostJournalFallsBack, exp_alerts: []}
      - eval_time: 20m
        alertname: MilepostJournalFallsBack
        exp_alerts:
          - exp_labels: {severity: ticket, job: m, instance: a}
            exp_annotations:
              summary: Journal topics use the bucket on a, so producers wait longer.
              runbook: docs/runbooks.md#milepostjournalfallsback
      - {eval_time: 35m, alertname: MilepostJournalFallsBack, exp_alerts: []}

  - name: lost early records are reported for an hour, a reset of the counter is not
    interval: 1m
    input_series:
      - {series: 'milepost_early_records_lost_total{job="m",instance="a"}', values: 0 0 0 7x70}
      - {series: 'milepost_early_records_lost_total{job="m",instance="b"}', values: 5 5 0x70}
    alert_rule_test:
      - {eval_time: 2m, alertname: MilepostEarlyRecordsLost, exp_alerts: []}
      - eval_time: 4m
        alertname: MilepostEarlyRecordsLost
        exp_alerts:
          - exp_labels: {severity: ticket, job: m, instance: a}
            exp_annotations:
              summary: Records that a acknowledged early may be lost.
              runbook: docs/runbooks.md#milepostearlyrecordslost
      - {eval_time: 70m, alertname: MilepostEarlyRecordsLost, exp_alerts: []}

  - name: failed topics and late writes are reported also while the mirror is paused
    interval: 1m
    input_series:
      - {series: 'milepost_mirror_paused{job="m",instance="a",mirror="old"}', values: 1x10}
      - {series: 'milepost_mirror_topics{job="m",instance="a",mirror="old",state="failed"}', values: 0 0 2x3 0x5}
      - {series: 'milepost_mirror_topics{job="m",instance="a",mirror="old",state="paused"}', values: 5x10}
      - {series: 'milepost_mirror_late_records{job="m",instance="a",mirror="old"}', values: 0 0 7x3 stale}
    alert_rule_test:
      - {eval_time: 1m, alertname: MilepostMirrorTopicFailed, exp_alerts: []}
      - {eval_time: 1m, alertname: MilepostMirrorLateWrites, exp_alerts: []}
      - eval_time: 3m
        alertname: MilepostMirrorTopicFailed
        exp_alerts:
          - exp_labels: {severity: ticket, job: m, mirror: old}
            exp_annotations:
              summary: Mirror old has failed to copy 2 of its topics.
              runbook: docs/runbooks.md#milepostmirrortopicfailed
      - eval_time: 3m
        alertname: MilepostMirrorLateWrites
        exp_alerts:
          - exp_labels: {severity: page, job: m, mirror: old}
            exp_annotations:
              summary: The source of mirror old has records after the end of promoted topics.
              runbook: docs/runbooks.md#milepostmirrorlatewrites
      - {eval_time: 8m, alertname: MilepostMirrorTopicFailed, exp_alerts: []}
      - {eval_time: 8m, alertname: MilepostMirrorLateWrites, exp_alerts: []}

  - name: an unreachable source and old group offsets are reported unless the mirror is paused
    interval: 1m
    input_series:
      - {series: 'milepost_mirror_paused{job="m",instance="a",mirror="old"}', values: 0x80}
      - {series: 'milepost_mirror_paused{job="m",instance="a",mirror="paused"}', values: 1x80}
      - {series: 'milepost_mirror_poll_age_seconds{job="m",instance="a",mirror="old"}', values: 0+60x20 2x5}
      - {series: 'milepost_mirror_poll_age_seconds{job="m",instance="a",mirror="paused"}', values: 0+60x20 2x5}
      - {series: 'milepost_mirror_group_offsets_age_seconds{job="m",instance="a",mirror="old"}', values: 0+60x20 2x5}
      - {series: 'milepost_mirror_group_offsets_age_seconds{job="m",instance="a",mirror="paused"}', values: 0+60x20 2x5}
    alert_rule_test:
      - {eval_time: 5m, alertname: MilepostMirrorSourceUnreachable, exp_alerts: []}
      - eval_time: 6m
        alertname: MilepostMirrorSourceUnreachable
        exp_alerts:
          - exp_labels: {severity: ticket, job: m, mirror: old}
            exp_annotations:
              summary: Mirror old has not reached its source for 6m 0s.
              runbook: docs/runbooks.md#milepostmirrorsourceunreachable
      - {eval_time: 15m, alertname: MilepostMirrorGroupOffsetsOld, exp_alerts: []}
      - eval_time: 17m
        alertname: MilepostMirrorGroupOffsetsOld
        exp_alerts:
          - exp_labels: {severity: ticket, job: m, mirror: old}
            exp_annotations:
              summary: The group offsets of mirror old are 17m 0s old.
              runbook: docs/runbooks.md#milepostmirrorgroupoffsetsold
      - {eval_time: 22m, alertname: MilepostMirrorSourceUnreachable, exp_alerts: []}
      - {eval_time: 22m, alertname: MilepostMirrorGroupOffsetsOld, exp_alerts: []}

  - name: a backlog that shrinks is not reported, but one that stays or grows is, and so is the lag of other topics
    interval: 1m
    input_series:
      - {series: 'milepost_mirror_paused{job="m",instance="a",mirror="paused"}', values: 1x80}
      - {series: 'milepost_mirror_lag_seconds{job="m",instance="a",mirror="first",backlog="yes"}', values: 0+60x40}
      - {series: 'milepost_mirror_lag_records{job="m",instance="a",mirror="first",backlog="yes"}', values: 9000-100x40}
      - {series: 'milepost_mirror_lag_seconds{job="m",instance="a",mirror="stuck",backlog="yes"}', values: 0+60x40}
      - {series: 'milepost_mirror_lag_records{job="m",instance="a",mirror="stuck",backlog="yes"}', values: 9000x40}
      - {series: 'milepost_mirror_lag_seconds{job="m",instance="a",mirror="slow",backlog="yes"}', values: 0+60x40}
      - {series: 'milepost_mirror_lag_records{job="m",instance="a",mirror="slow",backlog="yes"}', values: 9000+100x40}
      - {series: 'milepost_mirror_lag_seconds{job="m",instance="a",mirror="paused",backlog="yes"}', values: 0+60x40}
      - {series: 'milepost_mirror_lag_records{job="m",instance="a",mirror="paused",backlog="yes"}', values: 9000x40}
      - {series: 'milepost_mirror_lag_seconds{job="m",instance="a",mirror="old",backlog="no"}', values: 0+60x40}
      - {series: 'milepost_mirror_lag_records{job="m",instance="a",mirror="old",backlog="yes"}', values: 9000-100x40}
      - {series: 'milepost_mirror_lag_seconds{job="m",instance="a",mirror="first",backlog="no"}', values: 3x40}
    alert_rule_test:
      - {eval_time: 15m, alertname: MilepostMirrorLags, exp_alerts: []}
      - eval_time: 30m
        alertname: MilepostMirrorLags
        exp_alerts:
          - exp_labels: {severity: ticket, job: m, mirror: stuck}
            exp_annotations:
              summary: Mirror stuck is 30m 0s behind, and does not catch up.
              runbook: docs/runbooks.md#milepostmirrorlags
          - exp_labels: {severity: ticket, job: m, mirror: slow}
            exp_annotations:
              summary: Mirror slow is 30m 0s behind, and does not catch up.
              runbook: docs/runbooks.md#milepostmirrorlags
          - exp_labels: {severity: ticket, job: m, mirror: old}
            exp_annotations:
              summary: Mirror old is 30m 0s behind, and does not catch up.
              runbook: docs/runbooks.md#milepostmirrorlags

  - name: lasting problems of a mirror are reported, even if they move to another broker
    interval: 1m
    input_series:
      - {series: 'milepost_mirror_paused{job="m",instance="a",mirror="old"}', values: 0x80}
      - {series: 'milepost_mirror_paused{job="m",instance="a",mirror="paused"}', values: 1x80}
      - {series: 'milepost_mirror_problems{job="m",instance="a",mirror="old"}', values: 1 1 0 0 1x8 0x15}
      - {series: 'milepost_mirror_problems{job="m",instance="b",mirror="old"}', values: 0x11 2x10 0x5}
      - {series: 'milepost_mirror_problems{job="m",instance="a",mirror="paused"}', values: 1x30}
    alert_rule_test:
      - {eval_time: 17m, alertname: MilepostMirrorHasProblems, exp_alerts: []}
      - eval_time: 20m
        alertname: MilepostMirrorHasProblems
        exp_alerts:
          - exp_labels: {severity: ticket, job: m, mirror: old}
            exp_annotations:
              summary: Mirror old has had problems for 15 minutes.
              runbook: docs/runbooks.md#milepostmirrorhasproblems
      - {eval_time: 25m, alertname: MilepostMirrorHasProblems, exp_alerts: []}

  - name: skipped records are reported for an hour, the deletion of a topic is not
    interval: 1m
    input_series:
      - {series: 'milepost_mirror_paused{job="m",instance="a",mirror="old"}', values: 0x80}
      - {series: 'milepost_mirror_paused{job="m",instance="a",mirror="paused"}', values: 1x80}
      - {series: 'milepost_mirror_skipped_records{job="m",instance="a",mirror="old"}', values: 0 0 0 7x75}
      - {series: 'milepost_mirror_skipped_records{job="m",instance="b",mirror="old"}', values: 9 5x77}
      - {series: 'milepost_mirror_skipped_records{job="m",instance="a",mirror="paused"}', values: 0 0 0 7x75}
    alert_rule_test:
      - {eval_time: 2m, alertname: MilepostMirrorSkippedRecords, exp_alerts: []}
      - eval_time: 4m
        alertname: MilepostMirrorSkippedRecords
        exp_alerts:
          - exp_labels: {severity: ticket, job: m, mirror: old}
            exp_annotations:
              summary: The source of mirror old deleted 7 records before they were copied.
              runbook: docs/runbooks.md#milepostmirrorskippedrecords
      - {eval_time: 70m, alertname: MilepostMirrorSkippedRecords, exp_alerts: []}

  - name: an impaired broker is named once, also if it cannot report that itself
    interval: 1m
    input_series:
      - {series: 'milepost_broker_impaired{job="m",instance="a",broker="3",broker_zone="az3",cause="link"}', values: 1x5}
      - {series: 'milepost_broker_impaired{job="m",instance="b",broker="3",broker_zone="az3",cause="link"}', values: 1x5}
    alert_rule_test:
      - {eval_time: 2m, alertname: MilepostBrokerImpaired, exp_alerts: []}
      - eval_time: 4m
        alertname: MilepostBrokerImpaired
        exp_alerts:
          - exp_labels: {severity: ticket, job: m, broker: "3", broker_zone: az3, cause: link}
            exp_annotations:
              summary: Broker 3 is impaired (link). Clients of az3 may pay for traffic between zones.
              runbook: docs/runbooks.md#milepostbrokerimpaired

  - name: dead letters that fail for minutes
    interval: 1m
    input_series:
      - {series: 'milepost_dead_letter_stalls{job="m",instance="a"}', values: 1 0 1x8}
    alert_rule_test:
      - {eval_time: 6m, alertname: MilepostDeadLettersStalled, exp_alerts: []}
      - eval_time: 8m
        alertname: MilepostDeadLettersStalled
        exp_alerts:
          - exp_labels: {severity: ticket, job: m, instance: a}
            exp_annotations:
              summary: a cannot write the dead letters of a share group.
              runbook: docs/runbooks.md#milepostdeadlettersstalled
