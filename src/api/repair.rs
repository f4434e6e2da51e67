//! The requests of `milepost repair`. Each is a tagged field of a DeleteRecords request without topics. So ACLs and the
//! audit log apply, they can be sent at any format level, and a broker of an earlier release does nothing.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse};
use milepost_base::runtime;
use milepost_cluster::metadata::RootState;
use milepost_cluster::replica::LocalShards;
use milepost_records::fetch::locate_partition;
use milepost_records::lifecycle::{Damage, RepairMode, Repairer};
use milepost_security::{Operation, Resource};
use milepost_shard::ShardState;
use milepost_types::{BrokerEpoch, BrokerId, ObjectId, Offset, ShardId, with_causes};
use milepost_wire::protocol::{decode, encode};
use serde::{Deserialize, Serialize};

use crate::delete_records::delete_records;
use crate::{ApiResult, RequestContext};

/// Far above the tags that Kafka assigns. The field has JSON: a [`RepairRequest`], or a `Result` of a [`RepairResponse`].
pub const REPAIR_TAG: i32 = 19_792;

/// Limit of the pointers in one response.
const PAGE_POINTERS_MAX: usize = 10_000;

/// Follows the name of a deleted topic, which another topic may have now.
const DELETED: &str = " (deleted)";

/// See [`ObjectId::to_packed`].
pub type PackedObjects = BTreeSet<(BrokerId, BrokerEpoch, u64, u16)>;

/// The pointer that contains an offset.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PointerName {
    pub topic: String,
    pub partition: i32,
    pub offset: Offset,
}

/// Selects the pointers into `objects`, and all pointers of `topics`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PointerSearch {
    pub objects: PackedObjects,
    pub topics: Vec<String>,
    /// The end of the previous page.
    pub after: Option<PointerName>,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum RepairRequest {
    /// The objects in which this broker has found damage.
    Reported,
    /// A page of pointers in the shards that this broker leads.
    Find(PointerSearch),
    Check {
        pointer: PointerName,
        accept_loss: bool,
        /// Topics whose loss is not accepted may need the object.
        #[serde(default)]
        is_shared: bool,
    },
    /// Ends the reports of objects that are intact or repaired.
    Forget(PackedObjects),
}

#[derive(Debug, Serialize, Deserialize)]
pub enum RepairResponse {
    Reported(PackedObjects),
    Found { pointers: BTreeSet<PointerName>, unsearched: BTreeSet<ShardId> },
    Checked(Option<Damage>),
    Forgotten,
}

/// DeleteRecords (API 21) with or without [`REPAIR_TAG`].
///
/// # Errors
/// The body does not follow the protocol.
pub async fn repair(context: &RequestContext, version: i16, body: Bytes) -> ApiResult {
    let field = decode::<DeleteRecordsRequest>(version, body.clone())?.unknown_tagged_fields.remove(&REPAIR_TAG);
    let Some(field) = field else { return delete_records(context, version, body).await };
    let response = serde_json::to_vec(&handle(context, &field).await).expect("the response has no maps");
    encode(version, &DeleteRecordsResponse::default().with_unknown_tagged_field(REPAIR_TAG, response.into()))
}

async fn handle(context: &RequestContext, request: &[u8]) -> Result<RepairResponse, String> {
    authorize(context, Operation::Describe, Resource::Cluster)?;
    let admin = &context.services.admin;
    let repairer = admin.repairer.clone();
    let damaged = repairer.catch_up_cache.damaged();
    match serde_json::from_slice(request).map_err(|e| e.to_string())? {
        RepairRequest::Reported => {
            Ok(RepairResponse::Reported(damaged.objects().iter().map(|id| id.to_packed()).collect()))
        }
        RepairRequest::Find(search) => {
            let (view, shards) = (admin.cluster.view(), admin.shards.clone());
            if let Some(name) = search.topics.iter().find(|name| view.topic_by_name(name).is_none()) {
                return Err(format!("there is no topic {name:?}"));
            }
            let _turn = repairer.turn.lock().await;
            runtime::spawn_blocking(move || find(&view, &shards, &search)).await.map_err(|e| e.to_string())
        }
        RepairRequest::Check { pointer, accept_loss, is_shared } => {
            let mode = match (accept_loss, is_shared) {
                (false, _) => RepairMode::Check,
                (true, true) => RepairMode::GiveUpPointer,
                (true, false) => RepairMode::GiveUpObject,
            };
            check(context, repairer, pointer, mode).await
        }
        RepairRequest::Forget(objects) => {
            authorize(context, Operation::Alter, Resource::Cluster)?;
            damaged.forget(&objects.into_iter().map(ObjectId::from_packed).collect());
            Ok(RepairResponse::Forgotten)
        }
    }
}

