//! Rejects records without an allowed schema id.

use milepost_cluster::dynamic_config::schema_ids::SCHEMA_IDS;
use milepost_wire::batch::ValidBatch;
use milepost_wire::protocol::ErrorCode;

use crate::produce::error_codes::batch_error_code;
use crate::produce::failure::{ProduceFailure, RecordErrors};

/// Decompresses the batches, up to `bytes_max` each.
pub(super) fn check_schema_ids(
    batches: &[ValidBatch],
    allowed: &[i32],
    bytes_max: usize,
) -> Result<(), ProduceFailure> {
    for batch in batches {
        let rejected = batch.without_schema_id(allowed, bytes_max).map_err(|e| batch_error_code(&e))?;
        if !rejected.is_empty() {
            let message = format!("The value does not begin with a schema id of the topic's {SCHEMA_IDS}.");
            let records = rejected.into_iter().map(|index| (index, message.clone())).collect();
            let record_errors = Some(Box::new(RecordErrors { message, records }));
            return Err(ProduceFailure { error: ErrorCode::InvalidRecord, record_errors });
        }
    }
    Ok(())
}
