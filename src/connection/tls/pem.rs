//! Certificates and private keys from PEM files.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use milepost_types::input;
use regex::Regex;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Permissions of other users of the machine.
#[cfg(unix)]
const OTHER_USERS: u32 = 0o007;

#[derive(Debug, thiserror::Error)]
pub enum PemError {
    #[error("cannot read {path}: {cause}")]
    Unreadable { path: PathBuf, cause: std::io::Error },
    #[error("{path} is not a PEM file: {reason}")]
    Malformed { path: PathBuf, reason: String },
    #[error("{path} contains no certificate")]
    NoCertificate { path: PathBuf },
    #[error("{path} contains no private key")]
    NoKey { path: PathBuf },
    #[error("the private key in {path} is encrypted: decrypt it with `openssl pkey -in {} -out KEY`", shell_word(.path))]
    EncryptedKey { path: PathBuf },
    #[error("other users can read the private key {path}: run `chmod o-rwx {}`", shell_word(.path))]
    ReadableKey { path: PathBuf },
    #[error(
        "{path} is a Java keystore: convert it with `keytool -importkeystore -srckeystore {} -destkeystore P12 \
         -deststoretype PKCS12`, then with `openssl pkcs12 -in P12 -nodes -out FILE`",
        shell_word(.path)
    )]
    JavaKeystore { path: PathBuf },
    #[error("{path} is a PKCS#12 file: convert it with `openssl pkcs12 -in {} -nodes -out FILE`", shell_word(.path))]
    Pkcs12 { path: PathBuf },
}

/// All certificates of a file, in their order.
///
/// # Errors
/// The file is unreadable, has another format, or contains none.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, PemError> {
    certificates(path, &read(path)?)
}

pub fn certificates(path: &Path, text: &str) -> Result<Vec<CertificateDer<'static>>, PemError> {
    // The library would take the header for Base64.
    let text = TRADITIONAL_HEADER.replace_all(text, "");
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let certificates = certificates.map_err(|e| malformed(path, &e))?;
    if certificates.is_empty() {
        return Err(match OTHER_CERTIFICATES.iter().find(|(label, _)| text.contains(&format!("BEGIN {label}"))) {
            Some((label, command)) => convertible(path, label, command),
            None => PemError::NoCertificate { path: path.to_owned() },
        });
    }
    Ok(certificates)
}

/// The first private key of a file that may also contain certificates.
///
/// # Errors
/// The file is unreadable, has another format, contains no key or an encrypted one, or other users can read it.
pub fn read_private_key(path: &Path) -> Result<PrivateKeyDer<'static>, PemError> {
    let text = read(path)?;
    if is_readable_by_others(path) {
        return Err(PemError::ReadableKey { path: path.to_owned() });
    }
    if has_encrypted_key(&text) {
        return Err(PemError::EncryptedKey { path: path.to_owned() });
    }
    private_key(path, &text)
}

pub(crate) fn has_encrypted_key(text: &str) -> bool {
    ENCRYPTED_KEYS.iter().any(|marker| text.contains(marker))
}

pub(crate) fn private_key(path: &Path, text: &str) -> Result<PrivateKeyDer<'static>, PemError> {
    match PrivateKeyDer::from_pem_slice(text.as_bytes()) {
        Ok(key) => Ok(key),
        Err(pem::Error::NoItemsFound) => Err(PemError::NoKey { path: path.to_owned() }),
        Err(e) => Err(malformed(path, &e)),
    }
}

const ENCRYPTED_KEYS: [&str; 2] = ["BEGIN ENCRYPTED", "Proc-Type: 4,ENCRYPTED"];
/// Labels of sections, with the commands of OpenSSL that convert them.
const OTHER_CERTIFICATES: [(&str, &str); 2] = [("PKCS7", "pkcs7 -print_certs"), ("TRUSTED CERTIFICATE", "x509")];

static BOUNDARY: LazyLock<Regex> =
    LazyLock::new(|| Regex::new("-----(BEGIN|END) [A-Z0-9 ]+-----").expect("the expression is valid"));

/// Precedes an encrypted key in OpenSSL's traditional format (RFC 1421).
pub(crate) static TRADITIONAL_HEADER: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"Proc-Type: 4,ENCRYPTED\s+DEK-Info: (?<cipher>[A-Z0-9-]+),(?<iv>[0-9A-Fa-f]+)")
        .expect("the expression is valid")
});

fn read(path: &Path) -> Result<String, PemError> {
    let bytes = std::fs::read(path).map_err(|cause| PemError::Unreadable { path: path.to_owned(), cause })?;
    decode(path, &bytes)
}

/// The text of a file, with each boundary in a line of its own.
pub fn decode(path: &Path, bytes: &[u8]) -> Result<String, PemError> {
    reject_binary(path, bytes)?;
    // Text between the sections may have any encoding.
    let text = input::decode_lossy(bytes).replace('\r', "\n");
    // Files that were joined without a line end, or a value of Kafka's properties, have several boundaries in a line.
    let lines = input::lines(&text)
        .map(|(_, line)| if line.starts_with("-----") { BOUNDARY.replace_all(line, "\n$0\n") } else { line.into() });
    Ok(lines.collect::<Vec<_>>().join("\n"))
}

