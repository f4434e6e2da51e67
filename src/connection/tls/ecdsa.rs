//! The forms of ECDSA that `ring` lacks, from RustCrypto: the curve P-521, and SHA-512 on any curve.

use std::sync::{Arc, LazyLock};

use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::signature::{self, Signer as _};
use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::SignatureScheme::ECDSA_NISTP521_SHA512;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::alg_id::{ECDSA_P256, ECDSA_P384, ECDSA_P521, ECDSA_SHA256, ECDSA_SHA384, ECDSA_SHA512};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer,
};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

/// TLS 1.3 uses only the first for a handshake. TLS 1.2 allows any curve.
static WITH_SHA512: [&dyn SignatureVerificationAlgorithm; 3] = [
    &Ecdsa { curve: ECDSA_P521, id: ECDSA_SHA512, digest: &SHA512, verify: verify_p521 },
    &Ecdsa { curve: ECDSA_P384, id: ECDSA_SHA512, digest: &SHA512, verify: verify_p384 },
    &Ecdsa { curve: ECDSA_P256, id: ECDSA_SHA512, digest: &SHA512, verify: verify_p256 },
];
static P521_SHA256: Ecdsa = Ecdsa { curve: ECDSA_P521, id: ECDSA_SHA256, digest: &SHA256, verify: verify_p521 };
static P521_SHA384: Ecdsa = Ecdsa { curve: ECDSA_P521, id: ECDSA_SHA384, digest: &SHA384, verify: verify_p521 };

/// Those of `ring` come first, so that peers prefer them.
pub(crate) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let of_ring = super::crypto_provider().signature_verification_algorithms;
    let mut mapping = [of_ring.mapping, &[(ECDSA_NISTP521_SHA512, &WITH_SHA512)]].concat();
    for (scheme, algorithms) in &mut mapping {
        let added = match scheme {
            SignatureScheme::ECDSA_NISTP256_SHA256 => &P521_SHA256,
            SignatureScheme::ECDSA_NISTP384_SHA384 => &P521_SHA384,
            _ => continue,
        };
        *algorithms = [*algorithms, &[added]].concat().leak();
    }
    let all = [of_ring.all, &WITH_SHA512, &[&P521_SHA256, &P521_SHA384]].concat();
    WebPkiSupportedAlgorithms { all: all.leak(), mapping: mapping.leak() }
});

type Verify = fn(point: &[u8], hash: &[u8], signature: &[u8]) -> signature::Result<()>;

#[derive(Debug)]
struct Ecdsa {
    curve: AlgorithmIdentifier,
    id: AlgorithmIdentifier,
    digest: &'static digest::Algorithm,
    verify: Verify,
}

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        (self.verify)(key, digest::digest(self.digest, message).as_ref(), signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.curve
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.id
    }
}

fn verify_p256(point: &[u8], hash: &[u8], signature: &[u8]) -> signature::Result<()> {
    let signature = p256::ecdsa::Signature::from_der(signature)?;
    p256::ecdsa::VerifyingKey::from_sec1_bytes(point)?.verify_prehash(hash, &signature)
}

fn verify_p384(point: &[u8], hash: &[u8], signature: &[u8]) -> signature::Result<()> {
    let signature = p384::ecdsa::Signature::from_der(signature)?;
    p384::ecdsa::VerifyingKey::from_sec1_bytes(point)?.verify_prehash(hash, &signature)
}

fn verify_p521(point: &[u8], hash: &[u8], signature: &[u8]) -> signature::Result<()> {
    let signature = p521::ecdsa::Signature::from_der(signature)?;
    p521::ecdsa::VerifyingKey::from_sec1_bytes(point)?.verify_prehash(hash, &signature)
}

/// `secret` is the private number of a key on P-521.
pub(crate) fn p521_key(secret: &[u8]) -> Option<Arc<dyn SigningKey>> {
    Some(Arc::new(P521Key(p521::ecdsa::SigningKey::from_slice(secret).ok()?)))
}

#[derive(Debug, Clone)]
struct P521Key(p521::ecdsa::SigningKey);

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(public_key_to_spki(&ECDSA_P521, self.0.verifying_key().to_sec1_point(false)))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: p521::ecdsa::Signature = self.0.try_sign(message).map_err(|e| Error::General(e.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        ECDSA_NISTP521_SHA512
    }
}
