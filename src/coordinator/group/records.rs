//! [`GROUP_RECORDS`](milepost_base::rpc::GROUP_RECORDS): builds the records of `__consumer_offsets` from the state of the groups.
//! Their formats are those of Kafka's `OffsetCommitKey`, `OffsetCommitValue`, `GroupMetadataKey` and `GroupMetadataValue`.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes};
use milepost_base::rpc::RpcResponse;
use milepost_base::runtime::{now_ms, spawn_blocking};
use milepost_cluster::metadata::RootState;
use milepost_cluster::replica::LocalShard;
use milepost_records::fetch::offsets_topic::{Found, Query, RecordsRequest};
use milepost_shard::ShardEntry;
use milepost_shard::group::{GroupLog, GroupRecord, StoredClassicGroup, StoredGroups};
use milepost_types::{FormatLevel, Offset, Slot, Timestamp, TopicId};
use milepost_wire::batch::build::{self, BatchOptions, NewRecord};

use crate::group::GroupCoordinators;
use crate::wait_for_coordinator_read;

const OFFSET_KEY_VERSION: i16 = 1;
const GROUP_KEY_VERSION: i16 = 2;
/// The last one without tagged fields, which all monitors read.
const VALUE_VERSION: i16 = 3;
/// A larger group appears without the subscriptions and assignments of its members.
const GROUP_BYTES_MAX: usize = 1 << 20;

impl GroupCoordinators {
    pub async fn handle_records_request(&self, shard: &LocalShard, body: Bytes) -> RpcResponse {
        let Ok(request) = rmp_serde::from_slice(&body) else {
            return RpcResponse::Rejected("malformed request".into());
        };
        self.read_records(shard, request)
            .await
            .map_or(RpcResponse::NotLeader { leader: shard.leader() }, RpcResponse::Done)
    }

    async fn read_records(&self, shard: &LocalShard, request: RecordsRequest) -> Option<Bytes> {
        let cluster = &self.service().cluster;
        wait_for_coordinator_read(shard, cluster.node_id()).await.ok()?;
        let replica = shard.replica();
        let slots: Vec<Slot> =
            replica.read(|state| request.queries.iter().map(|(of, _)| state.slot_of(of)).collect::<Option<_>>())?;
        let mut groups = replica.read(|state| state.groups().clone());
        let view = cluster.view();
        let renamed = Vec::from_iter(slots.iter().filter_map(|slot| Some((*slot, new_names(&groups, *slot, &view)?))));
        if !renamed.is_empty() {
            self.propose(shard.id, &ShardEntry::NameTopics { slots: renamed }).await.then_some(())?;
            groups = replica.read(|state| state.groups().clone());
        }
        if view.format_level() >= FormatLevel::FOURTH && groups.has_unlimited_tombstones() {
            self.propose(shard.id, &ShardEntry::LimitTombstones).await.then_some(())?;
            groups = replica.read(|state| state.groups().clone());
        }
        let clock_ms = self.clock_ms(shard.id).await?;
        // Below the fifth format level, the shard has no wall times. This lacks the time that its clock has lost in elections.
        let clock_start = now_ms() - clock_ms as i64;
        let respond = move || {
            let mut bytes_left = request.bytes_max.max(1);
            let time = |of: &GroupRecord| groups.wall_time(of.clock_ms).unwrap_or(clock_start + of.clock_ms as i64);
            let queries = slots.into_iter().zip(request.queries);
            let found = queries.map(|(slot, (_, query))| Some(find(groups.log(slot)?, query, time, &mut bytes_left)));
            rmp_serde::to_vec(&found.collect::<Option<Vec<Found>>>()?).ok()
        };
        spawn_blocking(respond).await.ok()?.map(Bytes::from)
    }
}

/// `None` if the records of the slot have the names of the topics that exist.
fn new_names(groups: &StoredGroups, slot: Slot, view: &RootState) -> Option<BTreeMap<TopicId, String>> {
    let name = |id: TopicId| view.active_topic(id).map(|topic| &topic.name);
    let ids: Vec<TopicId> = match groups.log(slot).map(GroupLog::topics) {
        Some(topics) if topics.iter().all(|(id, known)| known.as_ref() == name(*id)) => return None,
        Some(topics) => topics.keys().copied().collect(),
        None => groups.in_slot(slot).flat_map(|(_, group)| group.offsets.keys()).map(|of| of.topic).collect(),
    };
    Some(ids.into_iter().filter_map(|id| Some((id, name(id)?.clone()))).collect())
}

