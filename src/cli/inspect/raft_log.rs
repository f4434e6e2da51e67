use std::collections::HashMap;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use anyhow::Context;
use milepost_cluster::dynamic_config;
use milepost_cluster::metadata::{ConfigResourceId, DirectoryIdentity, RootEntry, raft_dir};
use milepost_raft::GroupId;
use milepost_raft::inspect::{EntryKind, InspectedEntry, entries};
use milepost_shard::group::{GroupChange, GroupEntry};
use milepost_shard::share::SharePartitionUpdate;
use milepost_shard::transaction::{TransactionChange, TransactionEntry};
use milepost_shard::{
    BatchPointer, BrokerFence, CommitResult, Extent, MirrorEntry, ObjectAppend, ReplacePointers, ShardEntry, ShardState,
};
use milepost_storage::ObjectPaths;
use milepost_types::{ROOT_SHARD, Timestamp};
use serde_json::{Value, json};

use crate::table::escaped;

/// The first entry with a payload follows the membership entries and the blank entry of the first leader.
const FIRST_INDEX_MAX: u64 = 16;

/// Prints every entry of a data directory's Raft log as one JSON line.
pub(super) fn print_raft_log(data_dir: &Path) -> anyhow::Result<()> {
    let identity = DirectoryIdentity::load(data_dir)?.context("no broker has used this directory")?;
    let mut printer =
        Printer { paths: ObjectPaths::new(&identity.cluster_id, identity.incarnation)?, states: HashMap::new() };
    let mut out = BufWriter::new(io::stdout().lock());
    for entry in entries(&raft_dir(data_dir))? {
        let entry = entry?;
        match writeln!(out, "{}", escaped(&printer.line(&entry).to_string())) {
            Err(e) if e.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
            written => written?,
        }
    }
    out.flush().map_err(Into::into)
}

/// Applies each shard's log from its first entry, because offsets are assigned by apply.
struct Printer {
    paths: ObjectPaths,
    states: HashMap<GroupId, ShardLog>,
}

/// A shard's state, as far as it follows from the log on disk.
#[derive(Default)]
struct ShardLog {
    state: ShardState,
    applied: u64,
}

impl Printer {
    fn line(&mut self, entry: &InspectedEntry) -> Value {
        let mut line = json!({
            "shard": entry.group,
            "index": entry.index,
            "term": entry.term,
            "bytes_on_disk": entry.bytes_on_disk,
        });
        let (kind, body) = match entry.kind {
            EntryKind::Blank => ("blank", Value::Null),
            EntryKind::Membership => ("membership", Value::Null),
            EntryKind::Normal if entry.group == ROOT_SHARD => ("root", describe_root_entry(&entry.payload)),
            EntryKind::Normal => self.describe_shard_entry(entry),
        };
        line["kind"] = kind.into();
        if !body.is_null() {
            line["entry"] = body;
        }
        line
    }

    fn describe_shard_entry(&mut self, entry: &InspectedEntry) -> (&'static str, Value) {
        let shard = self.states.entry(entry.group).or_default();
        // Apply needs all earlier entries. After a gap (the log was truncated at a snapshot), the result is unknown.
        let is_complete = entry.index > shard.applied && (shard.applied > 0 || entry.index <= FIRST_INDEX_MAX);
        if is_complete {
            shard.applied = entry.index;
        }
        let is_applied = is_complete && shard.state.apply(entry.term, &entry.payload).is_ok();
        match ShardEntry::decode(&entry.payload) {
            Ok(ShardEntry::Append { append_time, append }) => {
                ("append", self.append(entry.group, append_time, append, is_applied))
            }
            Ok(other) => describe(other),
            Err(e) => ("unreadable", json!({ "error": e.to_string() })),
        }
    }

    fn append(&self, shard: GroupId, append_time: Timestamp, append: ObjectAppend, is_applied: bool) -> Value {
        let pointers = self.pointers(shard, &append, is_applied);
        let id = append.object;
        let previous = append.previous_sequence;
        let packed = append.encode().len();
        let object = ObjectAppend { parts: Vec::new(), ..append }.encode().len();
        json!({
            "append_time": append_time,
            "object": self.paths.key(id.stored()).as_str(),
            "previous": previous,
            "packed_bytes": packed,
            "pointer_bytes": packed - object,
            "pointers": pointers,
        })
    }

