//! Gives a reader the locations of extents instead of their records (docs/direct-reads.md). It reads no object.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use kafka_protocol::messages::FetchRequest;
use milepost_base::config::DirectReadMode;
use milepost_cluster::metadata::RootState;
use milepost_reader::lookup::{self, Location, Lookup};
use milepost_shard::BatchPointer;
use milepost_storage::{ObjectPaths, RangeSigner, StorageError};
use milepost_types::{LeaderEpoch, Offset, TopicId};
use milepost_wire::batch::{BufList, offset_gap, patch};
use tracing::debug;

use crate::fetch::read::FetchedRecords;
use crate::fetch::request::FetchParams;
use crate::fetch::session::FINAL_EPOCH;
use crate::fetch::wait_for_data::LookupResult;

/// In one response.
const LOCATIONS_MAX: usize = 256;
const LOOKUP_BYTES_MAX: usize = 1024;

pub struct DirectReads {
    paths: ObjectPaths,
    /// `None` if readers get only keys.
    signer: Option<RangeSigner>,
    located_bytes: Mutex<BTreeMap<TopicId, u64>>,
}

impl DirectReads {
    /// `None` if readers get no locations.
    pub fn new(mode: DirectReadMode, signer: Option<RangeSigner>, paths: &ObjectPaths) -> Option<Arc<DirectReads>> {
        (mode == DirectReadMode::Keys || signer.is_some())
            .then(|| Arc::new(DirectReads { paths: paths.clone(), signer, located_bytes: Mutex::default() }))
    }

    /// The lookup in a request, if this broker can serve it. Locations name no topic, so the request must have only one.
    pub(super) fn lookup_of(&self, request: &FetchRequest) -> Option<Lookup> {
        let field = request.unknown_tagged_fields.get(&lookup::TAG).filter(|field| field.len() <= LOOKUP_BYTES_MAX)?;
        let lookup: Lookup = serde_json::from_slice(field).ok()?;
        let is_usable = lookup.version == lookup::VERSION && (lookup.accepts_keys || self.signer.is_some());
        (is_usable && request.topics.len() == 1 && request.session_epoch == FINAL_EPOCH).then_some(lookup)
    }

    /// Locates the whole extents with which partitions begin. The pointers that remain end before the next such extent.
    pub(super) async fn locate(
        &self,
        lookup: Lookup,
        params: &mut FetchParams,
        lookups: &mut [LookupResult],
    ) -> Vec<Location> {
        let (mut locations, mut bytes) = (Vec::new(), 0);
        for (position, found) in lookups.iter_mut().enumerate() {
            let Ok(fetched) = found else { continue };
            let (index, offset) = (params.partitions()[position].index, params.partitions()[position].offset);
            // An extent that release 0.1.0 has cleaned may lack these transactions in its index.
            let aborted_from = fetched.aborted.first().map_or(Offset::MAX, |aborted| aborted.first_offset);
            // An extent that begins before the offset may have deleted records.
            let is_direct = |p: &BatchPointer| {
                p.level > 0
                    && p.base_offset >= offset
                    && p.last_offset < aborted_from
                    && p.len >= lookup.bytes_min.max(1)
            };
            let Some(first) = fetched.pointers.iter().position(is_direct) else { continue };
            let earlier = locations.len();
            for extent in fetched.pointers.iter().take_while(|pointer| is_direct(pointer)) {
                if locations.len() == LOCATIONS_MAX || bytes >= params.bytes_max.max(1) as u64 {
                    break;
                }
                match self.location(index, extent).await {
                    Ok(location) => locations.push(location),
                    Err(error) => {
                        debug!(%error, "range not signed, returning records");
                        locations.truncate(earlier);
                        return locations;
                    }
                }
                bytes += extent.len;
            }
            fetched.truncate(first);
            params.is_direct = true;
        }
        locations
    }

    async fn location(&self, partition: i32, extent: &BatchPointer) -> Result<Location, StorageError> {
        let key = self.paths.key(extent.object);
        let url = match &self.signer {
            Some(signer) => Some(signer.sign(&key, extent.byte_range()).await?),
            None => None,
        };
        let (base_offset, last_offset) = (extent.base_offset.0, extent.last_offset.0);
        Ok(Location {
            partition,
            base_offset,
            last_offset,
            key: key.to_string(),
            start: extent.start,
            len: extent.len,
            url,
        })
    }

    pub(super) fn count(&self, view: &RootState, topic: TopicId, bytes: u64) {
        let mut located = self.located_bytes.lock().expect("no holder panics");
        if !located.contains_key(&topic) {
            located.retain(|topic, _| view.topic(*topic).is_some());
        }
        *located.entry(topic).or_default() += bytes;
    }

    /// By the name of the topic.
    pub fn located_bytes(&self, view: &RootState) -> Vec<(String, u64)> {
        let located = self.located_bytes.lock().expect("no holder panics");
        located.iter().filter_map(|(topic, bytes)| Some((view.active_topic(*topic)?.name.clone(), *bytes))).collect()
    }
}

/// An empty batch that moves a reader past offsets without records, so that it asks for the next extent from its start.
pub(super) fn skip_to(next: Offset) -> FetchedRecords {
    let mut batches = BufList::new();
    patch::append_patched(&offset_gap(1)[0], next - 1, LeaderEpoch(-1), None, &mut batches).expect("a valid batch");
    FetchedRecords { batches, ..FetchedRecords::default() }
}
