//! CRC-32C (Castagnoli), the checksum of objects, their sections and Kafka's record batches.
//!
//! A checksum is a polynomial with one bit per coefficient. The highest bit is the coefficient of x⁰.

/// From this length on, concatenating known checksums takes less time than reading the bytes again.
pub const CONCAT_BYTES_MIN: usize = 16 * 1024;

const POLYNOMIAL: u32 = 0x82F6_3B78;

/// Element `n` is the factor that appends 2ⁿ bytes.
const SHIFTS: [u32; 64] = {
    let mut shifts = [1 << (31 - 8); 64];
    let mut n = 1;
    while n < shifts.len() {
        shifts[n] = multiply(shifts[n - 1], shifts[n - 1]);
        n += 1;
    }
    shifts
};

pub fn crc32c(bytes: &[u8]) -> u32 {
    // `checksum` returns a 32-bit checksum in the low half.
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes) as u32
}

/// The checksum of adjacent parts, from the checksum and the length of each. Unlike `crc_fast::checksum_combine`, this
/// builds no matrices for each part.
pub fn concat_crc32c(parts: impl IntoIterator<Item = (u32, u64)>) -> u32 {
    parts.into_iter().fold(0, |before, (crc, len)| {
        let bits = (0..SHIFTS.len()).filter(|bit| len >> bit & 1 == 1);
        bits.fold(before, |shifted, bit| multiply(shifted, SHIFTS[bit])) ^ crc
    })
}

/// The product modulo [`POLYNOMIAL`].
const fn multiply(mut a: u32, mut b: u32) -> u32 {
    let mut product = 0;
    while a != 0 {
        product ^= b * (a >> 31);
        a <<= 1;
        b = (b >> 1) ^ (POLYNOMIAL * (b & 1));
    }
    product
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn concatenated_checksums_equal_the_checksum_of_all_bytes(
            parts in vec((any::<u8>(), prop_oneof![0usize..9, 0usize..3 << 20]), 0..5),
        ) {
            let parts: Vec<Vec<u8>> = parts.into_iter().map(|(byte, len)| vec![byte; len]).collect();
            let concatenated = concat_crc32c(parts.iter().map(|part| (crc32c(part), part.len() as u64)));
            prop_assert_eq!(concatenated, crc32c(&parts.concat()));
        }
    }
}
