/// The id and epoch of an idempotent or transactional producer (KIP-98).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Producer {
    pub id: i64,
    pub epoch: i16,
}

/// The count of sequence numbers: they wrap from `i32::MAX` to 0.
const SEQUENCE_COUNT: i64 = i32::MAX as i64 + 1;

/// The sequence number that is `increment` after `sequence` (Kafka: `DefaultRecordBatch.incrementSequence`).
pub fn increment_sequence(sequence: i32, increment: u32) -> i32 {
    ((i64::from(sequence) + i64::from(increment)) % SEQUENCE_COUNT) as i32
}

/// The distance from `expected` to `sequence`; negative if `sequence` is behind. The distance is always the shorter one
/// of the two around the wrap.
pub fn sequence_distance(expected: i32, sequence: i32) -> i64 {
    let ahead = (i64::from(sequence) - i64::from(expected)).rem_euclid(SEQUENCE_COUNT);
    if ahead < SEQUENCE_COUNT / 2 { ahead } else { ahead - SEQUENCE_COUNT }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_numbers_wrap_to_zero() {
        assert_eq!(increment_sequence(i32::MAX - 1, 4), 2);
        assert_eq!(sequence_distance(i32::MAX - 1, 2), 4);
        assert_eq!(sequence_distance(2, i32::MAX - 1), -4);
    }
}
