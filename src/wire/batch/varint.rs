//! Decodes the varints in Kafka's records. [`put_signed`](milepost_types::varint::put_signed) encodes them.

/// Decodes a varint of at most five bytes and advances `bytes`.
pub fn get_i32(bytes: &mut &[u8]) -> Option<i32> {
    let raw = u32::try_from(get(bytes, 5)?).ok()?;
    Some((raw >> 1) as i32 ^ -((raw & 1) as i32))
}

/// Decodes a varlong of at most ten bytes and advances `bytes`.
pub(super) fn get_i64(bytes: &mut &[u8]) -> Option<i64> {
    let raw = get(bytes, 10)?;
    Some((raw >> 1) as i64 ^ -((raw & 1) as i64))
}

fn get(bytes: &mut &[u8], bytes_max: usize) -> Option<u64> {
    let mut value = 0u64;
    for (index, &byte) in bytes.iter().take(bytes_max).enumerate() {
        let group = u64::from(byte & 0x7f);
        let shift = 7 * index as u32;
        // Only one bit of the tenth group fits a u64.
        if shift == 63 && group > 1 {
            return None;
        }
        value |= group << shift;
        if byte & 0x80 == 0 {
            *bytes = &bytes[index + 1..];
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use milepost_types::varint::put_signed;

    use super::*;

    #[test]
    fn numbers_of_every_length_decode_to_the_encoded_value() {
        for shift in 0..64 {
            for value in [1i64 << shift, -(1i64 << (shift % 63)), (1i64 << shift).wrapping_sub(1)] {
                let mut out = Vec::new();
                put_signed(&mut out, value);
                let mut rest = out.as_slice();
                assert_eq!(get_i64(&mut rest), Some(value));
                assert!(rest.is_empty());
                out.clear();
                put_signed(&mut out, i64::from(value as i32));
                assert_eq!(get_i32(&mut out.as_slice()), Some(value as i32));
            }
        }
    }

    #[test]
    fn rejects_truncated_and_too_long_varints() {
        assert_eq!(get_i32(&mut [].as_slice()), None);
        assert_eq!(get_i32(&mut [0x80, 0x80].as_slice()), None);
        assert_eq!(get_i32(&mut [0xff; 6].as_slice()), None);
        assert_eq!(get_i32(&mut [0xff, 0xff, 0xff, 0xff, 0x7f].as_slice()), None);
        assert_eq!(get_i64(&mut [0xff; 11].as_slice()), None);
        let mut too_wide = [0xffu8; 10];
        too_wide[9] = 0x02;
        assert_eq!(get_i64(&mut too_wide.as_slice()), None);
    }
}