    /// One element for each partition of the object. It has offsets and leader epoch if the log on disk is complete.
    fn pointers(&self, shard: GroupId, append: &ObjectAppend, is_applied: bool) -> Vec<Value> {
        let state = self.states.get(&shard).map(|shard| &shard.state);
        let results = state.filter(|_| is_applied).map(|state| state.commit_results(append)).unwrap_or_default();
        let mut results = results.into_iter();
        let parts = append.parts.iter().map(|part| {
            let count = part.batches.len();
            let end = part.start + part.batches.iter().map(|batch| u64::from(batch.len)).sum::<u64>();
            let is_of_part =
                |p: &BatchPointer| p.object == append.object.stored() && (part.start..end).contains(&p.start);
            let span =
                |p: BatchPointer| json!({ "offsets": [p.base_offset, p.last_offset], "leader_epoch": p.leader_epoch });
            let partition = state.and_then(|state| state.partition_in_slot(part.slot));
            let spans: Option<Vec<Value>> =
                partition.map(|p| p.pointers.newest_first().take(count).filter(is_of_part).map(span).collect());
            let rejected = results.by_ref().take(count).filter(|result| matches!(result, CommitResult::Rejected(_)));
            json!({
                "slot": part.slot,
                "partition": partition.map(|p| format!("{:?}", p.id)),
                "bytes": [part.start, end],
                "batches": count,
                "spans": spans,
                "refused": rejected.count(),
            })
        });
        parts.collect()
    }
}

fn describe_extents(entry: &ReplacePointers) -> Value {
    let extent = |extent: &Extent| {
        json!({
            "slot": extent.slot,
            "offsets": [extent.base_offset, extent.last_offset],
            "bytes": [extent.start, extent.start.saturating_add(extent.len)],
        })
    };
    let extents: Vec<Value> = entry.extents.iter().map(extent).collect();
    json!({ "object": format!("{:?}", entry.object), "level": entry.level, "extents": extents })
}

