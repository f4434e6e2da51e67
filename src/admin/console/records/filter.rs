//! Which records match a search.

use milepost_base::kafka_client::partitioner::partition_of;
use milepost_wire::batch::varint;

#[derive(Clone, Default)]
pub struct Filter {
    /// The bytes of the key if its text is hexadecimal, and that text. Empty for any key.
    keys: Vec<Vec<u8>>,
    /// In upper case, because the lower case of a Greek sigma depends on the next letter.
    text: String,
    /// Shorter runs of text in binary data are not compared.
    text_chars: usize,
}

impl Filter {
    /// An empty argument matches every record.
    pub fn new(key: &str, text: &str) -> Filter {
        let keys = hex_bytes(key).into_iter().chain((!key.is_empty()).then(|| Vec::from(key))).collect();
        Filter { keys, text: text.to_uppercase(), text_chars: text.chars().count() }
    }

    pub fn is_set(&self) -> bool {
        !self.keys.is_empty() || !self.text.is_empty()
    }

    /// Where the default partitioners of Java (murmur2) and of librdkafka (CRC-32) put the key.
    pub(super) fn partitions_of_key(&self, count: i32) -> Vec<i32> {
        let count = count.max(1) as usize;
        let both =
            self.keys.iter().flat_map(|key| [partition_of(key, count), crc_fast::crc32_iso_hdlc(key) as usize % count]);
        both.map(|partition| partition as i32).collect()
    }

    /// `fields` are the key, the value and the headers with their lengths.
    pub fn matches(&self, key: Option<&[u8]>, fields: &[u8]) -> bool {
        (self.keys.is_empty() || self.keys.iter().any(|wanted| Some(wanted.as_slice()) == key))
            && (self.text.is_empty() || contents(fields).any(|content| self.is_text_in(content)))
    }

    fn is_text_in(&self, bytes: &[u8]) -> bool {
        let mut runs = bytes.utf8_chunks().map(|chunk| chunk.valid());
        runs.any(|run| run.len() >= self.text_chars && run.to_uppercase().contains(self.text.as_str()))
    }
}

/// The key, the value, and the names and values of all headers.
fn contents(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    const FIRST_HEADER: usize = 2;
    (0usize..).map_while(move |position| {
        if position == FIRST_HEADER {
            let _count = varint::get_i32(&mut rest)?;
        }
        let length = varint::get_i32(&mut rest)?.max(0) as usize;
        rest.split_off(..length)
    })
}

fn hex_bytes(text: &str) -> Option<Vec<u8>> {
    hex::decode(text.strip_prefix("0x")?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_found_in_any_case_and_field_but_not_across_fields() {
        let fields = b"\x06key\x0c\xffZo\xc3\xab\xff\x04\x02a\x01\x0atrace\x044b";
        let matches = |text: &str| Filter::new("", text).matches(None, fields);
        assert!(["KEY", "zoË", "Trace", "4B"].into_iter().all(matches));
        assert!(!["keyzo", "\ntrace", "k.y", "\u{fffd}"].into_iter().any(matches));
        assert!(!Filter::new("other", "key").matches(Some(&b"key"[..]), fields));
    }
}
