//! CRC-32C (Castagnoli), the checksum of objects, their sections and Kafka's record batches.
//!
//! A checksum is a polynomial with one bit per coefficient. The highest bit is the coefficient of x⁰.

use bytes::Bytes;

/// From this length on, concatenating known checksums takes less time than reading the bytes again.
pub const CONCAT_BYTES_MIN: usize = 16 * 1024;

const POLYNOMIAL: u32 = 0x82F6_3B78;

/// `SHIFTS[n][k]` is the factor that appends k × 256ⁿ bytes.
static SHIFTS: [[u32; 256]; 8] = {
    let mut shifts = [[0; 256]; 8];
    let mut step = 1 << (31 - 8);
    let mut n = 0;
    while n < shifts.len() {
        let (mut k, mut factor) = (0, 1 << 31);
        while k < 256 {
            shifts[n][k] = factor;
            (k, factor) = (k + 1, multiply(factor, step));
        }
        (n, step) = (n + 1, factor);
    }
    shifts
};

pub fn crc32c(bytes: &[u8]) -> u32 {
    // `checksum` returns a 32-bit checksum in the low half.
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes) as u32
}

pub(super) fn crc32c_of_slices<'a>(slices: impl IntoIterator<Item = &'a Bytes>) -> u32 {
    let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    slices.into_iter().for_each(|slice| digest.update(slice));
    digest.finalize() as u32
}

/// The checksum of adjacent parts, from the checksum and the length of each. Unlike `crc_fast::checksum_combine`, this
/// builds no matrices for each part.
pub fn concat_crc32c(parts: impl IntoIterator<Item = (u32, u64)>) -> u32 {
    parts.into_iter().fold(0, |before, (crc, len)| {
        let digits = len.to_le_bytes().into_iter().zip(&SHIFTS).filter(|(digit, _)| *digit != 0);
        digits.fold(before, |shifted, (digit, factors)| multiply(shifted, factors[usize::from(digit)])) ^ crc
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

        #[test]
        fn long_parts_are_concatenated_as_by_crc_fast(first: u32, second: u32, len in 1u64..1 << 60) {
            let algorithm = crc_fast::CrcAlgorithm::Crc32Iscsi;
            let expected = crc_fast::checksum_combine(algorithm, first.into(), second.into(), len) as u32;
            prop_assert_eq!(concat_crc32c([(first, 1), (second, len)]), expected);
        }
    }
}
