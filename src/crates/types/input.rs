//! Text as people save and type it. All flags, variables and files follow these rules:
//!
//! - A byte order mark (BOM) is dropped. A file is UTF-8, or UTF-16 with a BOM, as Windows PowerShell writes it.
//! - Values and the items of lists are trimmed. Empty items are skipped.
//! - An empty variable is not set.
//! - Keywords have any letter case.

use std::borrow::Cow;
use std::io;
use std::path::Path;

use encoding_rs::UTF_8;

const BOM: char = '\u{feff}';

/// Removes white space and BOMs from both ends.
pub fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || c == BOM)
}

/// The trimmed items of a list, without empty ones.
pub fn items(text: &str, separator: char) -> impl Iterator<Item = &str> {
    text.split(separator).map(trim).filter(|item| !item.is_empty())
}

/// The trimmed lines with their numbers from 1, without empty ones and those that begin with `#`.
pub fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.lines().map(trim)).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// Whether `text` is this keyword.
pub fn is_keyword(text: &str, keyword: &str) -> bool {
    trim(text).eq_ignore_ascii_case(keyword)
}

/// The trimmed value of an environment variable, unless it is empty.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| trim(&value).to_owned()).filter(|value| !value.is_empty())
}

/// The content of a text file without its BOM. `None` if it has another encoding.
pub fn decode(bytes: &[u8]) -> Option<String> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    // UTF-16 without a BOM can be valid UTF-8, with a zero beside each character.
    (!is_malformed && !text.contains('\0')).then(|| text.into_owned())
}

/// For formats in ASCII whose comments may have any encoding. Malformed bytes become U+FFFD.
pub fn decode_lossy(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(bytes).0
}

/// Only for the files of `java.util.Properties`. All bytes are valid Latin-1, so it cannot detect another encoding.
pub fn decode_latin1(bytes: &[u8]) -> Cow<'_, str> {
    encoding_rs::mem::decode_latin1(bytes)
}

/// Reads a text file with [`decode`].
///
/// # Errors
/// The file cannot be read, or has another encoding.
pub fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    decode(&std::fs::read(path)?)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the file must be text in UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_and_lines_are_trimmed_and_have_no_empty_items() {
        assert!(items("\u{feff}a, b c ,,\r\n", ',').eq(["a", "b c"]));
        assert!(lines("\u{feff}# comment\r\n\r\n a#b \r\nc").eq([(3, "a#b"), (4, "c")]));
    }

    #[test]
    fn other_encodings_and_truncated_text_are_rejected() {
        for bytes in [&b"caf\xe9"[..], b"\xff\xfea", b"\xff\xfe\x00\xd8", b"a\0b\0", b"\0a\0b"] {
            assert_eq!(decode(bytes), None);
        }
    }

    proptest::proptest! {
        #[test]
        fn each_encoding_gives_the_same_text(text in "\\PC*") {
            let marked = format!("{BOM}{text}");
            let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
            for bytes in [text.as_bytes(), marked.as_bytes(), &utf16(u16::to_le_bytes), &utf16(u16::to_be_bytes)] {
                assert_eq!(decode(bytes).as_ref(), Some(&text));
            }
        }
    }
}
