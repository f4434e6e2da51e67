//! SCRAM (RFC 5802 and 7677): a client proves that it knows a password without sending it.

use std::fmt;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::rand::SystemRandom;
use ring::{digest, hmac, pbkdf2, rand};
use serde::{Deserialize, Serialize};

use crate::{InvalidCredentials, ScramStore};

/// Longest first message of a client. The exchange keeps it in memory until the client sends its next message.
const FIRST_MESSAGE_BYTES_MAX: usize = 4096;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ScramMechanism {
    #[serde(rename = "256")]
    Sha256 = 1,
    #[serde(rename = "512")]
    Sha512 = 2,
}

impl ScramMechanism {
    pub const ALL: [ScramMechanism; 2] = [ScramMechanism::Sha256, ScramMechanism::Sha512];
    /// The numbers of iterations that Kafka accepts.
    pub const ITERATIONS: RangeInclusive<u32> = 4096..=16_384;

    /// The mechanism with this code in Kafka's protocol.
    pub fn from_code(code: i8) -> Option<ScramMechanism> {
        ScramMechanism::ALL.into_iter().find(|mechanism| mechanism.code() == code)
    }

    pub fn code(self) -> i8 {
        self as i8
    }

    pub fn name(self) -> &'static str {
        match self {
            ScramMechanism::Sha256 => "SCRAM-SHA-256",
            ScramMechanism::Sha512 => "SCRAM-SHA-512",
        }
    }

    fn algorithm(self) -> hmac::Algorithm {
        match self {
            ScramMechanism::Sha256 => hmac::HMAC_SHA256,
            ScramMechanism::Sha512 => hmac::HMAC_SHA512,
        }
    }

    fn hash(self, bytes: &[u8]) -> Vec<u8> {
        digest::digest(self.algorithm().digest_algorithm(), bytes).as_ref().to_vec()
    }

    pub(crate) fn sign(self, key: &[u8], message: &[u8]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.algorithm(), key), message).as_ref().to_vec()
    }

    /// Takes milliseconds.
    pub(crate) fn salted_password(self, password: &[u8], salt: &[u8], iterations: u32) -> Vec<u8> {
        let algorithm = match self {
            ScramMechanism::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            ScramMechanism::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let mut salted = vec![0; self.algorithm().digest_algorithm().output_len()];
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        pbkdf2::derive(algorithm, iterations, salt, password, &mut salted);
        salted
    }
}

/// What brokers store of a password. It is enough to check a client's proof, but not to create one.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScramCredential {
    #[serde(with = "serde_bytes")]
    pub salt: Vec<u8>,
    pub iterations: u32,
    #[serde(with = "serde_bytes")]
    pub stored_key: Vec<u8>,
    #[serde(with = "serde_bytes")]
    pub server_key: Vec<u8>,
}

impl fmt::Debug for ScramCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramCredential").field("iterations", &self.iterations).finish_non_exhaustive()
    }
}

impl ScramCredential {
    /// `salted_password` was derived from the password with this salt and number of iterations.
    pub fn new(mechanism: ScramMechanism, salted_password: &[u8], salt: Vec<u8>, iterations: u32) -> ScramCredential {
        let stored_key = mechanism.hash(&mechanism.sign(salted_password, b"Client Key"));
        let server_key = mechanism.sign(salted_password, b"Server Key");
        ScramCredential { salt, iterations, stored_key, server_key }
    }

    /// Takes milliseconds.
    pub fn from_password(
        mechanism: ScramMechanism,
        password: &[u8],
        salt: Vec<u8>,
        iterations: u32,
    ) -> ScramCredential {
        let salted_password = mechanism.salted_password(password, &salt, iterations);
        ScramCredential::new(mechanism, &salted_password, salt, iterations)
    }

    /// Takes milliseconds.
    pub(crate) fn matches(&self, mechanism: ScramMechanism, password: &[u8]) -> bool {
        let derived = ScramCredential::from_password(mechanism, password, self.salt.clone(), self.iterations);
        is_equal(&derived.stored_key, &self.stored_key)
    }
}

/// Takes the same time wherever the values differ: it compares their MACs, with the function that ring has for this.
pub(crate) fn is_equal(a: &[u8], b: &[u8]) -> bool {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &[]);
    hmac::verify(&key, a, hmac::sign(&key, b).as_ref()).is_ok()
}

pub(crate) fn random_bytes<const N: usize>() -> [u8; N] {
    rand::generate(&SystemRandom::new()).expect("the operating system has random numbers").expose()
}

