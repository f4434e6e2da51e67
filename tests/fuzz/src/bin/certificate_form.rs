//! The copy of a certificate that webpki verifies has the signed bytes, names, key and validity of the original.

#![no_main]

use libfuzzer_sys::fuzz_target;
use web_form::{Peer, WebForm};
use x509_parser::parse_x509_certificate;

#[path = "../../../../src/connection/tls/der.rs"]
mod der;
#[path = "../../../../src/connection/tls/web_form.rs"]
mod web_form;

fuzz_target!(|input: &[u8]| {
    for form in [Peer::Client, Peer::Server].into_iter().filter_map(|peer| WebForm::of(input, peer)) {
        let (_, original) = parse_x509_certificate(input).expect("only parsed certificates are copied");
        let Ok((_, copy)) = parse_x509_certificate(&form.certificate) else { continue };
        assert_eq!(form.signed_body, original.tbs_certificate.as_ref());
        assert_eq!(form.body, copy.tbs_certificate.as_ref());
        assert_eq!((copy.subject(), copy.issuer()), (original.subject(), original.issuer()));
        assert_eq!((copy.public_key(), copy.validity()), (original.public_key(), original.validity()));
    }
});
