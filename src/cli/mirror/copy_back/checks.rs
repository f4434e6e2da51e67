//! The reasons for which `copy-back` refuses to begin. Nothing here changes a cluster.

use std::collections::BTreeSet;
use std::slice;

use anyhow::{Context, ensure};
use milepost_admin::mirror::TopicState;
use milepost_base::runtime::now_ms;
use milepost_security::Operation;
use milepost_wire::batch::build::BatchOptions;

use super::records::{NewRecords, encode, size};
use super::{CONCURRENT_PARTITIONS, groups, was_promoted};
use crate::mirror::logs::{Clusters, TopicLog, TopicPair};
use crate::mirror::scan::FetchedRecord;

const OPERATIONS_UNKNOWN: i32 = i32::MIN;
const BATCH_LIMIT: &str = "max.message.bytes";
const AGE_LIMIT: &str = "message.timestamp.before.max.ms";

pub(super) async fn check(clusters: &Clusters, pairs: &[TopicPair<'_>]) -> anyhow::Result<()> {
    for pair in pairs {
        let TopicPair { report, source, copy } = pair;
        let name = &report.name;
        if !was_promoted(pair) {
            let is_changing = matches!(report.state, TopicState::Promoting | TopicState::Switching);
            ensure!(!is_changing, "{name} is being promoted: wait, or use `milepost mirror promote --cancel`");
            continue;
        }
        ensure!(
            source.partitions == copy.partitions,
            "{name} has {} partitions here, but {} at the source: add the missing ones",
            copy.partitions,
            source.partitions
        );
        let operations = source.authorized_operations;
        ensure!(
            operations == OPERATIONS_UNKNOWN || operations & (1 << Operation::Write as u8) != 0,
            "the user of --source-file lacks the permission Write on {name}: remove the ACL that blocks producers"
        );
        pair.for_partitions(copy.partitions, CONCURRENT_PARTITIONS, |index| check_partition(pair, index)).await?;
    }
    // A commit could create a consumer group with the id of a share group.
    for group in groups::read(&clusters.local, pairs).await?.into_iter().filter(|group| !group.is_share_group) {
        groups::check_permissions(&clusters.source, &group).await?;
    }
    Ok(())
}

async fn check_partition(pair: &TopicPair<'_>, index: i32) -> anyhow::Result<()> {
    let TopicPair { report, source, copy } = pair;
    let mut records = NewRecords::open(pair, index, BTreeSet::new()).await?;
    records.skip_written().await?;
    let promoted_ms = now_ms().saturating_sub(report.promoted_at.unwrap_or_default());
    let may_lack_tombstones = copy.is_compacted() && promoted_ms >= copy.limit("delete.retention.ms");
    let may_reject = source.limit(BATCH_LIMIT) < copy.limit(BATCH_LIMIT)
        || age_limit(source) < i64::MAX
        || (source.is_compacted() && !copy.is_compacted());
    if !may_lack_tombstones && !may_reject {
        return Ok(());
    }
    let subject = copy.subject(index);
    while let Some(record) = records.next().await? {
        let rejected = || format!("the source would reject offset {} of {subject}", record.offset);
        check_record(source, &record).with_context(rejected)?;
    }
    let is_cleaned = records.scan.batches.record_count < records.end - records.base;
    ensure!(
        !(may_lack_tombstones && is_cleaned),
        "{subject} may have lost tombstones: it was cleaned, and the promotion is older than delete.retention.ms"
    );
    Ok(())
}

fn age_limit(source: &TopicLog) -> i64 {
    if source.config("message.timestamp.type") == "LogAppendTime" { i64::MAX } else { source.limit(AGE_LIMIT) }
}

fn check_record(source: &TopicLog, fetched: &FetchedRecord) -> anyhow::Result<()> {
    let (record, bytes_max) = (&fetched.record, source.limit(BATCH_LIMIT));
    ensure!(record.key.is_some() || !source.is_compacted(), "it has no key, but the topic is compacted there");
    let is_recent = record.timestamp == -1 || now_ms().saturating_sub(record.timestamp) <= age_limit(source);
    ensure!(is_recent, "it is too old: raise {AGE_LIMIT} there");
    if size(record) as i64 > bytes_max / 2 {
        let bytes = encode(slice::from_ref(fetched), BatchOptions::default())?.len();
        ensure!(bytes as i64 <= bytes_max, "it has {bytes} bytes: raise {BATCH_LIMIT} there");
    }
    Ok(())
}
