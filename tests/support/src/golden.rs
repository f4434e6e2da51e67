//! Golden files: the exact bytes of every persistent format and of every message between brokers.
//!
//! A test encodes a fixed value and compares it with `tests/golden/NAME.hex`. Renaming a Rust type or field must not
//! change these bytes. The files of a release stay as they are: a format change gets a new level and new files
//! (`docs/upgrades.md`). To write them, run the tests once with `UPDATE_GOLDEN=1`, review the diff and add a `Format:` line
//! to CHANGELOG.md.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

const BYTES_PER_LINE: usize = 32;

/// Compares `bytes` with the golden file `name`.
///
/// # Panics
/// If they differ, or if there is no such file.
pub fn check(name: &str, bytes: &[u8]) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../golden").join(format!("{name}.hex"));
    let actual = to_hex(bytes);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::create_dir_all(path.parent().expect("the path has a parent")).expect("create tests/golden");
        fs::write(&path, actual).expect("write the golden file");
        return;
    }
    let expected = fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    assert_eq!(actual, expected, "the encoding of {name} has changed: see tests/support/src/golden.rs");
}

/// The bytes of the golden file `name`, to test that they still decode.
///
/// # Panics
/// If there is no such file.
pub fn read(name: &str) -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../golden").join(format!("{name}.hex"));
    let text = fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    let digits: Vec<u32> = text.chars().filter_map(|c| c.to_digit(16)).collect();
    digits.chunks(2).map(|pair| (pair[0] * 16 + pair[1]) as u8).collect()
}

fn to_hex(bytes: &[u8]) -> String {
    let mut text = String::new();
    for line in bytes.chunks(BYTES_PER_LINE) {
        for byte in line {
            write!(text, "{byte:02x}").expect("write to a string");
        }
        text.push('\n');
    }
    text
}