fn authorize(context: &RequestContext, operation: Operation, resource: Resource<'_>) -> Result<(), String> {
    let is_allowed = context.permissions.allows(operation, resource);
    if is_allowed { Ok(()) } else { Err(format!("the permission {operation:?} on {resource:?} is required")) }
}

async fn check(
    context: &RequestContext,
    repairer: Arc<Repairer>,
    pointer: PointerName,
    mode: RepairMode,
) -> Result<RepairResponse, String> {
    if pointer.topic.ends_with(DELETED) {
        return Err("a deleted topic has records in a damaged object: purge or undelete it first".into());
    }
    let operation = if mode == RepairMode::Check { Operation::Describe } else { Operation::Delete };
    authorize(context, operation, Resource::Topic(&pointer.topic))?;
    let view = context.services.admin.cluster.view();
    let location = view.topic_by_name(&pointer.topic).and_then(|topic| locate_partition(topic, pointer.partition).ok());
    let (location, offset) = (location.ok_or("there is no such partition")?, pointer.offset);
    // The job must also end if the client disconnects.
    let job = tokio::spawn(async move { repairer.repair(location, offset, mode).await });
    job.await.map_err(|e| e.to_string())?.map(RepairResponse::Checked).map_err(|e| with_causes(&e))
}

/// Blocks.
fn find(view: &RootState, shards: &LocalShards, search: &PointerSearch) -> RepairResponse {
    // Garbage collection does not know which attempt a shard references.
    let any_attempt = |id: ObjectId| (id.broker, id.epoch, id.sequence, id.kind);
    let objects: BTreeSet<_> = search.objects.iter().map(|id| any_attempt(ObjectId::from_packed(*id))).collect();
    let mut unsearched: BTreeSet<ShardId> = view.topics().flat_map(|topic| topic.placement.iter().copied()).collect();
    let mut pointers = BTreeSet::new();
    for shard in shards.all().into_iter().filter(|shard| shard.group.leadership().borrow().is_ready) {
        unsearched.remove(&shard.id);
        let state = shard.replica().read(ShardState::clone);
        for partition in state.partitions() {
            let Some(topic) = view.topic(partition.id.topic) else { continue };
            let topic = format!("{}{}", topic.name, if view.is_retained(topic.id) { DELETED } else { "" });
            let is_selected = search.topics.contains(&topic);
            let stored = partition.pointers.from_offset(partition.log_start_offset).filter(|p| p.control.is_none());
            for pointer in stored.filter(|pointer| is_selected || objects.contains(&any_attempt(pointer.object))) {
                let name =
                    PointerName { topic: topic.clone(), partition: partition.id.index, offset: pointer.base_offset };
                add_to_page(&mut pointers, search.after.as_ref(), name);
            }
        }
    }
    RepairResponse::Found { pointers, unsearched }
}

fn add_to_page(page: &mut BTreeSet<PointerName>, after: Option<&PointerName>, name: PointerName) {
    if after < Some(&name) && page.insert(name) && page.len() > PAGE_POINTERS_MAX {
        page.pop_last();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pages_have_each_pointer_once_in_whatever_order_they_are_found() {
        let name = |n: usize| PointerName { topic: "t".into(), partition: n as i32 % 3, offset: Offset(n as i64) };
        let mut found = BTreeSet::new();
        for len in [PAGE_POINTERS_MAX, 5, 0] {
            let mut page = BTreeSet::new();
            (0..PAGE_POINTERS_MAX + 5).for_each(|n| add_to_page(&mut page, found.last(), name(n)));
            assert_eq!(page.len(), len);
            found.append(&mut page);
        }
        assert_eq!(found.len(), PAGE_POINTERS_MAX + 5);
    }
}
