use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use tempfile::NamedTempFile;

use super::*;
use crate::tls::fixtures::{KEY, STORE, bytes, open, passwords};
use crate::tls::identity::identity;

fn own_chain() -> Certificates {
    open("own.pem", "", "").trusted().unwrap()
}

#[test]
fn keystores_of_keytool_and_openssl_have_the_same_key_and_chain() {
    for (name, store, key) in [
        ("own.pem", STORE, KEY),
        ("pkcs8.pem", "", KEY),
        ("pkcs8-sha1.pem", KEY, ""),
        ("pkcs8-3des.pem", "", KEY),
        ("traditional.pem", "", KEY),
        ("openssl.p12", STORE, ""),
        ("openssl-legacy.p12", STORE, ""),
        ("unicode.p12", "sécret", ""),
        ("empty-password.p12", "", ""),
        ("unencrypted.p12", STORE, ""),
        ("java8.p12", STORE, ""),
        ("two-passwords.p12", STORE, KEY),
        ("pkcs12.jks", STORE, STORE),
        ("keytool.jks", STORE, KEY),
    ] {
        let (chain, key) = open(name, store, key).identity().unwrap();
        assert!(chain == own_chain() && identity(&chain, &key).is_ok(), "{name}");
    }
}

#[test]
fn encrypted_pem_is_read_with_any_line_ends() {
    for name in ["pkcs8.pem", "traditional.pem"] {
        for end in ["\r\n", "\r", " ", " \n\n  "] {
            let text = String::from_utf8(bytes(name)).unwrap().replace('\n', end);
            Keystore::new(name, format!("\u{feff}{text}").into(), passwords("", KEY)).identity().unwrap();
        }
    }
}

#[test]
fn a_truststore_needs_a_password_only_if_it_is_encrypted() {
    for (name, is_encrypted) in
        [("trust.jks", false), ("open-trust.p12", false), ("trust.p12", true), ("openssl-trust.p12", true)]
    {
        assert_eq!(open(name, STORE, "").trusted().unwrap(), own_chain()[1..], "{name}");
        assert_eq!(open(name, "", "").trusted().is_err(), is_encrypted, "{name}");
        assert!(open(name, KEY, "").trusted().is_err(), "{name}");
    }
}

#[test]
fn the_issuer_of_a_key_is_trusted_only_with_an_entry_of_its_own() {
    for name in ["keytool.jks", "openssl.p12"] {
        assert_eq!(open(name, STORE, "").trusted().unwrap(), own_chain()[..1], "{name}");
    }
    assert!(open("two-passwords.p12", STORE, "").trusted().unwrap().contains(&own_chain()[1]));
}

#[test]
fn an_error_is_one_line_with_the_file_and_the_cause_but_no_password() {
    for (store, cause) in [
        (open("keytool.jks", KEY, KEY), "password of the store is wrong"),
        (open("openssl.p12", KEY, ""), "password of the store is wrong"),
        (open("keytool.jks", STORE, ""), "password of the key is wrong"),
        (open("openssl.p12", STORE, KEY), "password of the key is wrong"),
        (open("traditional.pem", "", STORE), "password of the key is wrong"),
        (open("pkcs8.pem", "", ""), "no password is set"),
        (open("openssl.p12", "", ""), "no password is set"),
        (open("trust.jks", STORE, ""), "no private key"),
        (open("two-keys.jks", STORE, KEY), "-srcalias"),
        (open("scrypt.pem", "", KEY), "is not supported"),
        (open("slow.pem", "", KEY), "more than 1000000 iterations"),
        (Keystore::new("other", vec![0xce; 4], passwords(STORE, "")), "JCEKS"),
        (Keystore::new("cut", bytes("openssl.p12")[..99].to_vec(), passwords(STORE, "")), "incomplete"),
    ] {
        let error = store.identity().unwrap_err().to_string();
        assert!(error.starts_with(store.path.to_str().unwrap()) && error.contains(cause), "{error}");
        assert!(!error.contains("secret") && !error.contains('\n'), "{error}");
    }
}

#[test]
fn with_a_password_no_changed_byte_changes_the_trusted_certificates() {
    for name in ["trust.jks", "unencrypted.p12"] {
        let mut store = open(name, STORE, "");
        let expected = store.trusted().unwrap();
        for position in 0..store.bytes.len() {
            store.bytes[position] ^= 1;
            assert!(store.trusted().ok().is_none_or(|trusted| trusted == expected), "{name}: {position}");
            store.bytes[position] ^= 1;
        }
    }
}

#[test]
fn other_users_may_read_a_key_only_if_a_password_protects_it() {
    let file = NamedTempFile::new().unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
    let read = |name, password| {
        fs::write(&file, bytes(name)).unwrap();
        Keystore::read(file.path(), passwords(password, "")).unwrap().identity()
    };
    assert!(read("openssl.p12", STORE).is_ok() && read("pkcs8.pem", KEY).is_ok());
    for (name, password) in [("own.pem", KEY), ("unencrypted.p12", STORE), ("empty-password.p12", "")] {
        assert!(read(name, password).unwrap_err().to_string().contains("chmod"), "{name}");
    }
}

#[test]
fn the_size_of_a_file_is_limited() {
    let file = NamedTempFile::new().unwrap();
    file.as_file().set_len(FILE_BYTES_MAX + 1).unwrap();
    assert!(Keystore::read(file.path(), Passwords::default()).is_err_and(|error| error.to_string().contains("MiB")));
}
