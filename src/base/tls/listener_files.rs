//! The keystore and the truststore of a listener, with their passwords.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use milepost_types::input;

use crate::config::ListenerTlsConfig;
use crate::tls::client_listener::{KEYSTORE, TRUSTSTORE, unusable};
use crate::tls::{Keystore, ListenerTlsError, Passwords, is_readable_by_others};

const PASSWORD_BYTES_MAX: usize = 4096;

#[derive(PartialEq)]
pub(super) struct ListenerFiles {
    pub keystore: Keystore,
    /// `None` if clients do not need a certificate.
    pub truststore: Option<Keystore>,
}

impl ListenerFiles {
    pub fn read(settings: &ListenerTlsConfig) -> Result<ListenerFiles, ListenerTlsError> {
        let files = &settings.password_files;
        let truststore = settings.client_certificates.as_ref().map(|clients| {
            let store = password("ssl_truststore_password_file", files.truststore.as_deref())?;
            let passwords = Passwords { store, ..Passwords::default() };
            Keystore::read(&clients.truststore, passwords).map_err(|error| unusable(TRUSTSTORE, error))
        });
        let passwords = Passwords {
            store: password("ssl_keystore_password_file", files.keystore.as_deref())?,
            key: password("ssl_key_password_file", files.key.as_deref())?,
        };
        let keystore = Keystore::read(&settings.keystore, passwords).map_err(|error| unusable(KEYSTORE, error))?;
        Ok(ListenerFiles { keystore, truststore: truststore.transpose()? })
    }
}

/// The first line, as for keytool and OpenSSL. Errors lack the path, because it may be a password that was set by mistake.
fn password(setting: &'static str, path: Option<&Path>) -> Result<String, ListenerTlsError> {
    let Some(path) = path else { return Ok(String::new()) };
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(PASSWORD_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
        .map_err(|cause| unusable(setting, format!("cannot read the file: {cause}")))?;
    if is_readable_by_others(path) {
        return Err(unusable(setting, "other users can read the file: run `chmod o-rwx FILE`"));
    }
    let text = input::decode(&bytes).filter(|_| bytes.len() <= PASSWORD_BYTES_MAX);
    let text =
        text.ok_or_else(|| unusable(setting, format!("expected at most {PASSWORD_BYTES_MAX} bytes of UTF-8")))?;
    let line = text.split(['\r', '\n']).next().filter(|line| !line.is_empty());
    line.map(str::to_owned).ok_or_else(|| unusable(setting, "the first line of the file is empty"))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_password_is_the_first_line_of_a_short_private_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            fs::write(&file, bytes).unwrap();
            password("setting", Some(file.path()))
        };
        for bytes in [&b"a "[..], b"a \n\n", b"\xef\xbb\xbfa \r\n", b"\xff\xfea\0 \0\r\0\n\0"] {
            assert_eq!(read(bytes).unwrap(), "a ");
        }
        assert!(read(b"\n").is_err() && read(&[b'a'; PASSWORD_BYTES_MAX + 1]).is_err());
        fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
        assert!(read(b"a").unwrap_err().reason.contains("chmod"));
        assert!(!password("setting", Some(Path::new("secret"))).unwrap_err().reason.contains("secret"));
    }
}
