//! The column `_kafka_error`. A table stores only the text of an error, so these texts are a format: tables that exist have them.

use super::arrays::Concern;

/// Begins the error of a row that has a value without a fitting column.
pub(super) const MISMATCH: &str = "mismatch: ";
/// Ends the error of a row whose `_kafka_value` is not the bytes of its record.
pub(super) const WITHOUT_EXCLUDED: &str = "; _kafka_value is JSON without the excluded fields";

/// What the error of a stored row states.
#[derive(Clone, Copy)]
pub(super) struct StoredError {
    /// `None` for the other kinds of errors.
    pub mismatch: Option<Concern>,
    /// `_kafka_value` is JSON without the excluded fields, instead of the bytes of the record.
    pub has_json_value: bool,
}

impl StoredError {
    pub fn parse(text: &str) -> StoredError {
        StoredError {
            mismatch: text.strip_prefix(MISMATCH).map(Concern::of),
            has_json_value: text.ends_with(WITHOUT_EXCLUDED),
        }
    }

    pub fn is_mismatch(self) -> bool {
        self.mismatch.is_some()
    }
}
