//! The start offset of a group that reads a partition for the first time (`share.auto.offset.reset`).

use std::sync::Weak;

use milepost_base::runtime::now_ms;
use milepost_cluster::dynamic_config::{ShareDeliveryConfig, ShareOffsetReset};
use milepost_records::fetch::PartitionLocation;
use milepost_shard::PartitionState;
use milepost_types::{Offset, Partition};
use milepost_wire::protocol::ErrorCode;

use crate::share_partition::leader::{SharePartitionKey, SharePartitionLeader, WAITING_MAX};

/// The result of a search by time.
pub(super) struct FoundStart {
    key: SharePartitionKey,
    partition: Partition,
    offset: Result<Offset, ErrorCode>,
}

impl SharePartitionLeader {
    pub(super) fn initialize(&mut self, key: SharePartitionKey, config: &ShareDeliveryConfig, state: &PartitionState) {
        let end = if config.read_committed { state.last_stable_offset() } else { state.high_watermark };
        let timestamp = match config.offset_reset {
            ShareOffsetReset::Earliest => return self.reset_partition(&key, state.log_start_offset, None),
            ShareOffsetReset::Latest => return self.reset_partition(&key, end, None),
            ShareOffsetReset::ByDuration(age) => now_ms().saturating_sub(age.as_millis() as i64).max(0),
        };
        // No record before this pointer is young enough.
        let earliest = state.pointers.from_timestamp(timestamp).next().map_or(end, |pointer| pointer.base_offset);
        let Some(fetch) = self.fetch.as_ref().filter(|_| earliest < end) else {
            return self.reset_partition(&key, earliest.min(end), None);
        };
        let Some(fetch) = fetch.get().and_then(Weak::upgrade) else { return };
        if self.searched.len() < WAITING_MAX && self.searched.insert(key.clone()) {
            let location = PartitionLocation { partition: state.id, shard: self.shard.id };
            self.searches.spawn(async move {
                let offset = fetch.offset_for_time(location, timestamp).await;
                FoundStart {
                    key,
                    partition: location.partition,
                    offset: offset.map(|of| of.map_or(end, |of| of.min(end))),
                }
            });
        }
    }

    /// Has no effect if the topic was deleted, or the group has got an offset, during the search.
    pub(super) fn start_at(&mut self, FoundStart { key, partition, offset }: FoundStart) {
        self.searched.remove(&key);
        if self.slot_of(&partition) != Ok(key.slot) || self.load(&key).is_err() || self.partitions.contains_key(&key) {
            return;
        }
        match offset {
            Ok(offset) => self.reset_partition(&key, offset, None),
            Err(error) => self.fail_waiting(&key, error),
        }
    }
}