/// The kind of an entry and its fields as JSON.
#[expect(clippy::too_many_lines, reason = "a table of all kinds of entries")]
fn describe(entry: ShardEntry) -> (&'static str, Value) {
    match entry {
        // Needs the state before the entry, see `Printer::append`.
        ShardEntry::Append { .. } => ("append", Value::Null),
        ShardEntry::CreatePartitions(create) => (
            "create",
            json!({
                "topic": create.topic.to_string(),
                "partitions": create.partitions,
                "epoch_base": create.epoch_base,
            }),
        ),
        ShardEntry::SetTimestampType { topic, log_append_time, revision: change } => {
            ("stamping", json!({ "topic": topic.to_string(), "stamped": log_append_time, "change": change }))
        }
        ShardEntry::RaiseEpochBase { topic, epoch_base } => {
            ("raise_epoch_base", json!({ "topic": topic.to_string(), "epoch_base": epoch_base }))
        }
        ShardEntry::Mirror(entry) => describe_mirror_entry(&entry),
        ShardEntry::DeleteTopic { topic } => ("delete", json!({ "topic": topic.to_string() })),
        ShardEntry::ReleaseHeldBatches(release) => (
            "release",
            json!({
                "slot": release.slot,
                "producer_id": release.producer_id,
                "settled": release.no_predecessor_in_flight,
            }),
        ),
        ShardEntry::FenceBrokers(fences) => {
            let fence = |f: &BrokerFence| json!({ "broker": f.broker, "epoch": f.epoch, "sequence": f.sequence });
            ("fence_brokers", json!({ "fences": fences.iter().map(fence).collect::<Vec<_>>() }))
        }
        ShardEntry::CompleteCleaning(entry) => (
            "complete_cleaning",
            json!({
                "slot": entry.slot,
                "first_dirty": entry.progress.first_dirty,
                "next_delete_horizon": entry.progress.next_delete_horizon,
            }),
        ),
        ShardEntry::AdvanceErasure(entry) => ("advance_erasure", json!(entry.progress)),
        ShardEntry::ReplacePointers(entry) => ("replace_pointers", describe_extents(&entry)),
        ShardEntry::ExpireProducers { before, slots } => {
            ("expire_producers", json!({ "before": before, "slots": slots }))
        }
        ShardEntry::RejectNewProducers(reject) => ("reject_new_producers", json!({ "reject": reject })),
        ShardEntry::AdvanceLogStart { log_start_offsets: starts } => ("trim", json!({ "starts": starts })),
        ShardEntry::WriteTxnMarkers(markers) => (
            if markers.commit { "commit_transaction" } else { "abort_transaction" },
            json!({
                "append_time": markers.append_time,
                "producer_id": markers.producer.id,
                "producer_epoch": markers.producer.epoch,
                "txn_no": markers.txn_no,
                "coordinator_epoch": markers.coordinator_epoch,
                "slots": markers.targets.iter().map(|target| target.slot).collect::<Vec<_>>(),
            }),
        ),
        ShardEntry::Group(entry) => describe_group_entry(&entry),
        ShardEntry::OffsetCommits(entry) => {
            let groups: Vec<&str> = entry.commits.iter().map(|commit| commit.group_id.as_str()).collect();
            ("commit_offsets", json!({ "term": entry.term, "groups": groups }))
        }
        ShardEntry::ExpireGroups(entry) => {
            let groups: Vec<&str> = entry.groups.iter().map(|group| group.group_id.as_str()).collect();
            ("expire_groups", json!({ "term": entry.term, "groups": groups }))
        }
        ShardEntry::Transaction(entry) => describe_transaction_entry(&entry),
        ShardEntry::Transactions(entries) => {
            let changes = entries.iter().map(|entry| {
                let (change, mut body) = describe_transaction_entry(entry);
                body["change"] = change.into();
                body
            });
            ("transactions", changes.collect())
        }
        ShardEntry::SharePartitions(entry) => {
            let of = |update: &SharePartitionUpdate| json!({ "slot": update.slot, "group": update.group_id });
            ("deliver", json!({ "term": entry.term, "of": entry.updates.iter().map(of).collect::<Vec<_>>() }))
        }
        ShardEntry::AdvanceClock { term, clock_ms } => ("group_clock", json!({ "term": term, "clock_ms": clock_ms })),
        ShardEntry::LimitAppendTimes { time } => ("limit_append_times", json!({ "time": time })),
        ShardEntry::ChangeStreamsGroup { slot, term, group, .. } => {
            ("change_streams_group", json!({ "slot": slot, "term": term, "group": group }))
        }
        ShardEntry::NameTopics { .. } => ("name_topics", json!({})),
        ShardEntry::AddDeadLetters { letters, .. } => ("add_dead_letters", json!({ "letters": letters })),
        ShardEntry::StartShareGroups { topic, partitions, groups } => {
            ("start_share_groups", json!({ "topic": topic, "partitions": partitions, "groups": groups }))
        }
        ShardEntry::SetWallTime { term, clock_ms, time } => {
            ("set_wall_time", json!({ "term": term, "clock_ms": clock_ms, "time": time }))
        }
        ShardEntry::RemoveDeadLetters { slot, group, written } => {
            ("remove_dead_letters", json!({ "slot": slot, "group": group, "written": written }))
        }
        ShardEntry::LimitTombstones => ("limit_tombstones", json!({})),
        ShardEntry::FenceStamps { below } => ("fence_stamps", json!({ "below": below })),
        #[cfg(feature = "test-format-level")]
        ShardEntry::Test => ("test", Value::Null),
    }
}

fn describe_mirror_entry(entry: &MirrorEntry) -> (&'static str, Value) {
    match entry {
        MirrorEntry::Append { object, parts } => {
            let parts = parts.iter().map(|part| {
                let (from, last) = (part.expected_offset, part.batches.last().map(|batch| batch.last_offset));
                json!({ "slot": part.slot, "from": from, "last_offset": last, "log_start": part.log_start_offset })
            });
            ("append_copies", json!({ "object": format!("{object:?}"), "parts": parts.collect::<Vec<_>>() }))
        }
        MirrorEntry::SetWriter(change) => {
            let (topic, writer) = (change.topic.to_string(), format!("{:?}", change.writer));
            ("set_writer", json!({ "topic": topic, "writer": writer, "revision": change.revision }))
        }
        MirrorEntry::CopyOffsets(copy) => {
            let groups: Vec<&str> = copy.groups.iter().map(|group| group.group_id.as_str()).collect();
            ("copy_offsets", json!({ "mirror": copy.mirror, "round": copy.round, "groups": groups }))
        }
    }
}