/// An exchange after the client's first message. The client still has to prove that it knows the password.
#[derive(Debug)]
pub(crate) struct ScramExchange {
    mechanism: ScramMechanism,
    user: String,
    credential: ScramCredential,
    /// The nonces of the client and the server.
    nonce: String,
    /// The first messages of the client and the server. Both sign them.
    signed: String,
}

impl ScramExchange {
    /// Checks the client's first message, and returns the server's.
    ///
    /// # Errors
    /// The message is malformed or too long, or requests to act as another user. For an unknown user, the exchange
    /// fails later.
    pub fn start(
        mechanism: ScramMechanism,
        message: &[u8],
        credentials: &ScramStore,
    ) -> Result<(ScramExchange, Vec<u8>), InvalidCredentials> {
        ScramExchange::start_with_nonce(mechanism, message, credentials, &BASE64.encode(random_bytes::<24>()))
    }

    fn start_with_nonce(
        mechanism: ScramMechanism,
        message: &[u8],
        credentials: &ScramStore,
        server_nonce: &str,
    ) -> Result<(ScramExchange, Vec<u8>), InvalidCredentials> {
        let message = str::from_utf8(message).ok().filter(|message| message.len() <= FIRST_MESSAGE_BYTES_MAX);
        let message = message.and_then(FirstMessage::parse);
        let FirstMessage { bare, user, nonce } = message.ok_or(InvalidCredentials { user: None })?;
        let credential = credentials.get_or_imitate(&user, mechanism);
        let nonce = format!("{nonce}{server_nonce}");
        let response = format!("r={nonce},s={},i={}", BASE64.encode(&credential.salt), credential.iterations);
        let signed = format!("{bare},{response}");
        Ok((ScramExchange { mechanism, user, credential, nonce, signed }, response.into_bytes()))
    }

    /// Checks the client's proof. Returns the name of the user, and the proof that the broker has the credential.
    ///
    /// # Errors
    /// The client does not know the password, or the user does not exist.
    pub fn finish(self, message: &[u8]) -> Result<(String, Vec<u8>), InvalidCredentials> {
        let signature = str::from_utf8(message).ok().and_then(|message| self.verify(message));
        match signature {
            Some(signature) => Ok((self.user, format!("v={}", BASE64.encode(signature)).into_bytes())),
            None => Err(InvalidCredentials { user: Some(self.user) }),
        }
    }

    /// Returns the server's signature if the client's is valid.
    fn verify(&self, message: &str) -> Option<Vec<u8>> {
        let (without_proof, proof) = message.rsplit_once(",p=")?;
        let proof = BASE64.decode(proof).ok()?;
        let mut fields = without_proof.split(',');
        // As in Kafka, the value is not checked: there is no channel binding.
        fields.next()?.strip_prefix("c=")?;
        // Only the end has to be equal: before version 2.6.1, librdkafka repeats its own nonce.
        fields.next()?.strip_prefix("r=").filter(|nonce| nonce.ends_with(self.nonce.as_str()))?;
        let signed = format!("{},{without_proof}", self.signed);
        let signature = self.mechanism.sign(&self.credential.stored_key, signed.as_bytes());
        if proof.len() != signature.len() {
            return None;
        }
        let client_key: Vec<u8> = proof.iter().zip(signature).map(|(a, b)| a ^ b).collect();
        let is_valid = is_equal(&self.mechanism.hash(&client_key), &self.credential.stored_key);
        is_valid.then(|| self.mechanism.sign(&self.credential.server_key, signed.as_bytes()))
    }
}

/// A client's first message: `n,[a=USER],n=USER,r=NONCE[,EXTENSIONS]`.
struct FirstMessage<'a> {
    /// Without `n,[a=USER],`.
    bare: &'a str,
    user: String,
    nonce: &'a str,
}

impl FirstMessage<'_> {
    fn parse(message: &str) -> Option<FirstMessage<'_>> {
        let (authorization, bare) = message.strip_prefix("n,")?.split_once(',')?;
        let mut fields = bare.split(',');
        let user = unescape(fields.next()?.strip_prefix("n=")?).filter(|user| !user.is_empty())?;
        let nonce = fields.next()?.strip_prefix("r=")?;
        let is_printable = !nonce.is_empty() && nonce.bytes().all(|byte| byte.is_ascii_graphic());
        let is_own_user = authorization.is_empty() || unescape(authorization.strip_prefix("a=")?)? == user;
        (is_printable && is_own_user).then_some(FirstMessage { bare, user, nonce })
    }
}

