use milepost_storage::{ObjectKey, StorageError};
use milepost_types::ByteRange;

/// Errors of a read. Each variant implies how the reader should react.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CacheError {
    /// The object no longer exists: it was compacted or has expired. Look up the location of the batches again.
    #[error("{key}: no such object")]
    NotFound { key: ObjectKey },

    /// The object has no such bytes, or the range is longer than one read may be. The batch pointer was wrong.
    #[error("{key}: no bytes {}..{}", range.start, range.end())]
    OutOfRange { key: ObjectKey, range: ByteRange },

    /// The store did not return the bytes in time. Retry later.
    #[error("not available now: {0}")]
    Unavailable(StorageError),

    /// The store refused the request or returned an invalid response. Retrying will not help.
    #[error(transparent)]
    Store(StorageError),
}

/// The disk tier cannot be used. Report it to the operator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("disk cache {dir}: {reason}")]
pub struct CacheOpenError {
    pub dir: String,
    pub reason: String,
}

impl CacheError {
    pub(super) fn from_store(key: ObjectKey, range: ByteRange, error: StorageError) -> CacheError {
        match error {
            StorageError::NotFound { .. } => CacheError::NotFound { key },
            StorageError::OutOfRange { .. } => CacheError::OutOfRange { key, range },
            error if error.is_transient() => CacheError::Unavailable(error),
            error => CacheError::Store(error),
        }
    }
}
