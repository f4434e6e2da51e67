//! Selects the algorithms for data that a password protects: PBES2 (RFC 8018), those of PKCS#12 (RFC 7292), that of JKS,
//! and OpenSSL's traditional PEM.

use std::num::NonZeroU32;

use base64::prelude::{BASE64_STANDARD, Engine};
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockModeDecrypt, InnerIvInit, KeyInit};
use md5::{Digest, Md5};
use pkcs12::kdf::{Pkcs12KeyType, derive_key};
use ring::{hmac, pbkdf2};
use rustls::pki_types::PrivateKeyDer;
use sha1::Sha1;
use sha2_for_pkcs12::{Sha256, Sha384, Sha512};
use yasna::{ASN1Result, BERReader, BERReaderSeq, parse_ber};

use super::{Problem, jks, utf16};
use crate::tls::pem::TRADITIONAL_HEADER;

/// For each derived key. keytool uses at most 100,000.
const ITERATIONS_MAX: u64 = 1_000_000;

const PBES2: &str = "1.2.840.113549.1.5.13";
const PBKDF2: &str = "1.2.840.113549.1.5.12";
const SHA1_3DES: &str = "1.2.840.113549.1.12.1.3";
const SHA1_RC2_128: &str = "1.2.840.113549.1.12.1.5";
const SHA1_RC2_40: &str = "1.2.840.113549.1.12.1.6";
const JKS: &str = "1.3.6.1.4.1.42.2.17.1.1";
/// Of 3DES and RC2. In traditional PEM, this part of any IV is the salt.
const SHORT_IV_BYTES: usize = 8;

/// `None` for a wrong password. Some wrong passwords result in random bytes instead.
type Plaintext = Option<Vec<u8>>;
type Decrypt = fn(key: &[u8], iv: &[u8], data: &[u8]) -> Plaintext;
type DeriveKey = fn(password: &[u8], salt: &[u8], Pkcs12KeyType, iterations: i32, bytes: usize) -> Vec<u8>;

/// An `AlgorithmIdentifier`.
pub(super) struct Algorithm {
    id: String,
    parameters: Vec<u8>,
}

impl Algorithm {
    pub fn read(reader: BERReader<'_, '_>) -> ASN1Result<Algorithm> {
        reader.read_sequence(|fields| {
            let id = fields.next().read_oid()?.to_string();
            Ok(Algorithm { id, parameters: fields.read_optional(|any| any.read_der())?.unwrap_or_default() })
        })
    }

    fn read_with_data(reader: BERReader<'_, '_>) -> ASN1Result<(Algorithm, Vec<u8>)> {
        reader.read_sequence(|fields| Ok((Algorithm::read(fields.next())?, fields.next().read_bytes()?)))
    }
}

/// The parameters with which a key is derived from a password.
struct Derivation {
    salt: Vec<u8>,
    iterations: u64,
}

impl Derivation {
    fn read(fields: &mut BERReaderSeq<'_, '_>) -> ASN1Result<Derivation> {
        let salt = fields.next().read_bytes()?;
        Ok(Derivation { salt, iterations: fields.read_optional(|count| count.read_u64())?.unwrap_or(1) })
    }

    fn checked_iterations(&self) -> Result<NonZeroU32, Problem> {
        if self.iterations > ITERATIONS_MAX {
            return Err(Problem::Limit(ITERATIONS_MAX, "iterations for a password"));
        }
        NonZeroU32::new(self.iterations as u32).ok_or(Problem::Damaged)
    }

    fn pkcs12(&self, derive: DeriveKey, password: &str, kind: Pkcs12KeyType, bytes: usize) -> Result<Vec<u8>, Problem> {
        Ok(derive(&utf16(&format!("{password}\0")), &self.salt, kind, self.checked_iterations()?.get() as i32, bytes))
    }
}

/// `mac` is the `MacData` of PKCS#12.
pub(super) fn check_mac(mac: &[u8], content: &[u8], password: &str) -> Result<(), Problem> {
    let ((digest, expected), derivation) = parse_ber(mac, |reader| {
        reader.read_sequence(|fields| Ok((Algorithm::read_with_data(fields.next())?, Derivation::read(fields)?)))
    })?;
    let (algorithm, derive): (_, DeriveKey) = match digest.id.as_str() {
        "1.3.14.3.2.26" => (hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, derive_key::<Sha1>),
        "2.16.840.1.101.3.4.2.1" => (hmac::HMAC_SHA256, derive_key::<Sha256>),
        "2.16.840.1.101.3.4.2.2" => (hmac::HMAC_SHA384, derive_key::<Sha384>),
        "2.16.840.1.101.3.4.2.3" => (hmac::HMAC_SHA512, derive_key::<Sha512>),
        _ => return Err(Problem::Algorithm(digest.id)),
    };
    let key = derivation.pkcs12(derive, password, Pkcs12KeyType::Mac, algorithm.digest_algorithm().output_len())?;
    hmac::verify(&hmac::Key::new(algorithm, &key), content, &expected).map_err(|_| Problem::StorePassword)
}

/// Decrypts an `EncryptedPrivateKeyInfo`.
pub(super) fn pkcs8_key(encrypted: &[u8], password: &str) -> Result<PrivateKeyDer<'static>, Problem> {
    let (algorithm, data) = parse_ber(encrypted, Algorithm::read_with_data)?;
    private_key(decrypt(&algorithm, &data, password)?)
}

