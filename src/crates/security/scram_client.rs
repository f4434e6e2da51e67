//! The client's side of SCRAM (RFC 5802), for the commands of `milepost`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use crate::scram::{is_equal, random_bytes};
use crate::scram_store::kafka_salt;
use crate::{ScramCredential, ScramMechanism};

/// One exchange.
pub struct ScramClient {
    mechanism: ScramMechanism,
    nonce: String,
    /// The first message without `n,,`.
    bare: String,
}

/// The client's last message, and the response that proves that the server has the user's credential.
pub struct ScramProof {
    pub message: Vec<u8>,
    expected_response: String,
}

impl ScramClient {
    pub fn new(mechanism: ScramMechanism, user: &str) -> ScramClient {
        ScramClient::with_nonce(mechanism, user, BASE64.encode(random_bytes::<24>()))
    }

    fn with_nonce(mechanism: ScramMechanism, user: &str, nonce: String) -> ScramClient {
        let bare = format!("n={},r={nonce}", user.replace('=', "=3D").replace(',', "=2C"));
        ScramClient { mechanism, nonce, bare }
    }

    /// A new salt and the salted password, for AlterUserScramCredentials. Takes milliseconds.
    pub fn salt_password(mechanism: ScramMechanism, password: &str, iterations: u32) -> (Vec<u8>, Vec<u8>) {
        let salt = kafka_salt(random_bytes());
        (salt.clone(), mechanism.salted_password(password.as_bytes(), &salt, iterations))
    }

    pub fn first_message(&self) -> Vec<u8> {
        format!("n,,{}", self.bare).into_bytes()
    }

    /// `None` if the server's first message is malformed, has another nonce, or a number of iterations that Kafka does
    /// not accept. Takes milliseconds.
    pub fn prove(self, password: &str, response: &[u8]) -> Option<ScramProof> {
        let mechanism = self.mechanism;
        let response = str::from_utf8(response).ok()?;
        let mut fields = response.split(',');
        let nonce = fields.next()?.strip_prefix("r=").filter(|nonce| nonce.starts_with(&self.nonce))?;
        let salt = BASE64.decode(fields.next()?.strip_prefix("s=")?).ok()?;
        let iterations = fields.next()?.strip_prefix("i=")?.parse().ok();
        let iterations = iterations.filter(|count| ScramMechanism::ITERATIONS.contains(count))?;
        let salted_password = mechanism.salted_password(password.as_bytes(), &salt, iterations);
        let credential = ScramCredential::new(mechanism, &salted_password, salt, iterations);
        // "biws" is "n,," in Base64.
        let without_proof = format!("c=biws,r={nonce}");
        let signed = format!("{},{response},{without_proof}", self.bare);
        let signature = mechanism.sign(&credential.stored_key, signed.as_bytes());
        let client_key = mechanism.sign(&salted_password, b"Client Key");
        let proof: Vec<u8> = client_key.iter().zip(signature).map(|(a, b)| a ^ b).collect();
        let server_signature = mechanism.sign(&credential.server_key, signed.as_bytes());
        Some(ScramProof {
            message: format!("{without_proof},p={}", BASE64.encode(proof)).into_bytes(),
            expected_response: format!("v={}", BASE64.encode(server_signature)),
        })
    }
}

impl ScramProof {
    pub fn is_confirmed_by(&self, response: &[u8]) -> bool {
        is_equal(self.expected_response.as_bytes(), response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prove(response: &str) -> Option<ScramProof> {
        let client = ScramClient::with_nonce(ScramMechanism::Sha256, "user", "rOprNGfwEbeRWgbNEkqO".into());
        client.prove("pencil", response.as_bytes())
    }

    const RESPONSE: &str = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";

    #[test]
    fn the_messages_are_those_of_rfc_7677() {
        let proof = prove(RESPONSE).unwrap();
        assert!(proof.message.ends_with(b",p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="));
        assert!(proof.is_confirmed_by(b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="));
        assert!(!proof.is_confirmed_by(b"v=7rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="));
    }

    #[test]
    fn a_server_cannot_choose_the_nonce_or_a_cheap_hash() {
        assert!(prove(&RESPONSE.replace("rOpr", "xOpr")).is_none());
        assert!(prove(&RESPONSE.replace("i=4096", "i=1")).is_none());
    }
}
