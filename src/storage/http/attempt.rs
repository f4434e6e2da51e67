//! One attempt of a request: its time limit, and the checks of a response that reports success.

use std::error::Error;
use std::pin::pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{Stream, TryStreamExt};
use milepost_types::{ByteRange, with_causes};

use crate::{ChunkedBytes, OBJECT_BYTES_MAX, ObjectKey, StorageError, crc32c, layout};

/// Limit for an attempt, in addition to the time for transferring its bytes.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// Limit for listing or deleting a page of keys, which takes seconds on busy servers.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// The slowest transfer rate of a healthy link.
const BYTES_PER_SECOND_MIN: u64 = 2 << 20;

/// The rate that a large upload may have if no client with a timeout waits for it.
const PATIENT_BYTES_PER_SECOND_MIN: u64 = 128 << 10;

/// The slowest rate of one of the many transfers on a saturated link.
pub const SATURATED_BYTES_PER_SECOND_MIN: u64 = 8 << 10;

#[derive(Debug, Clone, Copy)]
pub enum Attempt<'a> {
    Put { key: &'a ObjectKey, len: usize },
    Get(&'a ObjectKey, Option<ByteRange>),
    Head(&'a ObjectKey),
    List,
    Delete,
}

impl Attempt<'_> {
    pub fn operation(self) -> &'static str {
        match self {
            Attempt::Put { .. } => "put",
            Attempt::Get(..) => "get",
            Attempt::Head(_) => "head",
            Attempt::List => "list",
            Attempt::Delete => "delete",
        }
    }

    /// The error if the request may have taken effect. Only a repeated PUT can fail because of its own first success.
    pub fn no_response(self, reason: impl ToString) -> StorageError {
        match self {
            Attempt::Put { .. } => StorageError::outcome_unknown(self.operation(), reason),
            _ => StorageError::retryable(self.operation(), reason),
        }
    }

    /// Interrupts a request that exceeds its time limit. That of a GET ends with the header of the response. The caller of a
    /// PUT may set a shorter one, because it knows whether the link is saturated.
    pub async fn in_time<T>(self, request: impl Future<Output = T>) -> Result<T, StorageError> {
        let limit = match self {
            Attempt::Put { len, .. } => saturated_timeout(len as u64),
            Attempt::Get(..) | Attempt::Head(_) => ATTEMPT_TIMEOUT,
            Attempt::List | Attempt::Delete => PAGE_TIMEOUT,
        };
        self.within(limit, request).await
    }

    async fn within<T>(self, limit: Duration, request: impl Future<Output = T>) -> Result<T, StorageError> {
        tokio::time::timeout(limit, request)
            .await
            .map_err(|_| self.no_response(format!("no response within {limit:?}")))
    }
}

/// The time limit of an attempt on a healthy link.
pub fn transfer_timeout(bytes: u64) -> Duration {
    ATTEMPT_TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN)
}

/// The additional time of an upload for which no client with a timeout waits. On a slow link, its retry would be no faster.
pub fn patience(bytes: u64) -> Duration {
    Duration::from_secs(bytes / PATIENT_BYTES_PER_SECOND_MIN)
}

fn saturated_timeout(bytes: u64) -> Duration {
    2 * ATTEMPT_TIMEOUT + Duration::from_secs(bytes / SATURATED_BYTES_PER_SECOND_MIN)
}

/// The checksum that the bytes of a PUT must have.
pub fn crc32c_to_store(key: &ObjectKey, bytes: &ChunkedBytes) -> u32 {
    // A part of a snapshot may end with bytes of a client, which only look like a footer.
    if key.has_batches() { layout::object_crc32c(bytes) } else { bytes.crc32c() }
}

/// Checks that a successful response to a PUT is that of a store. A misrouted proxy may respond with 200 too.
pub fn check_stored(e_tag: Option<&str>, crc32c: Option<&str>, crc32c_sent: &str) -> Result<(), StorageError> {
    if e_tag.is_none_or(str::is_empty) {
        return Err(StorageError::outcome_unknown(
            "put",
            "the response has no ETag, so it is not from an object store",
        ));
    }
    if crc32c.is_some_and(|crc32c| crc32c != crc32c_sent) {
        return Err(StorageError::outcome_unknown("put", "the response has the checksum of other bytes"));
    }
    Ok(())
}

/// The last position of a range that is not empty. Servers parse positions as signed numbers. No object is that long.
pub fn last_position(key: &ObjectKey, range: ByteRange) -> Result<u64, StorageError> {
    let last = range.end().min(i64::MAX as u64) - 1;
    if range.start > last { Err(StorageError::OutOfRange { key: key.clone(), start: range.start }) } else { Ok(last) }
}

/// Reads the `len` bytes of the response to a GET. A whole object is checked against the store's checksum.
pub async fn read_object<E: Error + 'static>(
    key: &ObjectKey,
    range: Option<ByteRange>,
    len: u64,
    crc32c_stored: Option<u32>,
    body: impl Stream<Item = Result<Bytes, E>>,
) -> Result<Bytes, StorageError> {
    if len > range.map_or(OBJECT_BYTES_MAX, |range| range.len) {
        return Err(StorageError::corrupt(key, format!("{len} bytes are more than expected")));
    }
    let attempt = Attempt::Get(key, range);
    let bytes = attempt.within(saturated_timeout(len), collect(attempt, body, len as usize)).await??;
    if range.is_none() && crc32c_stored.is_some_and(|stored| stored != crc32c(&bytes)) {
        return Err(StorageError::corrupt(key, "does not match its checksum"));
    }
    Ok(bytes)
}

/// Reads a body of known length into one buffer. A body that arrives in one piece is not copied. A slow body continues as long as
/// bytes arrive: on a saturated link, a retry would be slower still.
async fn collect<E: Error + 'static>(
    attempt: Attempt<'_>,
    body: impl Stream<Item = Result<Bytes, E>>,
    len: usize,
) -> Result<Bytes, StorageError> {
    let mut body = pin!(body.map_err(|e| StorageError::retryable("get", with_causes(&e))));
    let mut bytes = BytesMut::new();
    while let Some(piece) = attempt.within(ATTEMPT_TIMEOUT, body.try_next()).await?? {
        if piece.len() > len - bytes.len() {
            return Err(StorageError::retryable("get", "the body is longer than its announced length"));
        }
        if piece.len() == len {
            return Ok(piece);
        }
        bytes.reserve(len - bytes.len());
        bytes.extend_from_slice(&piece);
    }
    if bytes.len() < len {
        return Err(StorageError::retryable("get", "the body is shorter than its announced length"));
    }
    Ok(bytes.freeze())
}
