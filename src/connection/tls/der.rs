//! Splits and joins DER values without a change of their bytes. `tests/fuzz` compiles this file too.

use yasna::{BERReader, Tag};

/// The encoded items of a sequence.
pub fn items(sequence: &[u8]) -> Option<Vec<Vec<u8>>> {
    yasna::parse_der(sequence, |reader| reader.collect_sequence_of(|item| item.read_der())).ok()
}

pub fn sequence(items: &[impl AsRef<[u8]>]) -> Vec<u8> {
    yasna::construct_der(|out| {
        out.write_sequence(|out| items.iter().for_each(|item| out.next().write_der(item.as_ref())));
    })
}

/// The value of the field `[number] EXPLICIT`.
pub fn untagged(number: u64, field: &[u8]) -> Option<Vec<u8>> {
    let value = |value: BERReader<'_, '_>| value.read_der();
    yasna::parse_der(field, |reader| reader.read_tagged(Tag::context(number), value)).ok()
}

pub fn tagged(number: u64, value: &[u8]) -> Vec<u8> {
    yasna::construct_der(|out| out.write_tagged(Tag::context(number), |out| out.write_der(value)))
}
