//! PLAIN (RFC 4616): the client sends its password.

use crate::{InvalidCredentials, ScramMechanism, ScramStore};

/// Checks a password against the SCRAM credentials of the user, and returns the user's name. Takes milliseconds.
///
/// # Errors
/// The message is malformed, the password is wrong, or the user does not exist.
pub(crate) fn authenticate(message: &[u8], credentials: &ScramStore) -> Result<String, InvalidCredentials> {
    let (user, password) = parse(message).ok_or(InvalidCredentials { user: None })?;
    // A user may have one password for each mechanism. All are checked, so that the time does not show which exist.
    let matches =
        ScramMechanism::ALL.map(|mechanism| credentials.get_or_imitate(user, mechanism).matches(mechanism, password));
    let user = user.to_owned();
    if matches.contains(&true) { Ok(user) } else { Err(InvalidCredentials { user: Some(user) }) }
}

/// The user and password in `[USER]\0USER\0PASSWORD`. The first name, if given, is that of the user to act as.
fn parse(message: &[u8]) -> Option<(&str, &[u8])> {
    let mut fields = message.split(|byte| *byte == 0);
    let (authorization, user, password) = (fields.next()?, fields.next()?, fields.next()?);
    let is_own_user = authorization.is_empty() || authorization == user;
    let is_valid = is_own_user && !user.is_empty() && !password.is_empty() && fields.next().is_none();
    is_valid.then_some((str::from_utf8(user).ok()?, password))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scram::tests::credentials;

    #[test]
    fn the_password_is_that_of_a_scram_credential() {
        let credentials = credentials("alice", "secret");
        for valid in ["\0alice\0secret", "alice\0alice\0secret"] {
            assert_eq!(authenticate(valid.as_bytes(), &credentials).unwrap(), "alice");
        }
        for invalid in ["\0alice\0wrong", "\0bob\0secret"] {
            let InvalidCredentials { user } = authenticate(invalid.as_bytes(), &credentials).unwrap_err();
            assert!(invalid.contains(&user.unwrap()));
        }
    }

    #[test]
    fn malformed_messages_are_rejected() {
        let credentials = credentials("alice", "secret");
        for malformed in
            ["", "\0", "alice\0secret", "\0\0secret", "\0alice\0", "\0alice\0secret\0", "bob\0alice\0secret"]
        {
            let rejected = authenticate(malformed.as_bytes(), &credentials);
            assert_eq!(rejected, Err(InvalidCredentials { user: None }), "{malformed:?}");
        }
        assert!(authenticate(b"\0\xff\0secret", &credentials).is_err());
    }
}
