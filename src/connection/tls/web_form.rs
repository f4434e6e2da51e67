//! A copy of a peer's own certificate in the form that webpki requires. `tests/fuzz` compiles this file too.
//!
//! webpki has the rules of the public web. RFC 5280 and Java allow more, and the usual recipes for Kafka rely on it:
//!
//! | original | copy |
//! |---|---|
//! | X.509 version 1 | version 3 |
//! | `CA:TRUE`, with a key that may sign handshakes | no basic constraints |
//! | critical certificate policies without qualifiers | no policies: a verifier that requires none accepts any (RFC 5280, section 6.1) |
//! | a server without alternative names | its common name as a DNS name (RFC 2818, section 3.1) |
//!
//! All other fields and extensions keep their bytes. Certificates of issuers are never changed.

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::oid_registry::OID_X509_EXT_CERTIFICATE_POLICIES;
use x509_parser::x509::X509Version;
use yasna::Tag;

use super::der;

const VERSION_3: &[u8] = &[0xa0, 3, 2, 1, 2];
/// From the version to the public key. Only the extensions may follow.
const REQUIRED_FIELDS: usize = 7;
const EXTENSIONS_TAG: u64 = 3;
const DNS_NAME_TAG: u64 = 2;
/// The encoded object identifiers 2.5.29.19, 2.5.29.17 and 2.5.29.32.
const BASIC_CONSTRAINTS: &[u8] = &[6, 3, 0x55, 29, 19];
const ALTERNATIVE_NAMES: &[u8] = &[6, 3, 0x55, 29, 17];
const POLICIES: &[u8] = &[6, 3, 0x55, 29, 32];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Peer {
    Client,
    Server,
}

#[derive(Debug)]
pub struct WebForm {
    /// Has the signature of the original.
    pub certificate: Vec<u8>,
    /// The `TBSCertificate` of the copy.
    pub body: Vec<u8>,
    /// That of the original, which the issuer has signed.
    pub signed_body: Vec<u8>,
}

impl WebForm {
    /// `None` if the certificate needs no change, or is malformed.
    pub fn of(certificate: &[u8], peer: Peer) -> Option<WebForm> {
        let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
        let is_version_1 = parsed.version() == X509Version::V1;
        let may_sign = parsed.key_usage().ok()?.is_none_or(|usage| usage.value.digital_signature());
        let is_signing_ca = parsed.is_ca() && may_sign;
        let host = host_extension(&parsed).filter(|_| peer == Peer::Server);
        let has_policies = has_plain_critical_policies(&parsed);
        if !is_version_1 && !is_signing_ca && !has_policies && host.is_none() {
            return None;
        }
        let [signed_body, algorithm, signature] = der::items(certificate)?.try_into().ok()?;
        let mut fields = der::items(&signed_body)?;
        if is_version_1 {
            fields.insert(0, VERSION_3.to_vec());
        }
        let mut extensions = match fields.get(REQUIRED_FIELDS..)? {
            [] => Vec::new(),
            [extensions] if !is_version_1 => der::items(&der::untagged(EXTENSIONS_TAG, extensions)?)?,
            _ => return None,
        };
        extensions.retain(|extension| match der::items(extension).unwrap_or_default().first().map(Vec::as_slice) {
            Some(BASIC_CONSTRAINTS) => !is_signing_ca,
            Some(POLICIES) => !has_policies,
            _ => true,
        });
        extensions.extend(host);
        fields.truncate(REQUIRED_FIELDS);
        if !extensions.is_empty() {
            fields.push(der::tagged(EXTENSIONS_TAG, &der::sequence(&extensions)));
        }
        let body = der::sequence(&fields);
        Some(WebForm { certificate: der::sequence(&[&body, &algorithm, &signature]), body, signed_body })
    }
}

/// Java too refuses critical policies with qualifiers, such as a notice for the user.
fn has_plain_critical_policies(certificate: &X509Certificate<'_>) -> bool {
    let Ok(Some(extension)) = certificate.get_extension_unique(&OID_X509_EXT_CERTIFICATE_POLICIES) else {
        return false;
    };
    let ParsedExtension::CertificatePolicies(policies) = extension.parsed_extension() else { return false };
    extension.critical && policies.iter().all(|policy| policy.policy_qualifiers.is_none())
}

/// The most specific common name as an alternative name, so that the name constraints of CAs apply to it.
fn host_extension(certificate: &X509Certificate<'_>) -> Option<Vec<u8>> {
    if certificate.subject_alternative_name().ok()?.is_some() {
        return None;
    }
    let host = certificate.subject().iter_common_name().last()?.as_str().ok()?;
    let name = yasna::construct_der(|out| {
        out.write_tagged_implicit(Tag::context(DNS_NAME_TAG), |out| out.write_bytes(host.as_bytes()));
    });
    let value = yasna::construct_der(|out| out.write_bytes(&der::sequence(&[name])));
    Some(der::sequence(&[ALTERNATIVE_NAMES, &value]))
}
