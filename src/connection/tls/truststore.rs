//! Decides which trusted certificates may sign others. webpki takes every anchor for a CA.

use std::borrow::Cow;

use rustls::pki_types::{CertificateDer, TrustAnchor};
use rustls::{DistinguishedName, Error, RootCertStore};
use x509_parser::x509::X509Version;

#[derive(Debug, Clone, Default)]
pub struct Truststore {
    certificates: Vec<CertificateDer<'static>>,
    issuers: Vec<TrustAnchor<'static>>,
    /// Each is valid only for itself.
    pinned: Vec<(CertificateDer<'static>, TrustAnchor<'static>)>,
    pub subjects: Vec<DistinguishedName>,
}

impl Truststore {
    /// # Errors
    /// A certificate is malformed.
    pub fn new(certificates: &[CertificateDer<'static>]) -> Result<Truststore, Error> {
        let mut trusted = Truststore::default();
        certificates.iter().try_for_each(|certificate| trusted.add(certificate))?;
        Ok(trusted)
    }

    pub fn add(&mut self, certificate: &CertificateDer<'static>) -> Result<(), Error> {
        let mut parsed = RootCertStore::empty();
        parsed.add(certificate.clone())?;
        self.certificates.push(certificate.clone());
        self.subjects.extend(parsed.subjects());
        if may_sign_others(certificate) {
            self.issuers.extend(parsed.roots);
        } else {
            self.pinned.extend(parsed.roots.into_iter().map(|anchor| (certificate.clone(), anchor)));
        }
        Ok(())
    }

    pub fn contains(&self, peer: &CertificateDer<'_>) -> bool {
        self.certificates.iter().any(|trusted| trusted[..] == peer[..])
    }

    /// The anchors at which the path of a peer's certificate may end.
    pub fn anchors_for(&self, peer: &CertificateDer<'_>) -> Cow<'_, [TrustAnchor<'static>]> {
        let mut anchors = Cow::Borrowed(&self.issuers[..]);
        if let Some((_, own)) = self.pinned.iter().find(|(pinned, _)| pinned[..] == peer[..]) {
            anchors.to_mut().push(own.clone());
        }
        anchors
    }

    /// For each certificate that is no CA, a copy in which it counts as one.
    pub fn with_one_more_issuer(&self) -> impl Iterator<Item = Truststore> {
        self.pinned.iter().map(|(_, anchor)| {
            let mut copy = self.clone();
            copy.issuers.push(anchor.clone());
            copy
        })
    }
}

/// Only version 3 can state that it is a CA. An older one that another CA has issued is most likely a client's.
fn may_sign_others(certificate: &[u8]) -> bool {
    x509_parser::parse_x509_certificate(certificate).is_ok_and(|(_, parsed)| {
        let has_usage = parsed.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()));
        if parsed.version() == X509Version::V3 {
            parsed.is_ca() && has_usage
        } else {
            parsed.subject() == parsed.issuer()
        }
    })
}