/// In the names of users, `=2C` stands for a comma and `=3D` for an equals sign.
fn unescape(name: &str) -> Option<String> {
    let mut parts = name.split('=');
    let mut unescaped = parts.next()?.to_owned();
    for part in parts {
        let (code, rest) = part.split_at_checked(2)?;
        unescaped.push(match code {
            "2C" => ',',
            "3D" => '=',
            _ => return None,
        });
        unescaped.push_str(rest);
    }
    Some(unescaped)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::{ClusterSecret, ScramChange};

    const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";

    /// One user, who has this password for all mechanisms.
    pub fn credentials(user: &str, password: &str) -> ScramStore {
        let changes = ScramMechanism::ALL.map(|mechanism| {
            let salt = BASE64.decode(SALT).unwrap();
            let credential = ScramCredential::from_password(mechanism, password.as_bytes(), salt, 4096);
            ScramChange { user: user.to_owned(), mechanism, credential: Some(credential) }
        });
        let mut credentials = ScramStore::default();
        credentials.alter(changes.into(), Some(ClusterSecret::from_bytes([7; 32])));
        credentials
    }

    /// A client's last message. `first` is its first one without `n,,`, and `response` the server's first.
    pub fn last_message(mechanism: ScramMechanism, password: &str, first: &str, response: &[u8]) -> Vec<u8> {
        last_message_with_nonce(mechanism, password, first, response, "")
    }

    fn last_message_with_nonce(
        mechanism: ScramMechanism,
        password: &str,
        first: &str,
        response: &[u8],
        nonce_prefix: &str,
    ) -> Vec<u8> {
        let response = str::from_utf8(response).unwrap();
        let fields: Vec<&str> = response.split(',').map(|field| &field[2..]).collect();
        let salt = BASE64.decode(fields[1]).unwrap();
        let salted = mechanism.salted_password(password.as_bytes(), &salt, fields[2].parse().unwrap());
        let client_key = mechanism.sign(&salted, b"Client Key");
        let without_proof = format!("c=biws,r={nonce_prefix}{}", fields[0]);
        let signed = format!("{first},{response},{without_proof}");
        let signature = mechanism.sign(&mechanism.hash(&client_key), signed.as_bytes());
        let proof: Vec<u8> = client_key.iter().zip(signature).map(|(a, b)| a ^ b).collect();
        format!("{without_proof},p={}", BASE64.encode(proof)).into_bytes()
    }

    fn start(credentials: &ScramStore, message: &str) -> Result<(ScramExchange, Vec<u8>), InvalidCredentials> {
        ScramExchange::start(ScramMechanism::Sha256, message.as_bytes(), credentials)
    }

    /// The example of RFC 7677, and the same with SHA-512.
    #[test]
    fn an_exchange_follows_the_rfc() {
        const NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let examples = [
            (
                ScramMechanism::Sha256,
                "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=",
                "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=",
            ),
            (
                ScramMechanism::Sha512,
                "gMGXRcevScNtxZ6/8lQYpGtnsNAc3mGcmNomv+xnoOMw+3R2xNJdMNnzMlTN8PPC6wdp6dybEmDYXYTxwnYPJQ==",
                "ZQnYEgWQMFmmsM8aQMF0nDDCy/AgCzkwk8CmMZYcMg0vSVlKDanekLtifDSeVGT4+5ZxXnJq199RVG2rR7N7Zw==",
            ),
        ];
        let credentials = credentials("user", "pencil");
        for (mechanism, proof, signature) in examples {
            let first = b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
            let (exchange, response) = ScramExchange::start_with_nonce(mechanism, first, &credentials, NONCE).unwrap();
            let expected = format!("r=rOprNGfwEbeRWgbNEkqO{NONCE},s={SALT},i=4096");
            assert_eq!(String::from_utf8(response).unwrap(), expected);
            let last = format!("c=biws,r=rOprNGfwEbeRWgbNEkqO{NONCE},p={proof}");
            let (user, response) = exchange.finish(last.as_bytes()).unwrap();
            assert_eq!((user.as_str(), String::from_utf8(response).unwrap()), ("user", format!("v={signature}")));
        }
    }

    #[test]
    fn an_unknown_user_fails_like_a_wrong_password() {
        let credentials = credentials("alice", "secret");
        for (user, password) in [("alice", "wrong"), ("bob", "secret"), ("bob", "")] {
            let first = format!("n={user},r=nonce");
            let (exchange, response) = start(&credentials, &format!("n,,{first}")).unwrap();
            let salt_and_iterations = |response: &[u8]| {
                let response = str::from_utf8(response).unwrap();
                response.split_once(',').unwrap().1.to_owned()
            };
            let (_, repeated) = start(&credentials, &format!("n,,{first}")).unwrap();
            assert_eq!(salt_and_iterations(&repeated), salt_and_iterations(&response), "{user}");
            let last = last_message(ScramMechanism::Sha256, password, &first, &response);
            assert_eq!(exchange.finish(&last), Err(InvalidCredentials { user: Some(user.to_owned()) }));
        }
    }

    #[test]
    fn a_message_of_an_earlier_exchange_is_rejected() {
        let credentials = credentials("alice", "secret");
        let first = "n=alice,r=nonce";
        let (exchange, response) = start(&credentials, "n,,n=alice,r=nonce").unwrap();
        let last = last_message(ScramMechanism::Sha256, "secret", first, &response);
        assert!(exchange.finish(&last).is_ok());
        let (exchange, _) = start(&credentials, "n,,n=alice,r=nonce").unwrap();
        assert!(exchange.finish(&last).is_err());
    }

    #[test]
    fn the_nonce_of_old_versions_of_librdkafka_is_accepted() {
        let credentials = credentials("alice", "secret");
        let (exchange, response) = start(&credentials, "n,,n=alice,r=nonce").unwrap();
        let first = "n=alice,r=nonce";
        let last = last_message_with_nonce(ScramMechanism::Sha256, "secret", first, &response, "nonce");
        assert!(exchange.finish(&last).is_ok());
    }

    #[test]
    fn names_of_users_are_unescaped() {
        let credentials = credentials("a=,b", "secret");
        for first in ["n,,n=a=3D=2Cb,r=x", "n,a=a=3D=2Cb,n=a=3D=2Cb,r=x,extension=1"] {
            let (exchange, response) = start(&credentials, first).unwrap();
            let bare = first.splitn(3, ',').last().unwrap();
            let last = last_message(ScramMechanism::Sha256, "secret", bare, &response);
            assert_eq!(exchange.finish(&last).unwrap().0, "a=,b");
        }
        assert_eq!(unescape("=3D2C").unwrap(), "=2C");
    }

    #[test]
    fn malformed_messages_are_rejected() {
        let credentials = credentials("alice", "secret");
        for first in [
            "",
            "n,,",
            "n=alice,r=x",
            "y,,n=alice,r=x",
            "p=tls-unique,,n=alice,r=x",
            "n,a=bob,n=alice,r=x",
            "n,alice,n=alice,r=x",
            "n,,m=x,n=alice,r=x",
            "n,,n=,r=x",
            "n,,n=alice",
            "n,,n=alice,r=",
            "n,,n=alice,r=a b",
            "n,,n=a=b,r=x",
            "n,,n=a=2,r=x",
            "n,,n=a=ä,r=x",
        ] {
            assert!(start(&credentials, first).is_err(), "{first}");
        }
        assert!(ScramExchange::start(ScramMechanism::Sha256, b"n,,n=\xff,r=x", &credentials).is_err());
        for (length, is_valid) in [(FIRST_MESSAGE_BYTES_MAX, true), (FIRST_MESSAGE_BYTES_MAX + 1, false)] {
            let first = format!("{:x<length$}", "n,,n=alice,r=");
            assert_eq!(start(&credentials, &first).is_ok(), is_valid);
        }
        for last in ["", "p=", ",p=", "c=biws,p=AA==", "c=biws,r=x,p=AA==", "r=x,c=biws,p=AA=="] {
            let (exchange, _) = start(&credentials, "n,,n=alice,r=x").unwrap();
            assert!(exchange.finish(last.as_bytes()).is_err(), "{last}");
        }
        let (exchange, response) = start(&credentials, "n,,n=alice,r=x").unwrap();
        let last = last_message(ScramMechanism::Sha256, "secret", "n=alice,r=x", &response);
        assert!(exchange.finish(&last[..last.len() - 4]).is_err(), "a truncated proof");
    }

    #[test]
    fn secrets_are_not_printed() {
        let text = format!("{:?}", credentials("alice", "secret"));
        assert!(text.contains("alice") && text.contains("ScramCredential { iterations: 4096, .. }"), "{text}");
        assert!(text.contains("ClusterSecret(***)"), "{text}");
    }
}
