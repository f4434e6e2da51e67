//! Parses messages of formats 0 and 1 (Kafka: `LegacyRecord`).
//!
//! ```text
//! offset i64 | length i32 | CRC-32 u32 | magic u8 | attributes u8 | timestamp i64, in format 1 | key | value
//! ```

/// What is wrong with the bytes.
type Damage = &'static str;

const TOO_SHORT: Damage = "a message is shorter than its fields";
const CODEC_BITS: u8 = 0b111;

#[derive(Debug, Clone, Copy)]
pub struct Message<'a> {
    pub offset: i64,
    pub crc: u32,
    /// The bytes that the CRC covers. It has not been checked.
    pub covered: &'a [u8],
    pub magic: u8,
    pub attributes: u8,
    /// -1 in format 0.
    pub timestamp: i64,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
}

impl<'a> Message<'a> {
    /// Removes the first message from `rest`. `None` if it is cut off.
    pub fn split_from(rest: &mut &'a [u8]) -> Result<Option<Message<'a>>, Damage> {
        let (Ok(offset), Ok(length)) = (take(rest).map(i64::from_be_bytes), take(rest).map(i32::from_be_bytes)) else {
            return Ok(None);
        };
        let length = usize::try_from(length).map_err(|_| TOO_SHORT)?;
        let Some(mut body) = rest.split_off(..length) else { return Ok(None) };
        let crc = u32::from_be_bytes(take(&mut body)?);
        let covered = body;
        let [magic, attributes] = take(&mut body)?;
        let timestamp = match magic {
            0 => -1,
            1 => i64::from_be_bytes(take(&mut body)?),
            _ => return Err("a message has an unknown format"),
        };
        let key = take_field(&mut body)?;
        let value = take_field(&mut body)?;
        if offset < 0 || !body.is_empty() {
            return Err("a message has an impossible offset or length");
        }
        Ok(Some(Message { offset, crc, covered, magic, attributes, timestamp, key, value }))
    }

    /// The messages in the decompressed value of this wrapper, with their offsets in the log. There is at least one. The
    /// offsets ascend, and differ by at most `i32::MAX`.
    pub fn inner_messages<'b>(&self, mut plain: &'b [u8]) -> Result<Vec<Message<'b>>, Damage> {
        let mut messages: Vec<Message> = Vec::new();
        while !plain.is_empty() {
            let message = Message::split_from(&mut plain)?.ok_or(TOO_SHORT)?;
            if message.attributes & CODEC_BITS != 0 {
                return Err("a message is compressed twice");
            }
            messages.push(message);
        }
        let (first, last) = messages.first().zip(messages.last()).ok_or("a compressed message is empty")?;
        // The wrapper has the last offset. In format 1, the inner ones are relative (KIP-31).
        let base = self.offset - last.offset;
        let is_placed = base == 0 || base > 0 && self.magic == 1;
        let ascends = messages.is_sorted_by(|a, b| a.offset < b.offset);
        if !is_placed || !ascends || last.offset - first.offset > i64::from(i32::MAX) {
            return Err("a compressed message has impossible offsets");
        }
        messages.iter_mut().for_each(|message| message.offset += base);
        Ok(messages)
    }
}

fn take<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], Damage> {
    rest.split_off(..N).and_then(|bytes| bytes.try_into().ok()).ok_or(TOO_SHORT)
}

/// A negative length stands for null.
fn take_field<'a>(rest: &mut &'a [u8]) -> Result<Option<&'a [u8]>, Damage> {
    let length = usize::try_from(i32::from_be_bytes(take(rest)?)).ok();
    length.map(|length| rest.split_off(..length).ok_or(TOO_SHORT)).transpose()
}
