use crate::ObjectKey;

/// Errors of the object store. Each variant implies how the caller should react.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// The object does not exist. Look up the location of the data again; repeating the read will not help.
    #[error("{key}: no such object")]
    NotFound { key: ObjectKey },

    /// The key is taken, possibly by an earlier attempt of the caller.
    /// [`put_idempotent`](crate::put_idempotent) compares the content to find out.
    #[error("{key}: exists already")]
    AlreadyExists { key: ObjectKey },

    /// The range starts at or after the end of the object: the caller computed a wrong range.
    #[error("{key}: range starts at {start}, at or after the end of the object")]
    OutOfRange { key: ObjectKey, start: u64 },

    /// The request certainly had no effect, or is harmless to repeat. Retry after a pause.
    #[error("{operation}: {reason} (may be repeated)")]
    Retryable { operation: &'static str, reason: String },

    /// The request may have taken effect, or may still do so. Determine the outcome before relying on it.
    #[error("{operation}: {reason} (outcome unknown)")]
    OutcomeUnknown { operation: &'static str, reason: String },

    /// The store has no space left. Report it to the operator and to producers. Do not use the key for other bytes.
    #[error("{operation}: {reason}")]
    Full { operation: &'static str, reason: String },

    /// The store or the configuration forbids it: credentials, missing bucket, violated contract. Report it to the
    /// operator.
    #[error("{operation}: refused: {reason}")]
    Refused { operation: &'static str, reason: String },

    /// Only the permission for this kind of request is missing, so others may succeed. The request had no effect. If it
    /// `is_transient`, the credentials are being renewed: retry after a pause. Otherwise report it to the operator.
    #[error("{operation}: {}", denial(.reason, *.is_transient))]
    Denied { operation: &'static str, reason: String, is_transient: bool },

    /// The bytes differ from those that were written. Do not use them.
    #[error("{key}: corrupt: {reason}")]
    Corrupt { key: ObjectKey, reason: String },
}

fn denial(reason: &str, is_transient: bool) -> String {
    if is_transient { format!("{reason} (may be repeated)") } else { format!("refused: {reason}") }
}

impl StorageError {
    /// Whether a retry after a pause may succeed, or may at least determine the outcome.
    pub fn is_transient(&self) -> bool {
        self.is_retryable() || matches!(self, StorageError::OutcomeUnknown { .. } | StorageError::Full { .. })
    }

    /// Whether a retry may succeed, and the request had no effect or is harmless to repeat.
    pub(crate) fn is_retryable(&self) -> bool {
        matches!(self, StorageError::Retryable { .. } | StorageError::Denied { is_transient: true, .. })
    }

    /// Whether the request fails until the operator changes something.
    pub fn is_refusal(&self) -> bool {
        matches!(self, StorageError::Refused { .. } | StorageError::Denied { is_transient: false, .. })
    }

    pub(crate) fn is_denied(&self) -> bool {
        matches!(self, StorageError::Denied { .. })
    }

    /// Whether the store could not be used, whatever the object.
    pub fn is_failure_of_access(&self) -> bool {
        self.is_transient() || self.is_refusal()
    }

    /// Whether the store does not respond or is failing, so that waiting may help.
    pub fn is_outage(&self) -> bool {
        matches!(self, StorageError::Retryable { .. } | StorageError::OutcomeUnknown { .. })
    }

    /// Whether the object is missing or has wrong bytes.
    pub fn is_damage(&self) -> bool {
        matches!(self, StorageError::NotFound { .. } | StorageError::Corrupt { .. } | StorageError::OutOfRange { .. })
    }

    pub fn retryable(operation: &'static str, reason: impl ToString) -> Self {
        StorageError::Retryable { operation, reason: reason.to_string() }
    }

    pub(crate) fn outcome_unknown(operation: &'static str, reason: impl ToString) -> Self {
        StorageError::OutcomeUnknown { operation, reason: reason.to_string() }
    }

    pub fn full(operation: &'static str, reason: impl ToString) -> Self {
        StorageError::Full { operation, reason: reason.to_string() }
    }

    pub fn refused(operation: &'static str, reason: impl ToString) -> Self {
        StorageError::Refused { operation, reason: reason.to_string() }
    }

    pub(crate) fn denied(operation: &'static str, reason: impl ToString) -> Self {
        StorageError::Denied { operation, reason: reason.to_string(), is_transient: false }
    }

    pub fn corrupt(key: &ObjectKey, reason: impl ToString) -> Self {
        StorageError::Corrupt { key: key.clone(), reason: reason.to_string() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denial_is_handled_like_a_refusal_or_a_retryable_error_but_is_no_outage() {
        for like in [StorageError::refused("put", "403"), StorageError::retryable("put", "403")] {
            let denied =
                StorageError::Denied { operation: "put", reason: "403".into(), is_transient: like.is_transient() };
            assert_eq!(denied.to_string(), like.to_string());
            assert_eq!(denied.is_transient(), like.is_transient());
            assert_eq!(denied.is_refusal(), like.is_refusal());
            assert!(denied.is_failure_of_access() && !denied.is_outage());
        }
    }
}
