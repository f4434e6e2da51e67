//! PKCS#12, JKS and encrypted keys in PEM.

use milepost_base::tls::Keystore;
use milepost_base::tls::fixtures::{KEY, STORE, bytes, passwords};
use milepost_test_support::fuzz::{AllocationLimit, Fuzzer};

use super::unchanged;

/// The base includes the compilation of regular expressions.
const LIMIT: AllocationLimit = AllocationLimit { base: 1 << 20, factor: 64 };

#[test]
fn keystores() {
    let mut fuzz = Fuzzer::new(13);
    let names = ["openssl.p12", "openssl-legacy.p12", "unencrypted.p12", "keytool.jks", "pkcs8.pem", "traditional.pem"];
    fuzz.run("keystore", &names.map(bytes), LIMIT, unchanged, |bytes| {
        // Without the password of the store, no checksum stops a changed file.
        for passwords in [passwords(STORE, ""), passwords("", KEY)] {
            drop(Keystore::new("file", bytes.to_vec(), passwords).identity());
        }
    });
    fuzz.finish("keystores");
}
