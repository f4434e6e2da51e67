//! OAUTHBEARER (RFC 7628): the client sends a signed token.

use crate::TokenVerifier;

/// The response to an invalid token, as in Kafka. After the next message of the client, the authentication fails.
pub(crate) const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;

const SEPARATOR: char = '\x01';

/// A client's first message: `n,[a=USER],^Aauth=Bearer TOKEN^A[NAME=VALUE^A]…^A`, where `^A` is the byte 1. The other
/// values (SASL extensions) are for brokers with plugins.
#[derive(Debug)]
pub(crate) struct FirstMessage<'a> {
    /// The user to act as. Empty for the one of the token.
    authorization: &'a str,
    pub token: &'a str,
}

impl FirstMessage<'_> {
    pub fn parse(message: &[u8]) -> Option<FirstMessage<'_>> {
        let (authorization, values) = str::from_utf8(message).ok()?.strip_prefix("n,")?.split_once(",\x01")?;
        let mut auth = None;
        for pair in values.strip_suffix("\x01\x01")?.split(SEPARATOR) {
            let (name, value) = pair.split_once('=')?;
            if !is_name(name) || !is_value(value) {
                return None;
            }
            if name == "auth" {
                auth = Some(value);
            }
        }
        let (scheme, token) = auth?.split_once(' ')?;
        let authorization = if authorization.is_empty() { "" } else { authorization.strip_prefix("a=")? };
        let message = FirstMessage { authorization, token: token.trim_start_matches(' ') };
        scheme.eq_ignore_ascii_case("bearer").then_some(message)
    }

    /// Whether the message is valid with a token of this user.
    pub fn may_act_as(&self, user: &str) -> bool {
        self.authorization.is_empty() || self.authorization == user
    }
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphabetic())
}

fn is_value(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic() || b" \t\r\n".contains(&byte))
}

impl TokenVerifier {
    /// Whether a key for the token in a client's first message is missing. The issuer may have published it recently.
    pub fn lacks_key(&self, message: &[u8]) -> bool {
        FirstMessage::parse(message).is_some_and(|message| self.lacks_key_for(message.token))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_message_has_a_token() {
        for (message, authorization) in [
            ("n,,\x01auth=Bearer a.b.c\x01\x01", ""),
            ("n,a=alice,\x01auth=bearer  a.b.c\x01\x01", "alice"),
            ("n,,\x01host=kafka\x01auth=Bearer a.b.c\x01extension=a=b, c\x01\x01", ""),
        ] {
            let parsed = FirstMessage::parse(message.as_bytes()).unwrap();
            assert_eq!((parsed.token, parsed.authorization), ("a.b.c", authorization));
        }
    }

    #[test]
    fn malformed_messages_are_rejected() {
        for message in [
            "",
            "\x01",
            "n,,\x01\x01",
            "n,,\x01auth=Bearer a\x01",
            "n,,\x01auth=Basic a\x01\x01",
            "n,,\x01auth=Bearer\x01\x01",
            "n,,\x01host=kafka\x01\x01",
            "n,,\x01auth=Bearer a\x01host\x01\x01",
            "n,,\x01auth=Bearer a\x01a1=b\x01\x01",
            "n,,\x01auth=Bearer a\x01a=\x01\x01",
            "n,alice,\x01auth=Bearer a\x01\x01",
            "y,,\x01auth=Bearer a\x01\x01",
        ] {
            assert!(FirstMessage::parse(message.as_bytes()).is_none(), "{message:?}");
        }
    }
}