pub(crate) fn reject_binary(path: &Path, bytes: &[u8]) -> Result<(), PemError> {
    // The first item of a DER sequence, behind a length of 1 to 4 bytes. A short sequence could also be text.
    let first = match bytes {
        [0xfe, 0xed, 0xfe, 0xed, ..] | [0xce, 0xce, 0xce, 0xce, ..] => {
            return Err(PemError::JavaKeystore { path: path.to_owned() });
        }
        [0x30, length @ 0x80..=0x83, rest @ ..] => rest.get(usize::from(length - 0x80)..).unwrap_or_default(),
        [0x30, _, 2, 1, ..] => &bytes[2..],
        _ => return Ok(()),
    };
    Err(match first {
        // The version 3.
        [2, 1, 3, ..] => PemError::Pkcs12 { path: path.to_owned() },
        // An object identifier.
        [6, ..] => convertible(path, "PKCS#7 in DER", "pkcs7 -inform DER -print_certs"),
        _ if x509_parser::parse_x509_certificate(bytes).is_ok() => convertible(path, "DER", "x509 -inform DER"),
        _ => convertible(path, "DER", "pkey -inform DER"),
    })
}

fn convertible(path: &Path, format: &str, command: &str) -> PemError {
    let reason =
        format!("its format is {format}: convert it with `openssl {command} -in {} -out FILE`", shell_word(path));
    PemError::Malformed { path: path.to_owned(), reason }
}

/// For a command that the user copies.
fn shell_word(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = text.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
    if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

fn malformed(path: &Path, error: &pem::Error) -> PemError {
    // The library prints the bytes of a line, which may be a whole key.
    let reason = match error {
        pem::Error::MissingSectionEnd { .. } => "a line with -----END is missing".to_owned(),
        pem::Error::IllegalSectionStart { .. } => "a line with -----BEGIN is invalid".to_owned(),
        other => other.to_string(),
    };
    PemError::Malformed { path: path.to_owned(), reason }
}

/// Whether users can read the file who are not in its group. Kubernetes gives secrets to a group.
#[cfg(unix)]
pub fn is_readable_by_others(path: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt;
    std::fs::metadata(path).is_ok_and(|metadata| metadata.permissions().mode() & OTHER_USERS != 0)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};
    use tempfile::NamedTempFile;

    use super::*;

    fn file(bytes: &[u8]) -> NamedTempFile {
        let file = NamedTempFile::with_suffix(" it's.pem").unwrap();
        std::fs::write(&file, bytes).unwrap();
        file
    }

    #[test]
    fn files_are_read_as_people_save_and_join_them() {
        let key = KeyPair::generate().unwrap();
        let [a, b] = ["a", "b"].map(|host| CertificateParams::new([host.into()]).unwrap().self_signed(&key).unwrap());
        let text = key.serialize_pem() + &a.pem() + &b.pem();
        let texts = [
            text.replace("-----BEGIN", "\u{feff}-----BEGIN"),
            text.replace("\n-----BEGIN", "\u{feff}-----BEGIN"),
            text.replace('\n', "\r\n"),
            text.replace('\n', "\r"),
            text.replace('\n', " \t\n\n  "),
            text.replace('\n', " "),
            format!("Not ENCRYPTED\n# {}\n{text}", b.pem().replace('\n', "\n# ")),
        ];
        let utf16 = texts[0].encode_utf16().flat_map(u16::to_le_bytes).collect();
        let latin1 = [b"friendlyName: caf\xe9\n", text.as_bytes()].concat();
        for bytes in texts.map(String::into_bytes).into_iter().chain([utf16, latin1]) {
            let file = file(&bytes);
            assert_eq!(read_certificates(file.path()).unwrap(), [a.der().clone(), b.der().clone()]);
            assert_eq!(read_private_key(file.path()).unwrap().secret_der(), key.serialize_der());
        }
    }

    #[test]
    fn the_error_for_another_format_has_the_command_that_converts_it() {
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::default().self_signed(&key).unwrap();
        for (bytes, command) in [
            (&certificate.der()[..], "openssl x509 -inform DER"),
            (&key.serialize_der(), "openssl pkey -inform DER"),
            (b"\x30\x83\x01\x00\x00\x02\x01\x03", "openssl pkcs12"),
            (b"\x30\x82\x01\x00\x06", "openssl pkcs7 -inform DER"),
            (b"-----BEGIN PKCS7-----\nAAAA\n-----END PKCS7-----", "openssl pkcs7"),
            (b"\xfe\xed\xfe\xed", "keytool -importkeystore"),
        ] {
            let error = read_certificates(file(bytes).path()).unwrap_err().to_string();
            assert!(error.contains(command) && error.contains(r" it'\''s.pem' "), "{error}");
            assert!((0..8).all(|length| read_certificates(file(&bytes[..length.min(bytes.len())]).path()).is_err()));
        }
    }
}
