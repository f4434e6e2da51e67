//! Errors of TLS with their fix. The audit log keeps 256 characters of each.

use rustls::{CertificateError, Error, PeerMisbehaved};
use webpki::Error::{
    CaUsedAsEndEntity, UnsupportedCertVersion, UnsupportedCriticalExtension, UnsupportedSignatureAlgorithmContext,
    UnsupportedSignatureAlgorithmForPublicKeyContext,
};

pub(crate) const NEW_KEY: &str = "replace a key for DSA, on a rare curve or with few bits by \
    `openssl req -newkey rsa:2048 -nodes -keyout KEY -out REQUEST`";

/// The text of an error, with the fix if it is known.
pub fn with_advice(error: &Error) -> String {
    match error {
        Error::General(reason) => reason.clone(),
        Error::InconsistentKeys(_) => "the key is not that of the first certificate".to_owned(),
        // A client sends no certificate if the broker has not offered its CA and its algorithm.
        Error::NoCertificatesPresented => format!("{error}: it needs one of a CA in the truststore; {NEW_KEY}"),
        Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName) => {
            "the server name (SNI) is no valid DNS name: use one whose last part is not a number, as kafka-1".to_owned()
        }
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            format!(
                "{error}: the CA that `openssl x509 -noout -issuer -in CERTIFICATE` prints is not trusted, or lacks \
                 CA:TRUE or keyCertSign"
            )
        }
        Error::InvalidCertificate(CertificateError::BadSignature) => {
            format!("{error}: a CA with the same name has signed it, or a key is too short; {NEW_KEY}")
        }
        Error::InvalidCertificate(CertificateError::InvalidPurpose) => {
            format!("{error}: extendedKeyUsage needs clientAuth for a client, and serverAuth for a broker")
        }
        Error::InvalidCertificate(CertificateError::Other(other)) => match other.0.downcast_ref() {
            Some(UnsupportedSignatureAlgorithmContext(_) | UnsupportedSignatureAlgorithmForPublicKeyContext(_)) => {
                "the signature of a certificate has an unsupported algorithm: sign its request again with \
                 `openssl x509 -req -sha256 -in REQUEST -CA CA -CAkey KEY -days 365 -out NEW` and the former -extfile, \
                 by a CA with RSA, P-256, P-384 or P-521"
                    .to_owned()
            }
            Some(CaUsedAsEndEntity) => {
                format!("{error}: issue it with `openssl req -addext basicConstraints=critical,CA:FALSE`")
            }
            Some(UnsupportedCriticalExtension) => {
                format!("{error}: issue it without `critical` there; if an intermediate CA has it, trust that CA")
            }
            Some(UnsupportedCertVersion) => {
                format!("{error}: issue an intermediate CA with `openssl req -addext basicConstraints=CA:TRUE`")
            }
            _ => error.to_string(),
        },
        _ => error.to_string(),
    }
}
