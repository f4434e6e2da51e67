//! Verifies the certificates of Kafka clients and listeners.
//!
//! webpki makes all decisions: path, signatures, validity, purpose, constraints and host name. It gets the [`WebForm`] of
//! a certificate that it would refuse for its form. The issuer's signature is then checked against the original bytes.
//! A certificate that is itself in the truststore needs no path, as in Java.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName, SignatureVerificationAlgorithm, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme};
use webpki::{EndEntityCert, KeyUsage};

use crate::tls::ecdsa::ALGORITHMS;
use crate::tls::truststore::Truststore;
use crate::tls::web_form::{Peer, WebForm};

#[derive(Debug)]
pub struct PeerVerifier {
    trusted: Truststore,
    algorithms: WebPkiSupportedAlgorithms,
    is_required: bool,
    adapts_form: bool,
}

impl PeerVerifier {
    pub fn new(trusted: Truststore) -> PeerVerifier {
        PeerVerifier { trusted, algorithms: *ALGORITHMS, is_required: true, adapts_form: true }
    }

    /// Also accepts clients that send no certificate.
    pub fn optional(self) -> PeerVerifier {
        PeerVerifier { is_required: false, ..self }
    }

    /// Accepts only the form that webpki requires, and only with a path.
    pub fn strict(self) -> PeerVerifier {
        PeerVerifier { adapts_form: false, ..self }
    }

    /// Returns the certificate in the form that was verified.
    pub fn verify<'a>(
        &self,
        peer: Peer,
        certificate: &CertificateDer<'a>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<CertificateDer<'a>, Error> {
        let is_trusted = self.adapts_form && self.trusted.contains(certificate);
        let anchors = self.trusted.anchors_for(certificate);
        let form = WebForm::of(certificate, peer).filter(|_| self.adapts_form);
        let form = form.as_ref();
        let certificate = form.map_or_else(|| certificate.clone(), |form| form.certificate.clone().into());
        let algorithms: Vec<_> = self.algorithms.all.iter().map(|&inner| OverOriginal { inner, form }).collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> = algorithms.iter().map(|one| one as _).collect();
        let usage = match peer {
            Peer::Client => KeyUsage::client_auth(),
            Peer::Server => KeyUsage::server_auth(),
        };
        let (anchors, intermediates) = if is_trusted { (&[][..], &[][..]) } else { (&anchors[..], intermediates) };
        let parsed = EndEntityCert::try_from(&certificate).map_err(certificate_error)?;
        match parsed.verify_for_usage(&algorithms, anchors, intermediates, now, usage, None, None).map(drop) {
            // webpki looks for an issuer only after it has checked validity, purpose and constraints.
            Err(webpki::Error::UnknownIssuer) if is_trusted => {}
            result => result.map_err(certificate_error)?,
        }
        Ok(certificate)
    }
}

/// A certificate with the same public key that webpki can parse.
fn parsable<'a>(certificate: &CertificateDer<'a>) -> CertificateDer<'a> {
    WebForm::of(certificate, Peer::Client).map_or_else(|| certificate.clone(), |form| form.certificate.into())
}

/// The variant decides which alert the peer gets.
fn certificate_error(error: webpki::Error) -> CertificateError {
    use webpki::Error::*;
    match error {
        BadDer | BadDerTime | TrailingData(_) => CertificateError::BadEncoding,
        CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        CertNotValidYet { time, not_before } => CertificateError::NotValidYetContext { time, not_before },
        UnknownIssuer => CertificateError::UnknownIssuer,
        InvalidSignatureForPublicKey => CertificateError::BadSignature,
        RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    }
}

/// Checks the signature of a copy against the bytes that the issuer has signed.
#[derive(Debug)]
struct OverOriginal<'a> {
    inner: &'static dyn SignatureVerificationAlgorithm,
    form: Option<&'a WebForm>,
}

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let signed = self.form.filter(|form| form.body == message).map_or(message, |form| &form.signed_body);
        self.inner.verify_signature(key, signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.signature_alg_id()
    }
}

impl ClientCertVerifier for PeerVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.trusted.subjects
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(Peer::Client, certificate, intermediates, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, &parsable(certificate), signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, &parsable(certificate), signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.verify(Peer::Server, certificate, intermediates, now)?;
        verify_server_name(&ParsedCertificate::try_from(&verified)?, server_name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, &parsable(certificate), signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, &parsable(certificate), signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
