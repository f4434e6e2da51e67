//! The CAs of the operating system, and those in the files that variables name.

use std::path::Path;

use milepost_types::input;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;

use crate::tls::read_certificates;

/// `SSL_CERT_FILE` replaces those of the system. `warn` gets the reason why some of its certificates are skipped.
pub fn system_cas(warn: impl FnOnce(String)) -> Vec<CertificateDer<'static>> {
    let mut cas = rustls_native_certs::load_native_certs().certs;
    // The library has read the file too, but it skips UTF-16 and a certificate after a BOM.
    if let Some(file) = input::variable("SSL_CERT_FILE") {
        cas.extend(intact_cas(Path::new(&file), |problem| warn(format!("SSL_CERT_FILE {problem}"))));
    }
    cas
}

/// `warn` gets the reason why other certificates of the file are skipped.
pub fn intact_cas(file: &Path, warn: impl FnOnce(String)) -> Vec<CertificateDer<'static>> {
    let (mut cas, error) = match read_certificates(file) {
        Ok(certificates) => (certificates, None),
        // The library continues after a damaged section.
        Err(error) => (rustls_native_certs::load_certs_from_paths(Some(file), None).certs, Some(error)),
    };
    let count = cas.len();
    cas.retain(|ca| RootCertStore::empty().add(ca.clone()).is_ok());
    let effect = if cas.is_empty() { "is ignored" } else { "is used only in part" };
    match error {
        Some(error) => warn(format!("{effect}: {error}")),
        None if cas.len() < count => warn(format!("{effect}: {} has a damaged certificate", file.display())),
        None => {}
    }
    cas
}
