//! Transaction markers: the log entry that ends a transaction in partitions, and the check for repeated and stale
//! markers.

use bytes::{BufMut, BytesMut};
use serde::{Deserialize, Serialize};

use crate::commit_result::Rejection;
use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{LeaderEpoch, Producer, Slot, Timestamp};

/// Stands for the number of the open transaction. WriteTxnMarkers requests of administrators contain no number.
pub const ANY_TRANSACTION: u64 = 0;

/// Ends one transaction in partitions of this shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteTxnMarkers {
    pub append_time: Timestamp,
    /// Batches of older epochs are fenced by the marker. With transaction version 2 this is the epoch after that of the
    /// transaction.
    pub producer: Producer,
    /// Transactions of a producer id are numbered from 1; or [`ANY_TRANSACTION`].
    pub txn_no: u64,
    pub commit: bool,
    pub coordinator_epoch: LeaderEpoch,
    pub targets: Vec<TxnMarkerTarget>,
}

/// A partition that was part of the transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TxnMarkerTarget {
    pub slot: Slot,
    /// A partition of `__consumer_offsets`: it has groups and their offsets, and no records.
    pub has_groups: bool,
}

impl WriteTxnMarkers {
    pub(super) fn put(&self, out: &mut BytesMut) {
        varint::put_signed(out, self.append_time);
        varint::put_signed(out, self.producer.id);
        varint::put_signed(out, self.producer.epoch.into());
        varint::put(out, self.txn_no);
        out.put_u8(self.commit.into());
        varint::put_signed(out, self.coordinator_epoch.into());
        varint::put(out, self.targets.len() as u64);
        for target in &self.targets {
            varint::put(out, u64::from(target.slot) << 1 | u64::from(target.has_groups));
        }
    }

    pub(super) fn read(r: &mut VarintReader) -> Result<WriteTxnMarkers, MalformedBytes> {
        let append_time = r.signed()?;
        let producer = Producer { id: r.signed()?, epoch: r.signed_int()? };
        let txn_no = r.u64()?;
        let commit = r.byte()? != 0;
        let coordinator_epoch = LeaderEpoch(r.signed_int()?);
        let target = |r: &mut VarintReader| {
            let packed = r.u64()?;
            let slot = u32::try_from(packed >> 1).map(Slot).map_err(|_| MalformedBytes)?;
            Ok(TxnMarkerTarget { slot, has_groups: packed & 1 != 0 })
        };
        let targets = (0..r.count(1)?).map(|_| target(r)).collect::<Result<_, _>>()?;
        Ok(WriteTxnMarkers { append_time, producer, txn_no, commit, coordinator_epoch, targets })
    }
}

/// The ended transactions of a producer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedTransactions {
    /// All transactions up to this number have ended: their batches are rejected.
    pub last_ended: u64,
    /// Coordinator epoch of the last marker; `None` before the first.
    pub coordinator_epoch: Option<LeaderEpoch>,
}

impl EndedTransactions {
    /// Whether the marker ends a transaction. A repeated marker does not: it succeeds without an effect, however late
    /// it is. `epoch` is the current epoch of the producer.
    ///
    /// # Errors
    /// As in Kafka (`ProducerAppendInfo.appendEndTxnMarker`): the producer has a newer epoch, or a newer coordinator
    /// has written a marker.
    pub(super) fn check_marker(&self, epoch: Option<i16>, marker: &WriteTxnMarkers) -> Result<bool, Rejection> {
        if marker.txn_no != ANY_TRANSACTION && marker.txn_no <= self.last_ended {
            return Ok(false);
        }
        if epoch.is_some_and(|epoch| marker.producer.epoch < epoch) {
            return Err(Rejection::StaleProducerEpoch);
        }
        if self.coordinator_epoch.is_some_and(|latest| marker.coordinator_epoch < latest) {
            return Err(Rejection::StaleCoordinatorEpoch);
        }
        Ok(true)
    }

    /// `open` is the number of the transaction that the marker has ended, if one was open.
    pub(super) fn record_marker(&mut self, marker: &WriteTxnMarkers, open: Option<u64>) {
        self.last_ended = self.last_ended.max(marker.txn_no).max(open.unwrap_or(0));
        self.coordinator_epoch = Some(marker.coordinator_epoch);
    }
}