fn find(log: GroupLog, query: Query, time: impl Fn(&GroupRecord) -> Timestamp, bytes_left: &mut usize) -> Found {
    match query {
        Query::End => Found::Offset(log.end(), -1),
        Query::Time(earliest) => {
            let first = log.records_from(Offset(0)).filter(|of| time(of) >= earliest).min_by_key(|of| of.offset);
            first.map_or(Found::Offset(Offset(-1), -1), |record| Found::Offset(record.offset, time(&record)))
        }
        Query::Records { first, .. } if !log.is_in_range(first) => Found::OutOfRange,
        Query::Records { first, bytes_max } => {
            let mut batches = Vec::new();
            if *bytes_left > 0 && first < log.end() {
                let mut records = Vec::from_iter(log.records_from(first));
                records.sort_unstable_by_key(|record| record.offset);
                for batch in records.iter().map(|record| encode(record, time(record))) {
                    if !batches.is_empty() && batches.len() + batch.len() > bytes_max.min(*bytes_left) {
                        break;
                    }
                    batches.extend(batch);
                }
                *bytes_left = bytes_left.saturating_sub(batches.len());
            }
            Found::Records { end: log.end(), batches }
        }
    }
}

/// A batch of one record, since the distance to the next may exceed what a batch can express.
fn encode(record: &GroupRecord, timestamp: Timestamp) -> Vec<u8> {
    let mut key = Vec::new();
    key.put_i16(if record.partition.is_some() { OFFSET_KEY_VERSION } else { GROUP_KEY_VERSION });
    put_text(&mut key, Some(record.group));
    if let Some((topic, index)) = record.partition {
        put_text(&mut key, Some(topic));
        key.put_i32(index);
    }
    let mut value = Vec::new();
    if let Some(committed) = record.committed {
        value.put_i16(VALUE_VERSION);
        value.put_i64(committed.offset.0);
        value.put_i32(committed.leader_epoch.0);
        put_text(&mut value, Some(&committed.metadata));
        value.put_i64(timestamp);
    } else if let Some(group) = record.members {
        put_group(&mut value, group, timestamp);
    }
    let value = Some(&value[..]).filter(|value| !value.is_empty());
    let new = NewRecord { key: Some(&key), value, timestamp, headers: &[] };
    let mut batch = Vec::from(build::batch(&[new], &BatchOptions::default()));
    batch[..size_of::<i64>()].copy_from_slice(&record.offset.0.to_be_bytes());
    batch
}

fn put_group(out: &mut Vec<u8>, group: &StoredClassicGroup, timestamp: Timestamp) {
    out.put_i16(VALUE_VERSION);
    put_text(out, Some(&group.protocol_type));
    out.put_i32(group.generation);
    put_text(out, group.protocol_name.as_deref());
    put_text(out, group.leader.as_deref());
    out.put_i64(timestamp);
    out.put_i32(group.members.len() as i32);
    let bytes: usize = group.members.iter().map(|member| member.metadata.len() + member.assignment.len()).sum();
    for member in &group.members {
        for text in [Some(&member.id), member.instance_id.as_ref(), Some(&member.client_id), Some(&member.client_host)]
        {
            put_text(out, text.map(String::as_str));
        }
        out.put_i32(member.rebalance_timeout_ms);
        out.put_i32(member.session_timeout_ms);
        for field in [&member.metadata, &member.assignment] {
            let field = if bytes > GROUP_BYTES_MAX { &[] } else { &field[..] };
            out.put_i32(field.len() as i32);
            out.put_slice(field);
        }
    }
}

/// Flexible requests can have longer strings than these formats.
fn put_text(out: &mut Vec<u8>, text: Option<&str>) {
    let text = text.map(|text| &text[..text.floor_char_boundary(i16::MAX as usize)]);
    out.put_i16(text.map_or(-1, |text| text.len() as i16));
    out.put_slice(text.unwrap_or_default().as_bytes());
}
