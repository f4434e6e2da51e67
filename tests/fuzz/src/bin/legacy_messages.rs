//! Messages of formats 0 and 1. An input is a wrapper, followed by what its value decompresses to.

#![no_main]

use libfuzzer_sys::fuzz_target;

#[allow(dead_code)]
#[path = "../../../../src/wire/batch/legacy/message.rs"]
mod message;

fuzz_target!(|input: &[u8]| {
    let mut rest = input;
    let Ok(Some(wrapper)) = message::Message::split_from(&mut rest) else { return };
    let Ok(inner) = wrapper.inner_messages(rest) else { return };
    let offsets: Vec<i64> = inner.iter().map(|message| message.offset).collect();
    assert!(offsets[0] >= 0 && offsets.is_sorted_by(|a, b| a < b), "{offsets:?}");
    assert_eq!(offsets.last(), Some(&wrapper.offset));
    assert!(i32::try_from(wrapper.offset - offsets[0]).is_ok());
});
