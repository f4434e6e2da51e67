//! Log entries of transaction coordinators, and their persistent encoding. Each [`TransactionChange`] is its own kind
//! of entry.

use bytes::{BufMut, BytesMut};

use crate::{by_topic, entry_kind};
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{Partition, Producer, ShardId, Slot, Timestamp};

/// A change of one transactional id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionEntry {
    pub slot: Slot,
    /// The Raft term of the coordinator. The entry has no effect in another term.
    pub term: u64,
    /// The time on the shard's clock, as measured by the coordinator.
    pub clock_ms: u64,
    pub transactional_id: String,
    /// The current revision of the id; 0 for a new id. The entry has no effect on another revision: the coordinator may
    /// have written it before the outcome of its previous entry was clear.
    pub revision: u64,
    pub change: TransactionChange,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransactionChange {
    /// InitProducerId: the id gets a new producer or epoch, which fences the previous one.
    Init { producer: Producer, last_epoch: i16, timeout_ms: u32 },
    /// Adds partitions to the transaction, or begins it with them. `started_at` is used only if it begins.
    AddPartitions { partitions: Vec<(Partition, ShardId)>, started_at: Timestamp },
    /// Decides the end of the transaction. An empty transaction begins and ends with this change.
    Prepare { commit: bool, epoch: i16, last_epoch: i16, next_producer_id: Option<i64>, prepared_at: Timestamp },
    /// All partitions have their markers.
    Complete,
    /// Removes an id that has expired.
    Remove,
}

impl TransactionEntry {
    pub(crate) fn put(&self, out: &mut BytesMut) {
        let kind = match &self.change {
            TransactionChange::Init { .. } => entry_kind::INIT_TRANSACTIONAL_ID,
            TransactionChange::AddPartitions { .. } => entry_kind::ADD_PARTITIONS_TO_TXN,
            TransactionChange::Prepare { .. } => entry_kind::PREPARE_TXN,
            TransactionChange::Complete => entry_kind::COMPLETE_TXN,
            TransactionChange::Remove => entry_kind::REMOVE_TRANSACTIONAL_ID,
        };
        entry_kind::put(out, kind);
        varint::put(out, self.slot.into());
        varint::put(out, self.term);
        varint::put(out, self.clock_ms);
        varint::put_bytes(out, self.transactional_id.as_bytes());
        varint::put(out, self.revision);
        match &self.change {
            TransactionChange::Init { producer, last_epoch, timeout_ms } => {
                varint::put_signed(out, producer.id);
                varint::put_signed(out, producer.epoch.into());
                varint::put_signed(out, (*last_epoch).into());
                varint::put(out, (*timeout_ms).into());
            }
            TransactionChange::AddPartitions { partitions, started_at } => {
                varint::put_signed(out, *started_at);
                put_partitions(out, partitions);
            }
            TransactionChange::Prepare { commit, epoch, last_epoch, next_producer_id, prepared_at } => {
                out.put_u8((*commit).into());
                varint::put_signed(out, (*epoch).into());
                varint::put_signed(out, (*last_epoch).into());
                varint::put_signed(out, next_producer_id.unwrap_or(-1));
                varint::put_signed(out, *prepared_at);
            }
            TransactionChange::Complete | TransactionChange::Remove => {}
        }
    }

    /// Decodes the bytes after the kind and its version.
    pub(crate) fn read(kind: u8, r: &mut VarintReader) -> Result<TransactionEntry, MalformedBytes> {
        let slot = Slot(r.int()?);
        let term = r.u64()?;
        let clock_ms = r.u64()?;
        let transactional_id = r.string()?;
        let revision = r.u64()?;
        let change = match kind {
            entry_kind::INIT_TRANSACTIONAL_ID => {
                let producer = Producer { id: r.signed()?, epoch: r.signed_int()? };
                TransactionChange::Init { producer, last_epoch: r.signed_int()?, timeout_ms: r.int()? }
            }
            entry_kind::ADD_PARTITIONS_TO_TXN => {
                TransactionChange::AddPartitions { started_at: r.signed()?, partitions: read_partitions(r)? }
            }
            entry_kind::PREPARE_TXN => TransactionChange::Prepare {
                commit: r.byte()? != 0,
                epoch: r.signed_int()?,
                last_epoch: r.signed_int()?,
                next_producer_id: Some(r.signed()?).filter(|id| *id >= 0),
                prepared_at: r.signed()?,
            },
            entry_kind::COMPLETE_TXN => TransactionChange::Complete,
            entry_kind::REMOVE_TRANSACTIONAL_ID => TransactionChange::Remove,
            _ => return Err(MalformedBytes),
        };
        Ok(TransactionEntry { slot, term, clock_ms, transactional_id, revision, change })
    }
}

pub fn put_partitions(out: &mut BytesMut, partitions: &[(Partition, ShardId)]) {
    by_topic::put(out, partitions, |(partition, _)| *partition, |out, (_, shard)| varint::put(out, (*shard).into()));
}

pub fn read_partitions(r: &mut VarintReader) -> Result<Vec<(Partition, ShardId)>, MalformedBytes> {
    by_topic::read(r, |r, partition| Ok((partition, ShardId(r.int()?))))
}
