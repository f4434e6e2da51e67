//! The subject of a certificate as text. `tests/fuzz` compiles this file too.

use x509_parser::asn1_rs::{Tag, ToDer};
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

/// The attributes that have a name in RFC 2253. Java writes all others as numbers.
const ATTRIBUTES: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// The subject of a certificate as Java's `X500Principal.getName()` returns it, in the format of RFC 2253.
pub fn format_subject(subject: &X509Name<'_>) -> String {
    let parts = subject.iter_rdn().map(|part| part.iter().map(format_attribute).collect::<Vec<_>>().join("+"));
    let mut parts: Vec<String> = parts.collect();
    parts.reverse();
    parts.join(",")
}

fn format_attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let id = attribute.attr_type().to_id_string();
    let value = attribute.attr_value();
    let is_text = matches!(
        value.tag(),
        Tag::Utf8String
            | Tag::PrintableString
            | Tag::TeletexString
            | Tag::Ia5String
            | Tag::GeneralString
            | Tag::BmpString
    );
    let name = ATTRIBUTES.iter().find(|(known, _)| *known == id).map(|(_, name)| *name);
    match name {
        // Java reads all kinds of text as UTF-8.
        Some(name) if is_text => format!("{name}={}", escape(&String::from_utf8_lossy(value.data))),
        _ => {
            let bytes = value.to_der_vec().unwrap_or_default();
            let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            format!("{}=#{hex}", name.unwrap_or(&id))
        }
    }
}

fn escape(value: &str) -> String {
    let is_space = |c: char| c == ' ' || c == '\r';
    let text_start = value.len() - value.trim_start_matches(is_space).len();
    let text = text_start..value.trim_end_matches(is_space).len();
    let mut escaped = String::new();
    for (at, c) in value.char_indices() {
        if c == '\0' {
            escaped.push_str("\\00");
            continue;
        }
        if ",=+<>#;\"\\".contains(c) || !text.contains(&at) {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, KeyPair};

    use super::*;

    #[test]
    fn subjects_are_written_as_in_java() {
        let subject = |attributes: &[(DnType, DnValue)]| {
            let mut params = CertificateParams::default();
            params.distinguished_name = DistinguishedName::new();
            attributes.iter().for_each(|(kind, value)| params.distinguished_name.push(kind.clone(), value.clone()));
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            let (_, parsed) = x509_parser::parse_x509_certificate(certificate.der()).unwrap();
            format_subject(parsed.subject())
        };
        let text = |text: &str| DnValue::Utf8String(text.to_owned());
        assert_eq!(subject(&[]), "");
        assert_eq!(
            subject(&[
                (DnType::CountryName, DnValue::PrintableString("CZ".try_into().unwrap())),
                (DnType::OrganizationName, text(" a=#b ")),
                (DnType::CommonName, text("Tkáč, \"Adam\"")),
            ]),
            r#"CN=Tkáč\, \"Adam\",O=\ a\=\#b\ ,C=CZ"#
        );
        let email = DnType::CustomDnType(vec![1, 2, 840, 113549, 1, 9, 1]);
        let email_value = DnValue::Ia5String("a@b".try_into().unwrap());
        assert_eq!(subject(&[(email, email_value)]), "1.2.840.113549.1.9.1=#1603614062");
    }
}