fn describe_group_entry(entry: &GroupEntry) -> (&'static str, Value) {
    let name = match &entry.change {
        GroupChange::CommitOffsets { .. } => "commit_offsets",
        GroupChange::CommitTransactionalOffsets { .. } => "commit_offsets_in_transaction",
        GroupChange::SaveClassic(_) => "save_group",
        GroupChange::Consumer(_) => "change_consumer_group",
        GroupChange::Share(_) => "change_share_group",
        GroupChange::Delete => "delete_group",
        GroupChange::DeleteOffsets { .. } => "delete_offsets",
    };
    (name, json!({ "slot": entry.slot, "term": entry.term, "group": entry.group_id }))
}

fn describe_transaction_entry(entry: &TransactionEntry) -> (&'static str, Value) {
    let mut body =
        json!({ "slot": entry.slot, "term": entry.term, "id": entry.transactional_id, "revision": entry.revision });
    let name = match &entry.change {
        TransactionChange::Init { producer, .. } => {
            body["producer"] = json!([producer.id, producer.epoch]);
            "init_producer"
        }
        TransactionChange::AddPartitions { partitions, .. } => {
            body["partitions"] = partitions.iter().map(|(partition, _)| format!("{partition:?}")).collect();
            "add_partitions"
        }
        TransactionChange::Prepare { commit: true, .. } => "prepare_commit",
        TransactionChange::Prepare { commit: false, .. } => "prepare_abort",
        TransactionChange::Complete => "complete_transaction",
        TransactionChange::Remove => "remove_transactional_id",
    };
    (name, body)
}

fn describe_root_entry(payload: &[u8]) -> Value {
    match RootEntry::decode(payload) {
        Ok(mut entry) => {
            hide_secrets(&mut entry);
            json!(format!("{entry:?}"))
        }
        Err(e) => json!({ "error": e.to_string() }),
    }
}

/// Unknown broker configs may be secrets, as in DescribeConfigs.
fn hide_secrets(entry: &mut RootEntry) {
    use ConfigResourceId::{AllBrokers, Broker};
    if let RootEntry::AlterConfigs { resource: Broker(_) | AllBrokers, before, after } = entry {
        let configs = before.iter_mut().chain(after);
        let unknown = configs.filter(|(name, _)| dynamic_config::broker::find(name).is_none());
        unknown.for_each(|(_, value)| *value = "(hidden)".into());
    }
}

#[cfg(test)]
mod tests {
    use milepost_cluster::metadata::Configs;
    use milepost_security::{ClusterSecret, ScramChange, ScramCredential, ScramMechanism};

    use super::*;

    #[test]
    fn values_of_unknown_broker_configs_are_not_printed() {
        let after = [("ssl.key.password", "letmein"), ("log.retention.ms", "77")];
        let after = after.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let entry = RootEntry::AlterConfigs { resource: ConfigResourceId::AllBrokers, before: Configs::new(), after };
        let printed = describe_root_entry(&entry.encode()).to_string();
        assert!(printed.contains("ssl.key.password") && printed.contains("77"), "{printed}");
        assert!(!printed.contains("letmein"), "{printed}");
    }

    #[test]
    fn credentials_are_not_printed() {
        let mechanism = ScramMechanism::Sha256;
        let credential = ScramCredential::new(mechanism, b"salted password", b"salt".to_vec(), 4096);
        let change = ScramChange { user: "alice".to_owned(), mechanism, credential: Some(credential) };
        let secret = Some(ClusterSecret::from_bytes([8; 32]));
        let entry = RootEntry::AlterScramCredentials { changes: vec![change], secret };
        let printed = describe_root_entry(&entry.encode());
        let change = "ScramChange { user: \"alice\", mechanism: Sha256, credential: Some(ScramCredential { iterations: \
                      4096, .. }) }";
        let secret = "Some(ClusterSecret(***))";
        assert_eq!(printed, format!("AlterScramCredentials {{ changes: [{change}], secret: {secret} }}"));
    }
}
