//! Names in certificates. No value of an attribute can look like further attributes. An input is a name in DER.

#![no_main]

use libfuzzer_sys::fuzz_target;
use x509_parser::asn1_rs::FromDer;
use x509_parser::x509::X509Name;

#[path = "../../../../src/base/tls/subject.rs"]
mod subject;

fuzz_target!(|input: &[u8]| {
    let Ok((_, name)) = X509Name::from_der(input) else { return };
    let text = subject::format_subject(&name);
    let parts = name.iter_rdn().count();
    assert_eq!(count_separators(&text, ','), parts.saturating_sub(1), "{text}");
    assert_eq!(count_separators(&text, '+'), name.iter_attributes().count() - parts, "{text}");
});

/// Escaped characters do not count.
fn count_separators(text: &str, separator: char) -> usize {
    let mut chars = text.chars();
    let mut count = 0;
    while let Some(c) = chars.next() {
        if c == '\\' {
            chars.next();
        } else if c == separator {
            count += 1;
        }
    }
    count
}
