/// Its partitions hold the consumer groups. It has no records.
pub const CONSUMER_OFFSETS: &str = "__consumer_offsets";
/// Its partitions hold the transactional ids. It has no records.
pub const TRANSACTION_STATE: &str = "__transaction_state";

/// Whether clients can neither write to this topic nor change it.
pub fn is_internal(name: &str) -> bool {
    matches!(name, CONSUMER_OFFSETS | TRANSACTION_STATE)
}