/// Decrypts the key in the text of a PEM file.
pub(super) fn pem_key(text: &str, password: &str) -> Result<PrivateKeyDer<'static>, Problem> {
    let body_from = |position: usize| {
        let (body, _) = text[position..].split_once("-----END").ok_or(Problem::Damaged)?;
        BASE64_STANDARD.decode(body.split_whitespace().collect::<String>()).map_err(|_| Problem::Damaged)
    };
    let Some(header) = TRADITIONAL_HEADER.captures(text) else {
        const BEGIN: &str = "-----BEGIN ENCRYPTED PRIVATE KEY-----";
        return pkcs8_key(&body_from(text.find(BEGIN).ok_or(Problem::Damaged)? + BEGIN.len())?, password);
    };
    let (decrypt, key_bytes) = cipher(&header["cipher"])?;
    let iv = hex::decode(&header["iv"]).map_err(|_| Problem::Damaged)?;
    // `EVP_BytesToKey` of OpenSSL.
    let salted = [password.as_bytes(), iv.get(..SHORT_IV_BYTES).ok_or(Problem::Damaged)?].concat();
    let first = Md5::digest(&salted);
    let key = [&first[..], &Md5::new_with_prefix(first).chain_update(&salted).finalize()].concat();
    private_key(decrypt(&key[..key_bytes], &iv, &body_from(header.get_match().end())?))
}

fn private_key(plaintext: Plaintext) -> Result<PrivateKeyDer<'static>, Problem> {
    plaintext.and_then(|key| key.try_into().ok()).ok_or(Problem::KeyPassword)
}

pub(super) fn decrypt(algorithm: &Algorithm, data: &[u8], password: &str) -> Result<Plaintext, Problem> {
    let (decrypt, key_bytes): (Decrypt, _) = match algorithm.id.as_str() {
        JKS => return Ok(jks::decrypt(data, password)),
        PBES2 => return pbes2(&algorithm.parameters, data, password),
        SHA1_3DES => (cbc::<des::TdesEde3>, 24),
        SHA1_RC2_128 => (cbc::<rc2::Rc2>, 16),
        SHA1_RC2_40 => (cbc::<rc2::Rc2>, 5),
        other => return Err(Problem::Algorithm(other.to_owned())),
    };
    let derivation = parse_ber(&algorithm.parameters, |reader| reader.read_sequence(Derivation::read))?;
    let key = derivation.pkcs12(derive_key::<Sha1>, password, Pkcs12KeyType::EncryptionKey, key_bytes)?;
    let iv = derivation.pkcs12(derive_key::<Sha1>, password, Pkcs12KeyType::Iv, SHORT_IV_BYTES)?;
    Ok(decrypt(&key, &iv, data))
}

fn pbes2(parameters: &[u8], data: &[u8], password: &str) -> Result<Plaintext, Problem> {
    let algorithms = parse_ber(parameters, |reader| reader.collect_sequence_of(Algorithm::read))?;
    let [function, encryption] = &algorithms[..] else { return Err(Problem::Damaged) };
    if function.id != PBKDF2 {
        return Err(Problem::Algorithm(function.id.clone()));
    }
    let (derivation, digest) = parse_ber(&function.parameters, |reader| {
        reader.read_sequence(|fields| {
            let derivation = Derivation::read(fields)?;
            let _key_bytes = fields.read_optional(|length| length.read_u64())?;
            Ok((derivation, fields.read_optional(Algorithm::read)?))
        })
    })?;
    let digest = match digest.as_ref().map(|digest| digest.id.as_str()) {
        None | Some("1.2.840.113549.2.7") => pbkdf2::PBKDF2_HMAC_SHA1,
        Some("1.2.840.113549.2.9") => pbkdf2::PBKDF2_HMAC_SHA256,
        Some("1.2.840.113549.2.10") => pbkdf2::PBKDF2_HMAC_SHA384,
        Some("1.2.840.113549.2.11") => pbkdf2::PBKDF2_HMAC_SHA512,
        Some(other) => return Err(Problem::Algorithm(other.to_owned())),
    };
    let (decrypt, key_bytes) = cipher(&encryption.id)?;
    let mut key = vec![0; key_bytes];
    pbkdf2::derive(digest, derivation.checked_iterations()?, &derivation.salt, password.as_bytes(), &mut key);
    Ok(decrypt(&key, &parse_ber(&encryption.parameters, |iv| iv.read_bytes())?, data))
}

/// A cipher and the bytes of its key, by its name in PEM or its identifier in PBES2.
fn cipher(name: &str) -> Result<(Decrypt, usize), Problem> {
    match name {
        "AES-128-CBC" | "2.16.840.1.101.3.4.1.2" => Ok((cbc::<aes::Aes128>, 16)),
        "AES-192-CBC" | "2.16.840.1.101.3.4.1.22" => Ok((cbc::<aes::Aes192>, 24)),
        "AES-256-CBC" | "2.16.840.1.101.3.4.1.42" => Ok((cbc::<aes::Aes256>, 32)),
        "DES-EDE3-CBC" | "1.2.840.113549.3.7" => Ok((cbc::<des::TdesEde3>, 24)),
        _ => Err(Problem::Algorithm(name.to_owned())),
    }
}

fn cbc<C: BlockCipherDecrypt + KeyInit>(key: &[u8], iv: &[u8], data: &[u8]) -> Plaintext {
    let decryptor = cbc::Decryptor::inner_iv_slice_init(C::new_from_slice(key).ok()?, iv).ok()?;
    decryptor.decrypt_padded::<Pkcs7>(&mut data.to_vec()).ok().map(<[u8]>::to_vec)
}
