//! The tagged field of Fetch with which a reader gets locations instead of records. Its content is JSON: a [`Lookup`] in the
//! request, and a list of [`Location`]s in the response.

use serde::{Deserialize, Serialize};

pub const TAG: i32 = 10_000;
/// Of this field and of extents.
pub const VERSION: u32 = 1;

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Lookup {
    /// A broker that does not know it returns records.
    pub version: u32,
    /// Shorter extents arrive as records.
    pub bytes_min: u64,
    /// The reader has its own credentials, so it can use locations without a URL.
    pub accepts_keys: bool,
}

/// An extent: adjacent batches of one partition, with an index. It has no `Debug`, because the URL is a secret.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Location {
    pub partition: i32,
    pub base_offset: i64,
    pub last_offset: i64,
    /// Relative to the URL of the store.
    pub key: String,
    pub start: u64,
    pub len: u64,
    /// Valid only with the header `Range` for exactly these bytes.
    pub url: Option<String>,
}
