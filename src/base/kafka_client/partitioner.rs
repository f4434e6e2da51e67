//! The partition of a key, as in Kafka's Java producer.

pub fn partition_of(key: &[u8], partitions: usize) -> usize {
    (murmur2(key) & 0x7fff_ffff) as usize % partitions
}

/// MurmurHash2 with Kafka's seed.
fn murmur2(bytes: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    let multiply = |value: u32| value.wrapping_mul(0x5bd1_e995);
    let (words, tail) = bytes.as_chunks();
    let mut hash = SEED ^ bytes.len() as u32;
    for word in words {
        let word = multiply(u32::from_le_bytes(*word));
        hash = multiply(hash) ^ multiply(word ^ (word >> 24));
    }
    if !tail.is_empty() {
        hash = multiply(hash ^ tail.iter().rev().fold(0, |word, byte| (word << 8) | u32::from(*byte)));
    }
    hash = multiply(hash ^ (hash >> 13));
    hash ^ (hash >> 15)
}

#[cfg(test)]
mod tests {
    #[test]
    fn hashes_are_those_of_kafka() {
        let hashes = ["21", "abc", "a-little-bit-long-string"].map(|key| super::murmur2(key.as_bytes()) as i32);
        assert_eq!(hashes, [-973_932_308, 479_470_107, -985_981_536]);
    }
}
