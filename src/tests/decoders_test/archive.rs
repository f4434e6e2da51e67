//! Names of archive objects, and key files. The private decoders of the archive are fuzzed with their golden files.

use milepost_cluster::archive::{ArchiveKeys, ArchiveObject};
use milepost_test_support::fuzz::{AllocationLimit, Fuzzer};

use super::unchanged;

const TEXT: AllocationLimit = AllocationLimit { base: 4 << 10, factor: 64 };

#[test]
fn parsing_names_and_key_files_allocates_in_proportion_to_their_size() {
    let mut fuzz = Fuzzer::new(8);
    let names = ["log/3-1700-9", "state/2/3-1700-4.0000000000000abc.1", "gc/1700", "lost/4"];
    fuzz.run("name of an archive object", &names.map(|name| name.as_bytes().to_vec()), TEXT, unchanged, |bytes| {
        let _ = ArchiveObject::parse(&String::from_utf8_lossy(&bytes));
    });
    let file = format!("\u{feff}# keys\r\n{}\n", "aB".repeat(32));
    let files: [Vec<u8>; 2] = [file.encode_utf16().flat_map(u16::to_le_bytes).collect(), file.into()];
    fuzz.run("key file", &files, TEXT, unchanged, |bytes| {
        let _ = ArchiveKeys::parse(&bytes);
    });
    fuzz.finish("log archive");
}
