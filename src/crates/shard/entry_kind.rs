//! The first byte of each log entry. The numbers are persistent and never reused.

use bytes::{BufMut, BytesMut};
use milepost_types::FormatLevel;

pub const CREATE_PARTITIONS: u8 = 1;
pub const APPEND: u8 = 2;
pub const RELEASE_HELD_BATCHES: u8 = 3;
pub const DELETE_TOPIC: u8 = 4;
pub const FENCE_BROKERS: u8 = 5;
pub const EXPIRE_PRODUCERS: u8 = 6;
pub const COMMIT_OFFSETS: u8 = 7;
pub const SAVE_CLASSIC_GROUP: u8 = 8;
pub const DELETE_GROUP: u8 = 9;
pub const DELETE_OFFSETS: u8 = 10;
pub const ADVANCE_CLOCK: u8 = 12;
pub const INIT_TRANSACTIONAL_ID: u8 = 20;
pub const ADD_PARTITIONS_TO_TXN: u8 = 21;
pub const PREPARE_TXN: u8 = 22;
pub const COMPLETE_TXN: u8 = 23;
pub const REMOVE_TRANSACTIONAL_ID: u8 = 24;
pub const CHANGE_CONSUMER_GROUP: u8 = 32;
pub const OFFSET_COMMIT_BATCH: u8 = 33;
pub const SET_TIMESTAMP_TYPE: u8 = 36;
pub const WRITE_TXN_MARKERS: u8 = 40;
pub const COMMIT_TRANSACTIONAL_OFFSETS: u8 = 41;
pub const ADVANCE_LOG_START: u8 = 44;
pub const REPLACE_POINTERS: u8 = 45;
pub const UPDATE_SHARE_PARTITIONS: u8 = 46;
pub const CHANGE_SHARE_GROUP: u8 = 47;
pub const EXPIRE_GROUPS: u8 = 48;
pub const TRANSACTION_BATCH: u8 = 49;
pub const REJECT_NEW_PRODUCERS: u8 = 50;
pub const COMPLETE_CLEANING: u8 = 51;
pub const ADVANCE_ERASURE: u8 = 52;
pub const RAISE_EPOCH_BASE: u8 = 53;
pub const APPEND_COPIES: u8 = 54;
pub const SET_WRITER: u8 = 55;
pub const COPY_OFFSETS: u8 = 56;
pub const LIMIT_APPEND_TIMES: u8 = 57;
pub const CHANGE_STREAMS_GROUP: u8 = 58;
pub const NAME_TOPICS: u8 = 59;
pub const ADD_DEAD_LETTERS: u8 = 60;
pub const REMOVE_DEAD_LETTERS: u8 = 61;
pub const LIMIT_TOMBSTONES: u8 = 62;
pub const FENCE_STAMPS: u8 = 63;
pub const START_SHARE_GROUPS: u8 = 64;
pub const SET_WALL_TIME: u8 = 65;
#[cfg(feature = "test-format-level")]
pub const TEST: u8 = 255;

/// The version of an append outside the main stream. It has the same fields.
pub const APPEND_TO_OTHER_STREAM: u8 = 3;

/// The lowest format level at which entries of this kind and version may be written. `None` if this build cannot read
/// them.
pub fn min_level(kind: u8, version: u8) -> Option<FormatLevel> {
    match (kind, version) {
        (
            CREATE_PARTITIONS
            | APPEND
            | FENCE_BROKERS
            | EXPIRE_PRODUCERS
            | CHANGE_CONSUMER_GROUP
            | DELETE_OFFSETS
            | REPLACE_POINTERS,
            2,
        )
        | (
            RELEASE_HELD_BATCHES
            | DELETE_TOPIC
            | COMMIT_OFFSETS
            | SAVE_CLASSIC_GROUP
            | DELETE_GROUP
            | ADVANCE_CLOCK
            | INIT_TRANSACTIONAL_ID
            | ADD_PARTITIONS_TO_TXN
            | PREPARE_TXN
            | COMPLETE_TXN
            | REMOVE_TRANSACTIONAL_ID
            | OFFSET_COMMIT_BATCH
            | SET_TIMESTAMP_TYPE
            | WRITE_TXN_MARKERS
            | COMMIT_TRANSACTIONAL_OFFSETS
            | ADVANCE_LOG_START
            | UPDATE_SHARE_PARTITIONS
            | CHANGE_SHARE_GROUP
            | EXPIRE_GROUPS
            | TRANSACTION_BATCH
            | REJECT_NEW_PRODUCERS
            | COMPLETE_CLEANING,
            1,
        ) => Some(FormatLevel::FIRST),
        (ADVANCE_ERASURE | RAISE_EPOCH_BASE | APPEND_COPIES | SET_WRITER | COPY_OFFSETS, 1)
        | (APPEND, APPEND_TO_OTHER_STREAM) => Some(FormatLevel::SECOND),
        (LIMIT_APPEND_TIMES..=REMOVE_DEAD_LETTERS, 1) => Some(FormatLevel::THIRD),
        (LIMIT_TOMBSTONES, 1) => Some(FormatLevel::FOURTH),
        (FENCE_STAMPS..=SET_WALL_TIME, 1) => Some(FormatLevel::FIFTH),
        #[cfg(feature = "test-format-level")]
        (TEST, 1) => Some(FormatLevel::TEST),
        _ => None,
    }
}

/// The version that [`put`] writes for this kind: the second byte.
pub fn version(kind: u8) -> u8 {
    match kind {
        CREATE_PARTITIONS
        | APPEND
        | FENCE_BROKERS
        | EXPIRE_PRODUCERS
        | CHANGE_CONSUMER_GROUP
        | DELETE_OFFSETS
        | REPLACE_POINTERS => 2,
        _ => 1,
    }
}

/// Begins the encoding of an entry.
pub fn put(out: &mut BytesMut, kind: u8) {
    out.put_slice(&[kind, version(kind)]);
}
