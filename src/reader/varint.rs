//! Numbers of seven bits per byte, lowest first. Signed ones are in zigzag encoding.

use bytes::Buf;

pub(crate) fn unsigned(bytes: &mut impl Buf) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = bytes.try_get_u8().ok()?;
        value |= u64::from(byte & 0x7f).checked_mul(1 << shift)?;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

pub(crate) fn signed(bytes: &mut impl Buf) -> Option<i64> {
    unsigned(bytes).map(|raw| (raw >> 1) as i64 ^ -((raw & 1) as i64))
}
