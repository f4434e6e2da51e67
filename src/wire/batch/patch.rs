//! Adds to a stored batch the values that were assigned when it was committed: base offset, leader epoch and append
//! time.

use bytes::Bytes;
use milepost_types::{LeaderEpoch, Offset, Timestamp};

use super::{Attributes, BatchError, BatchHeader, BatchPrefix, BufList, HEADER_BYTES, TimestampType, crc, header};

/// For batches of at least this size, sharing the records and copying only the header is cheaper than copying
/// everything.
const SHARED_BATCH_BYTES_MIN: usize = 2048;

/// Appends `batch` to `out` with the assigned values. The CRC does not cover base offset and leader epoch. It covers
/// the append time of topics with `LogAppendTime`, and is computed again for these. Returns the new prefix.
/// A new CRC would hide damage, so the caller must have checked the old one.
///
/// # Errors
/// See [`BatchHeader::peek`]. Nothing is appended then.
pub fn append_patched(
    batch: &Bytes,
    base_offset: Offset,
    leader_epoch: LeaderEpoch,
    append_time: Option<Timestamp>,
    out: &mut BufList,
) -> Result<BatchPrefix, BatchError> {
    let header = BatchHeader::peek(batch)?;
    let mut head: [u8; HEADER_BYTES] = batch[..HEADER_BYTES].try_into().expect("peek has checked the length");
    let records = batch.slice(HEADER_BYTES..header.total_len);
    head[header::BASE_OFFSET].copy_from_slice(&base_offset.0.to_be_bytes());
    head[header::LEADER_EPOCH].copy_from_slice(&leader_epoch.0.to_be_bytes());
    // A producer may have set `LogAppendTime` itself, which is cleared here.
    let has_log_append_time = header.attributes.timestamp_type() == TimestampType::LogAppendTime;
    if append_time.is_some() || has_log_append_time {
        let attributes = match append_time {
            Some(_) => header.attributes.0 | Attributes::LOG_APPEND_TIME,
            None => header.attributes.with_create_time().0,
        };
        head[header::ATTRIBUTES].copy_from_slice(&attributes.to_be_bytes());
        head[header::MAX_TIMESTAMP].copy_from_slice(&append_time.unwrap_or(header.max_timestamp).to_be_bytes());
        let sum = crc::crc32c(&[&head[header::CRC_START..], &records]);
        head[header::CRC].copy_from_slice(&sum.to_be_bytes());
    }
    out.put(&head);
    if header.total_len >= SHARED_BATCH_BYTES_MIN {
        out.push(records);
    } else {
        out.put(&records);
    }
    Ok(BatchPrefix::of(&head))
}

#[cfg(test)]
mod tests {
    use milepost_types::Producer;

    use super::*;
    use crate::batch::build::{self, BatchOptions, NewRecord};
    use crate::batch::records;

    fn batch_of(value_bytes: usize) -> Bytes {
        let value = vec![b'v'; value_bytes];
        build::batch(&[NewRecord::value(&value, 1_000), NewRecord::value(b"second", 2_000)], &BatchOptions::default())
    }

    #[test]
    fn shares_the_records_of_a_large_batch_and_copies_a_small_one() {
        let big = batch_of(4_000);
        let mut out = BufList::new();
        append_patched(&big, Offset(77), LeaderEpoch(5), None, &mut out).unwrap();
        append_patched(&batch_of(10), Offset(79), LeaderEpoch(5), None, &mut out).unwrap();
        let chunks = out.into_chunks();
        assert_eq!(chunks.len(), 3);
        assert_eq!(chunks[1].as_ptr(), big[HEADER_BYTES..].as_ptr());
    }

    #[test]
    fn patching_offset_and_epoch_keeps_the_crc_valid() {
        for size in [10, 4_000] {
            let mut out = BufList::new();
            append_patched(&batch_of(size), Offset(77), LeaderEpoch(5), None, &mut out).unwrap();
            let patched = Bytes::from(out.to_vec());
            let header = BatchHeader::peek(&patched).unwrap();
            assert_eq!((header.base_offset, header.leader_epoch), (Offset(77), LeaderEpoch(5)));
            assert_eq!(header.crc, crc::crc32c(&[&patched[header::CRC_START..]]));
        }
    }

    #[test]
    fn log_append_time_set_by_a_producer_is_cleared() {
        let mut batch = batch_of(10).to_vec();
        batch[22] |= Attributes::LOG_APPEND_TIME as u8;
        build::write_crc(&mut batch);
        let mut out = BufList::new();
        append_patched(&batch.into(), Offset(7), LeaderEpoch(1), None, &mut out).unwrap();
        let patched = Bytes::from(out.to_vec());
        let header = BatchHeader::peek(&patched).unwrap();
        assert_eq!(header.attributes.timestamp_type(), TimestampType::CreateTime);
        assert_eq!(header.crc, crc::crc32c(&[&patched[header::CRC_START..]]));
        let times = records::iter(&patched, 1 << 20).unwrap().map(|record| record.unwrap().timestamp);
        assert_eq!(times.collect::<Vec<_>>(), [1_000, 2_000]);
    }

    #[test]
    fn all_records_get_the_append_time_and_the_crc_is_valid() {
        for size in [10, 4_000] {
            let mut out = BufList::new();
            append_patched(&batch_of(size), Offset(0), LeaderEpoch(0), Some(9_999), &mut out).unwrap();
            let patched = Bytes::from(out.to_vec());
            let header = BatchHeader::peek(&patched).unwrap();
            assert_eq!(header.attributes.timestamp_type(), TimestampType::LogAppendTime);
            assert_eq!(header.crc, crc::crc32c(&[&patched[header::CRC_START..]]));
            let times = records::iter(&patched, 1 << 20).unwrap().map(|record| record.unwrap().timestamp);
            assert_eq!(times.collect::<Vec<_>>(), [9_999, 9_999]);
        }
    }

    /// Compared with the bytes of kafka-clients 4.4 (`MemoryRecords.withEndTransactionMarker`, offset 41, leader epoch
    /// 5).
    #[test]
    fn end_transaction_markers_have_the_same_bytes_as_in_kafka() {
        let rest = "0030000000000000018bcfe5687b0000018bcfe5687b0000000000000fa00003ffffffff0000000120000000080000000";
        let commit = format!("0000000000000029000000420000000502d6b083cb{rest}10c00000000000c00");
        let abort = format!("0000000000000029000000420000000502228e5583{rest}00c00000000000c00");
        for (is_commit, bytes) in [(true, commit), (false, abort)] {
            let producer = Producer { id: 4000, epoch: 3 };
            let marker = build::end_transaction_marker(producer, is_commit, LeaderEpoch(12), 1_700_000_000_123);
            let mut out = BufList::new();
            append_patched(&marker, Offset(41), LeaderEpoch(5), None, &mut out).unwrap();
            let hex: String = out.to_vec().iter().map(|byte| format!("{byte:02x}")).collect();
            assert_eq!(hex, bytes);
            assert_eq!(hex.len() / 2, milepost_shard::CONTROL_BATCH_BYTES as usize);
        }
    }
}
