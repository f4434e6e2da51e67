# Alert rules for Prometheus. The brokers of one cluster are the targets with the same labels `job` and, if there is one,
# `namespace`. docs/runbooks.md has a section for each alert, and alerts_test.yml has their unit tests.
groups:
  - name: milepost-page
    rules:
      # Brokers that are down export nothing, so the rule looks for jobs that had brokers in the last day.
      - alert: MilepostClusterDown
        expr: |
          count by (namespace, job) (max_over_time(milepost_ready[1d]))
          unless count by (namespace, job) (milepost_ready == 1)
        for: 2m
        labels: {severity: page}
        annotations:
          summary: No broker of {{ $labels.job }} is ready.
          runbook: docs/runbooks.md#milepostclusterdown

      # Every broker exports the voters of all shards, but only the leader exports how many are caught up.
      - alert: MilepostShardWithoutLeader
        expr: |
          max by (namespace, job, shard) (milepost_shard_voters)
          unless on (namespace, job, shard) (milepost_shard_voters_caught_up > milepost_shard_voters / 2)
        for: 1m
        labels: {severity: page}
        annotations:
          summary: Shard {{ $labels.shard }} has no leader with a majority of its voters.
          runbook: docs/runbooks.md#milepostshardwithoutleader

      - alert: MilepostShardLost
        expr: |
          max by (namespace, job, shard) (milepost_shard_lost) == 1
          unless on (namespace, job, shard) milepost_shard_voters_caught_up
        for: 1m
        labels: {severity: page}
        annotations:
          summary: Shard {{ $labels.shard }} cannot recover without a restore.
          runbook: docs/runbooks.md#milepostshardlost

      - alert: MilepostCoordinatorsFragile
        expr: max by (namespace, job) (milepost_fragile_internal_topics) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: One failed broker can stop the groups or transactions of {{ $labels.job }}.
          runbook: docs/runbooks.md#milepostcoordinatorsfragile

      # The second condition knows cut links, hanging disks and moves. Brokers up to 0.2.1 have only the first.
      # Shards with one or two voters never tolerate a failure. They raise no alert while all voters are caught up.
      - alert: MilepostShardAtMinimumMajority
        expr: |
          min by (namespace, job, shard) (
            (milepost_shard_voters_caught_up < milepost_shard_voters) == floor(milepost_shard_voters / 2) + 1
            or milepost_shard_spare_voters == 0 and milepost_shard_voters >= 3
              and milepost_shard_voters_caught_up > milepost_shard_voters / 2
          )
        for: 5m
        labels: {severity: page}
        annotations:
          summary: Shard {{ $labels.shard }} loses its majority with the next failure.
          runbook: docs/runbooks.md#milepostshardatminimummajority

      # An upload fails after all its retries. A single failure does not last long enough for the alert.
      - alert: MilepostUploadsFail
        expr: increase(milepost_upload_failed_total[2m]) > 0
        for: 3m
        labels: {severity: page}
        annotations:
          summary: Uploads of {{ $labels.instance }} to the object store fail.
          runbook: docs/runbooks.md#milepostuploadsfail

      # Only the controller has a lag. Without one, MilepostShardWithoutLeader fires.
      - alert: MilepostArchiveStalled
        expr: max by (namespace, job) (milepost_archive_lag_seconds) > 60
        labels: {severity: page}
        annotations:
          summary: The log archive is {{ $value | humanizeDuration }} behind.
          runbook: docs/runbooks.md#milepostarchivestalled

      # Damaged objects of the archive are replaced well within this time.
      - alert: MilepostRehearsalFails
        expr: |
          max by (namespace, job) (
            milepost_archive_rehearsal_failed == 1
            or time() - milepost_archive_rehearsal_timestamp_seconds > 6 * milepost_gc_interval_seconds + 3600
          )
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: The rehearsal of a restore has failed, or is overdue.
          runbook: docs/runbooks.md#milepostrehearsalfails

      - alert: MilepostZoneBucketUnreachable
        expr: min by (namespace, job, bucket) (milepost_zonal_bucket_available) == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: The bucket of zone {{ $labels.bucket }} is unreachable.
          runbook: docs/runbooks.md#milepostzonebucketunreachable

      - alert: MilepostDiskNearlyFull
        expr: |
          milepost_disk_free_bytes{directory="data"} / milepost_disk_size_bytes < 0.1
          and milepost_disk_free_bytes < 10e9
        for: 2m
        labels: {severity: page}
        annotations:
          summary: Only {{ $value | humanizePercentage }} of the data disk of {{ $labels.instance }} is free.
          runbook: docs/runbooks.md#milepostdisknearlyfull

      - alert: MilepostReplicaDiverged
        expr: max by (namespace, job, shard, broker) (milepost_replica_diverged) == 1
        labels: {severity: page}
        annotations:
          summary: The replica of shard {{ $labels.shard }} on broker {{ $labels.broker }} differs from the others.
          runbook: docs/runbooks.md#milepostreplicadiverged

      - alert: MilepostObjectsDamaged
        expr: max by (namespace, job) (milepost_damaged_objects) > 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: Objects of {{ $labels.job }} are damaged or missing in the store.
          runbook: docs/runbooks.md#milepostobjectsdamaged

      # A segment is usually stored after a second.
      - alert: MilepostJournalSegmentOld
        expr: milepost_journal_oldest_segment_seconds > 10
        for: 2m
        labels: {severity: page}
        annotations:
          summary: Acknowledged records on {{ $labels.instance }} do not reach the bucket.
          runbook: docs/runbooks.md#milepostjournalsegmentold

      # A starting broker counts its files until it has read them.
      - alert: MilepostJournalFileDamaged
        expr: milepost_journal_damaged_files > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: A journal file of {{ $labels.instance }} is damaged or cannot be read.
          runbook: docs/runbooks.md#milepostjournalfiledamaged

      - alert: MilepostCompactionStalled
        expr: |
          max by (namespace, job) (milepost_write_ahead_pointer_age_seconds)
          > 3 * max by (namespace, job) (milepost_compaction_delay_max_seconds)
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: Records have waited for object compaction for {{ $value | humanizeDuration }}.
          runbook: docs/runbooks.md#milepostcompactionstalled

  - name: milepost-ticket
    rules:
      # Reported by the other brokers.
      - alert: MilepostBrokerDown
        expr: min by (namespace, job, broker) (milepost_broker_alive) == 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: Broker {{ $labels.broker }} is registered, but does not take part in the cluster.
          runbook: docs/runbooks.md#milepostbrokerdown

      - alert: MilepostBrokerImpaired
        expr: max by (namespace, job, broker, broker_zone, cause) (milepost_broker_impaired) > 0
        for: 3m
        labels: {severity: ticket}
        annotations:
          summary: Broker {{ $labels.broker }} is impaired ({{ $labels.cause }}). Clients of {{ $labels.broker_zone }} may pay for traffic between zones.
          runbook: docs/runbooks.md#milepostbrokerimpaired

      - alert: MilepostDeadLettersStalled
        expr: milepost_dead_letter_stalls > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} cannot write the dead letters of a share group."
          runbook: docs/runbooks.md#milepostdeadlettersstalled

      # The other causes are choices of the operator.
      - alert: MilepostZoneHasMajority
        expr: max by (namespace, job, broker_zone) (milepost_zone_dependent_shards{cause="placement"}) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: Shards lose their majority if zone {{ $labels.broker_zone }} fails.
          runbook: docs/runbooks.md#milepostzonehasmajority

      - alert: MilepostRestoreAtRisk
        expr: max by (namespace, job, kind) (milepost_restore_risks) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: A restore of {{ $labels.job }} is at risk ({{ $labels.kind }}).
          runbook: docs/runbooks.md#milepostrestoreatrisk

      - alert: MilepostArchiveKeysDiffer
        expr: count by (namespace, job) (count by (namespace, job, key) (milepost_archive_key_info)) > 1
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: The brokers of {{ $labels.job }} would encrypt the log archive with different keys.
          runbook: docs/runbooks.md#milepostarchivekeysdiffer

      - alert: MilepostBrokerNotReady
        expr: milepost_ready == 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: The broker at {{ $labels.instance }} is running, but not ready.
          runbook: docs/runbooks.md#milepostbrokernotready

      - alert: MilepostStateNearlyFull
        expr: sum without (kind) (milepost_state_bytes) / milepost_state_limit_bytes > 0.8
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: The replicated state on {{ $labels.instance }} takes {{ $value | humanizePercentage }} of its memory.
          runbook: docs/runbooks.md#milepoststatenearlyfull

      # Waits alone are normal: under load, the budget sets the time between two objects.
      - alert: MilepostRequestBudgetExhausted
        expr: |
          max_over_time(milepost_request_budget_saved_puts[1m]) < 2
          and on (namespace, job, instance) rate(milepost_request_budget_wait_seconds_total[5m]) > 0.1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: The budget of PUT requests of {{ $labels.instance }} is used up, so producers wait longer.
          runbook: docs/runbooks.md#milepostrequestbudgetexhausted

      - alert: MilepostGroupLagGrows
        expr: |
          max by (namespace, job, group, topic) (
            milepost_group_lag_seconds > 5 * 60 and delta(milepost_group_lag_seconds[10m]) > 0
          )
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: Group {{ $labels.group }} is {{ $value | humanizeDuration }} behind in {{ $labels.topic }}.
          runbook: docs/runbooks.md#milepostgrouplaggrows

      - alert: MilepostClientsCrossZones
        expr: |
          sum by (namespace, job) (milepost_misaligned_clients) > 0
          unless sum by (namespace, job) (milepost_cost_dollars_total{kind=~"cross_zone.*"}) == 0
        for: 30m
        labels: {severity: ticket}
        annotations:
          summary: Clients of {{ $labels.job }} use brokers in other zones, or have no zone.
          runbook: docs/runbooks.md#milepostclientscrosszones

      - alert: MilepostProducersLimited
        expr: sum by (namespace, job) (milepost_window_limited_producers) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: Producers of {{ $labels.job }} cannot send faster with their settings.
          runbook: docs/runbooks.md#milepostproducerslimited

      - alert: MilepostVersionsDiffer
        expr: count by (namespace, job) (count by (namespace, job, version, commit) (milepost_build_info)) > 1
        for: 1d
        labels: {severity: ticket}
        annotations:
          summary: The brokers of {{ $labels.job }} have {{ $value }} different versions.
          runbook: docs/runbooks.md#milepostversionsdiffer

      # A failed partition is tried again every 5 minutes. Single failures follow changes of the leader.
      - alert: MilepostLogCleaningFails
        expr: |
          increase(milepost_cleaning_undecodable_batches_total[6h]) > 0
          or sum without (kind, result) (
            increase(milepost_lifecycle_jobs_total{kind="cleaning",result="failed"}[30m]) > 0
            and increase(milepost_lifecycle_jobs_total{kind="cleaning",result="failed"}[30m] offset 30m) > 0
            and increase(milepost_lifecycle_jobs_total{kind="cleaning",result="failed"}[30m] offset 1h) > 0
          )
        labels: {severity: ticket}
        annotations:
          summary: Broker {{ $labels.instance }} cannot clean a partition of a compacted topic.
          runbook: docs/runbooks.md#milepostlogcleaningfails

      # The age is NaN on brokers that have not completed a cycle. If none has, the longest uptime counts.
      - alert: MilepostGarbageCollectionLate
        expr: |
          (
            min by (namespace, job) (milepost_gc_cycle_age_seconds >= 0)
            or max by (namespace, job) (time() - process_start_time_seconds and milepost_gc_interval_seconds)
          ) > 3 * max by (namespace, job) (milepost_gc_interval_seconds)
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: No garbage collection has been completed for {{ $value | humanizeDuration }}.
          runbook: docs/runbooks.md#milepostgarbagecollectionlate

      # A pass first waits for object compaction. With the default interval it then has a day.
      - alert: MilepostErasureLate
        expr: |
          milepost_erasure_age_seconds > 1.15 * milepost_erase_interval_seconds + 2 * milepost_compaction_delay_max_seconds
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: Records that were deleted {{ $value | humanizeDuration }} ago may still be in the bucket.
          runbook: docs/runbooks.md#mileposterasurelate

      - alert: MilepostBucketConflict
        expr: max by (namespace, job) (milepost_bucket_conflict) > 0
        labels: {severity: page}
        annotations:
          summary: Two copies of the cluster have used its bucket.
          runbook: docs/runbooks.md#milepostbucketconflict

      - alert: MilepostBucketExpiresObjects
        expr: max by (namespace, job, bucket) (milepost_store_expiration_rule) > 0
        labels: {severity: page}
        annotations:
          summary: An expiration rule of the bucket {{ $labels.bucket }} will delete objects of the cluster.
          runbook: docs/runbooks.md#milepostbucketexpiresobjects

      # A restart of the backup may cause a few fallbacks.
      - alert: MilepostJournalFallsBack
        expr: rate(milepost_journal_fallbacks_total[5m]) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: Journal topics use the bucket on {{ $labels.instance }}, so producers wait longer.
          runbook: docs/runbooks.md#milepostjournalfallsback

      # A broker that crashes cannot count what it loses.
      - alert: MilepostEarlyRecordsLost
        expr: increase(milepost_early_records_lost_total[1h]) > 0
        labels: {severity: ticket}
        annotations:
          summary: Records that {{ $labels.instance }} acknowledged early may be lost.
          runbook: docs/runbooks.md#milepostearlyrecordslost

      # Only with the setting cost_plan_dollars_per_month. A month has 730 hours.
      - alert: MilepostCostAbovePlan
        expr: |
          sum by (namespace, job) (rate(milepost_cost_dollars_total[6h])) * 730 * 3600
          > max by (namespace, job) (milepost_cost_plan_dollars_per_month > 0)
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: At its current rate the cluster costs ${{ $value | printf "%.0f" }} a month, more than planned.
          runbook: docs/runbooks.md#milepostcostaboveplan

      # Less than 14 days are left, or less than a fifth of the lifetime if that is shorter.
      - alert: MilepostCertificateExpiresSoon
        expr: |
          milepost_certificate_not_after_seconds - time()
          < clamp_max((milepost_certificate_not_after_seconds - milepost_certificate_not_before_seconds) / 5, 14 * 86400)
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: The certificate of listener {{ $labels.listener }} at {{ $labels.instance }} expires soon.
          runbook: docs/runbooks.md#milepostcertificateexpiressoon

  # A paused mirror raises only the first two.
  - name: milepost-mirrors
    rules:
      - alert: MilepostMirrorLateWrites
        expr: max by (namespace, job, mirror) (milepost_mirror_late_records) > 0
        labels: {severity: page}
        annotations:
          summary: The source of mirror {{ $labels.mirror }} has records after the end of promoted topics.
          runbook: docs/runbooks.md#milepostmirrorlatewrites

      - alert: MilepostMirrorTopicFailed
        expr: max by (namespace, job, mirror) (milepost_mirror_topics{state="failed"}) > 0
        labels: {severity: ticket}
        annotations:
          summary: Mirror {{ $labels.mirror }} has failed to copy {{ $value }} of its topics.
          runbook: docs/runbooks.md#milepostmirrortopicfailed

      - alert: MilepostMirrorSourceUnreachable
        expr: |
          max by (namespace, job, mirror) (milepost_mirror_poll_age_seconds) > 5 * 60 unless
          on (namespace, job, mirror) milepost_mirror_paused == 1
        labels: {severity: ticket}
        annotations:
          summary: Mirror {{ $labels.mirror }} has not reached its source for {{ $value | humanizeDuration }}.
          runbook: docs/runbooks.md#milepostmirrorsourceunreachable

      # A backlog may be of any age while it shrinks, as in the first copy.
      - alert: MilepostMirrorLags
        expr: |
          max by (namespace, job, mirror) (
            milepost_mirror_lag_seconds > 5 * 60 unless delta(milepost_mirror_lag_records{backlog="yes"}[10m]) < 0
          ) unless on (namespace, job, mirror) milepost_mirror_paused == 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: Mirror {{ $labels.mirror }} is {{ $value | humanizeDuration }} behind, and does not catch up.
          runbook: docs/runbooks.md#milepostmirrorlags

      - alert: MilepostMirrorGroupOffsetsOld
        expr: |
          max by (namespace, job, mirror) (milepost_mirror_group_offsets_age_seconds) > 5 * 60 unless
          on (namespace, job, mirror) milepost_mirror_paused == 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: The group offsets of mirror {{ $labels.mirror }} are {{ $value | humanizeDuration }} old.
          runbook: docs/runbooks.md#milepostmirrorgroupoffsetsold

      # An election at the source causes problems for a moment.
      - alert: MilepostMirrorHasProblems
        expr: |
          max by (namespace, job, mirror) (milepost_mirror_problems) > 0
          unless on (namespace, job, mirror) milepost_mirror_paused == 1
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: Mirror {{ $labels.mirror }} has had problems for 15 minutes.
          runbook: docs/runbooks.md#milepostmirrorhasproblems

      # The gauge decreases when a topic is deleted or a broker restarts.
      - alert: MilepostMirrorSkippedRecords
        expr: |
          sum by (namespace, job, mirror) (
            milepost_mirror_skipped_records - min_over_time(milepost_mirror_skipped_records[1h])
          ) > 0 unless on (namespace, job, mirror) milepost_mirror_paused == 1
        labels: {severity: ticket}
        annotations:
          summary: The source of mirror {{ $labels.mirror }} deleted {{ $value }} records before they were copied.
          runbook: docs/runbooks.md#milepostmirrorskippedrecords
