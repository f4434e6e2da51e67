//! Record batches of version 2 as bytes: parsing, validation, building, patching, removing records.
//!
//! - **In**: the `records` field of a partition, from a client or from an object.
//! - **Out**: parsed headers, validated batches, batches patched for a reader, decoded records.
//! - **Promises**: input is never trusted: every function returns an error instead of panicking, and allocates no more
//!   than the limit of its caller. A [`ValidBatch`] can only be created by [`validate`]. Record bytes are shared, not
//!   copied, from the socket to the store and back.
//! - **Never**: async, clocks, the object store, Kafka error codes, topic names.
//! - **Limits**: a batch has at most `i32::MAX` bytes; the others are in [`BatchRules`] and in the arguments of
//!   [`records`].
//!
//! ```text
//!  0         8        12       16    17     21    23         27       35       43    51    57    61
//!  | base    | length | leader | mag | crc  | att | last off | base   | max    | producer    | n | records …
//!  | offset  |        | epoch  | ic  |      |     | delta    | time   | time   | id, ep, seq |   |
//!  '------ outside the CRC ----------'      '------------- covered by the CRC-32C ------------- …
//! ```

mod buf_list;
pub mod build;
mod crc;
mod header;
mod inflate;
mod legacy;
mod lost_range;
pub mod patch;
mod recompress;
pub mod records;
mod schema_ids;
mod stored;
mod streamed;
mod validate;
pub mod varint;

#[cfg(test)]
mod records_test;
#[cfg(test)]
mod stored_test;
#[cfg(test)]
mod untrusted_bytes_test;
#[cfg(test)]
mod validate_test;

pub use buf_list::BufList;
pub use header::{
    Attributes, BatchHeader, BatchPrefix, CRC_START, Codec, HEADER_BYTES, NO_PRODUCER, NO_SEQUENCE, TimestampType,
};
pub use legacy::{is_legacy, split_any_format};
pub use lost_range::{lost_range, offset_gap};
pub use recompress::Compression;
pub use schema_ids::has_schema_id;
pub use stored::{FilteredRecords, StoredBatch, StoredRecord, StoredRecords};
pub use streamed::{RECORD_HEAD_BYTES_MAX, StreamedRecords};
pub use validate::{BatchRules, RECORDS_REJECTED_MAX, ValidBatch, check_crc, validate};

use milepost_types::Timestamp;

/// Why a batch is rejected. The caller maps the variant to an error code of Kafka.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// Kafka 4 no longer supports magic 0 and 1. There are no values above 2.
    #[error("record batch has magic {0}, only 2 is supported")]
    InvalidMagic(i8),
    /// The bytes were damaged or truncated in transit. A retry may succeed.
    #[error("corrupt record batch: {0}")]
    Corrupt(&'static str),
    /// The batch length exceeds the bytes of the request. The request frame is complete, so this is an error of the
    /// client.
    #[error("record batch is truncated")]
    Truncated,
    #[error("record batch of {bytes} bytes exceeds the limit of {max}")]
    TooLarge { bytes: usize, max: usize },
    /// An unknown codec number (5 to 7), or zstd in a request version that does not support it.
    #[error("compression codec {0} is not supported")]
    UnsupportedCodec(u8),
    /// The batch is intact but invalid. A retry cannot succeed.
    #[error("invalid record batch: {0}")]
    InvalidRecord(&'static str),
    /// The timestamp type is not allowed by the topic.
    #[error("invalid timestamp: {0}")]
    InvalidTimestamp(&'static str),
    /// (index, timestamp) of the first records with timestamps outside of the range that the topic accepts.
    #[error("records have timestamps outside of the accepted range")]
    TimestampsOutOfRange(Vec<(i32, Timestamp)>),
    /// Indexes of the first records without a key, in a topic that requires keys.
    #[error("records have no key")]
    MissingKeys(Vec<i32>),
    /// The decompressed records exceed the caller's limit.
    #[error("records exceed {max} bytes after decompression")]
    InflatesTooLarge { max: usize },
}
