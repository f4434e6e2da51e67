//! The users of a new cluster, from the file in `initial_credentials_file`.

use std::io;
use std::path::{Path, PathBuf};

use milepost_base::tls::is_readable_by_others;
use milepost_security::{InvalidScramLine, ScramChange, parse_scram_credentials};
use milepost_types::input;

/// The file cannot be used. The error contains no part of it, because it has passwords.
#[derive(Debug, thiserror::Error)]
pub enum InitialCredentialsError {
    #[error("initial_credentials_file: cannot read {path}: {cause}")]
    Unreadable { path: PathBuf, cause: io::Error },
    #[error("initial_credentials_file: other users can read the passwords in {path}: run `chmod o-rwx {path}`")]
    ReadableByOthers { path: PathBuf },
    #[error("initial_credentials_file: {path}, {cause}")]
    Invalid { path: PathBuf, cause: InvalidScramLine },
    #[error("initial_credentials_file: {path} is empty")]
    Empty { path: PathBuf },
}

/// Takes milliseconds for each password.
///
/// # Errors
/// The file is unreadable, has another format or no credentials, or other users can read it. That is an error like for
/// private keys, and not only a warning: whoever can read the file can become an administrator.
pub fn read_initial_credentials(file: &Path) -> Result<Vec<ScramChange>, InitialCredentialsError> {
    let path = file.to_owned();
    let text = match input::read_text(file) {
        Ok(text) => text,
        Err(cause) => return Err(InitialCredentialsError::Unreadable { path, cause }),
    };
    if is_readable_by_others(file) {
        return Err(InitialCredentialsError::ReadableByOthers { path });
    }
    match parse_scram_credentials(&text) {
        Ok(credentials) if credentials.is_empty() => Err(InitialCredentialsError::Empty { path }),
        Ok(credentials) => Ok(credentials),
        Err(cause) => Err(InitialCredentialsError::Invalid { path, cause }),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_file_may_be_in_utf_16() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "\u{feff}SCRAM-SHA-256=[name=zoë,password=secret]\r\n".encode_utf16();
        fs::write(&file, text.flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
        assert_eq!(read_initial_credentials(file.path()).unwrap()[0].user, "zoë");
    }

    #[test]
    fn other_users_must_not_be_able_to_read_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |text: &str, mode| {
            fs::write(&file, text).unwrap();
            fs::set_permissions(&file, Permissions::from_mode(mode)).unwrap();
            read_initial_credentials(file.path())
        };
        let line = "SCRAM-SHA-256=[name=alice,password=secret]";
        assert!(matches!(read(line, 0o644), Err(InitialCredentialsError::ReadableByOthers { .. })));
        for mode in [0o600, 0o640] {
            assert_eq!(read(line, mode).unwrap()[0].user, "alice");
        }
        assert!(matches!(read("\n", 0o600), Err(InitialCredentialsError::Empty { .. })));
        let invalid = read("SCRAM-SHA-256=[name=alice,secret]", 0o600).unwrap_err().to_string();
        assert!(invalid.contains("line 1: ") && !invalid.contains("secret"), "{invalid}");
    }
}
