use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use super::*;

#[test]
fn key_files_are_read_as_editors_and_shells_save_them() {
    let (new, old) = ("ab".repeat(32), "0c".repeat(32));
    let windows = format!("\u{feff}{new}\r\n{old}\r\n");
    let files: [Vec<u8>; 6] = [
        format!("{new}\n{old}").into(),
        format!("{new}\r{old}\r").to_uppercase().into(),
        format!("# Schlüssel\n\n  {new}\t# new\n{old} \n\n").into(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        windows.into(),
    ];
    for file in files {
        assert_eq!(ArchiveKeys::parse(&file).unwrap().0, [[0xab; 32], [0x0c; 32]], "{file:?}");
    }
}

#[test]
fn utf_16_needs_a_byte_order_mark() {
    for unit in [u16::to_le_bytes, u16::to_be_bytes] {
        let file: Vec<u8> = "ab".repeat(32).encode_utf16().flat_map(unit).collect();
        assert!(ArchiveKeys::parse(&file).err().unwrap().contains("byte order mark"));
    }
}

#[test]
fn a_wrong_line_is_named_but_not_quoted() {
    for line in ["a".repeat(63), "a".repeat(65), "a".repeat(63) + "g", "a".repeat(62) + "ä"] {
        let error = ArchiveKeys::parse(format!("# keys\r\n{line}").as_bytes()).err().unwrap();
        assert!(error.starts_with("line 2 ") && !error.contains("aaa"), "{error}");
    }
    assert_eq!(ArchiveKeys::parse(b"# keys\n").err().unwrap(), "contains no key");
}

#[test]
fn a_key_file_must_be_a_private_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("keys");
    let error = |path: &Path| ArchiveKeys::read(Some(path)).err().unwrap();
    assert!(error(&file).contains(file.to_str().unwrap()));
    assert!(error(dir.path()).contains("no file of keys"));
    fs::write(&file, "a".repeat(64)).unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
    assert!(error(&file).contains("chmod"));
}
