//! PKCS#12 (RFC 7292). A file has safes, and a safe has bags, each with a key or a certificate.

use x509_parser::parse_x509_certificate;
use yasna::{ASN1Result, BERReader, Tag, parse_ber};

use super::encryption::{Algorithm, check_mac, decrypt};
use super::{Certificates, Entries, Problem, StoredKey};

const PLAIN_SAFE: &str = "1.2.840.113549.1.7.1";
const ENCRYPTED_SAFE: &str = "1.2.840.113549.1.7.6";
const KEY_BAG: &str = "1.2.840.113549.1.12.10.1.1";
const ENCRYPTED_KEY_BAG: &str = "1.2.840.113549.1.12.10.1.2";
const CERTIFICATE_BAG: &str = "1.2.840.113549.1.12.10.1.3";
/// The attribute that is equal for a key and its certificate.
const KEY_ID: &str = "1.2.840.113549.1.9.21";
/// The attribute of a `trustedCertEntry` of Java.
const TRUSTED: &str = "2.16.840.1.113894.746875.1.1";

/// Each may need a derived key. Tools write two.
const SAFES_MAX: usize = 8;
const KEYS_MAX: usize = 100;
/// Java's default for `jdk.tls.maxCertificateChainLength`.
const CHAIN_MAX: usize = 10;

/// A `ContentInfo`, `SafeBag` or `CertBag`.
struct Item {
    kind: String,
    value: Vec<u8>,
    attributes: Vec<(String, Vec<u8>)>,
}

impl Item {
    fn read(reader: BERReader<'_, '_>) -> ASN1Result<Item> {
        let attribute = |reader: BERReader<'_, '_>| {
            reader.read_sequence(|fields| Ok((fields.next().read_oid()?.to_string(), fields.next().read_der()?)))
        };
        reader.read_sequence(|fields| {
            Ok(Item {
                kind: fields.next().read_oid()?.to_string(),
                value: fields.next().read_tagged(Tag::context(0), |value| value.read_der())?,
                attributes: fields.read_optional(|set| set.collect_set_of(attribute))?.unwrap_or_default(),
            })
        })
    }

    fn list(bytes: &[u8]) -> ASN1Result<Vec<Item>> {
        parse_ber(bytes, |reader| reader.collect_sequence_of(Item::read))
    }

    fn octets(&self) -> ASN1Result<Vec<u8>> {
        parse_ber(&self.value, |reader| reader.read_bytes())
    }

    fn attribute(&self, id: &str) -> Option<&[u8]> {
        self.attributes.iter().find(|(own, _)| own == id).map(|(_, values)| &values[..])
    }
}

pub(super) fn parse(file: &[u8], password: &str) -> Result<Entries, Problem> {
    let (content, mac) = parse_ber(file, |reader| {
        reader.read_sequence(|fields| {
            let _version = fields.next().read_u8()?;
            Ok((Item::read(fields.next())?.octets()?, fields.read_optional(|mac| mac.read_der())?))
        })
    })?;
    if let Some(mac) = mac.filter(|_| !password.is_empty()) {
        check_mac(&mac, &content, password)?;
    }
    let safes = Item::list(&content)?;
    if safes.len() > SAFES_MAX {
        return Err(Problem::Limit(SAFES_MAX as u64, "safes"));
    }
    let mut bags = Vec::new();
    for safe in safes {
        bags.extend(match safe.kind.as_str() {
            PLAIN_SAFE => Item::list(&safe.octets()?)?,
            ENCRYPTED_SAFE => decrypt_safe(&safe.value, password)?,
            _ => return Err(Problem::Algorithm(safe.kind)),
        });
    }
    entries(bags)
}

fn decrypt_safe(safe: &[u8], password: &str) -> Result<Vec<Item>, Problem> {
    let (algorithm, data) = parse_ber(safe, |reader| {
        reader.read_sequence(|fields| {
            let _version = fields.next().read_u8()?;
            fields.next().read_sequence(|fields| {
                let _kind = fields.next().read_oid()?;
                let algorithm = Algorithm::read(fields.next())?;
                Ok((algorithm, fields.next().read_tagged_implicit(Tag::context(0), |data| data.read_bytes())?))
            })
        })
    })?;
    decrypt(&algorithm, &data, password)?.and_then(|bags| Item::list(&bags).ok()).ok_or(Problem::StorePassword)
}

fn entries(bags: Vec<Item>) -> Result<Entries, Problem> {
    let (certificate_bags, mut keys): (Vec<_>, Vec<_>) = bags.into_iter().partition(|bag| bag.kind == CERTIFICATE_BAG);
    keys.retain(|bag| bag.kind == KEY_BAG || bag.kind == ENCRYPTED_KEY_BAG);
    if keys.len() > KEYS_MAX {
        return Err(Problem::Limit(KEYS_MAX as u64, "keys"));
    }
    // `openssl pkcs12 -export -nokeys` marks no certificate.
    let trusts_all = keys.is_empty() && certificate_bags.iter().all(|bag| bag.attribute(TRUSTED).is_none());
    let mut entries = Entries::default();
    let mut certificates = Vec::new();
    for bag in &certificate_bags {
        let certificate = parse_ber(&bag.value, Item::read)?.octets()?;
        if trusts_all || bag.attribute(TRUSTED).is_some() {
            entries.trusted.push(certificate.clone().into());
        }
        certificates.push(Link::new(certificate, bag).ok_or(Problem::Damaged)?);
    }
    for key in keys {
        let chain = chain(&key, &certificates);
        let key = if key.kind == KEY_BAG { StoredKey::Plain(key.value) } else { StoredKey::Encrypted(key.value) };
        entries.keys.push((key, chain));
    }
    Ok(entries)
}

/// A certificate, with the values that decide on its place in a chain.
struct Link<'a> {
    key_id: Option<&'a [u8]>,
    subject: String,
    issuer: String,
    certificate: Vec<u8>,
}

impl Link<'_> {
    fn new(certificate: Vec<u8>, bag: &Item) -> Option<Link<'_>> {
        let (_, parsed) = parse_x509_certificate(&certificate).ok()?;
        let [subject, issuer] = [parsed.subject(), parsed.issuer()].map(ToString::to_string);
        Some(Link { key_id: bag.attribute(KEY_ID), subject, issuer, certificate })
    }
}

/// Bags have no order. This only selects the certificates to send; the peer validates them.
fn chain(key: &Item, links: &[Link<'_>]) -> Certificates {
    let key_id = key.attribute(KEY_ID);
    let own = links.iter().find(|link| link.key_id == key_id);
    let chain = std::iter::successors(own, |last| {
        links.iter().find(|link| link.subject == last.issuer && link.subject != last.subject)
    });
    chain.take(CHAIN_MAX).map(|link| link.certificate.clone().into()).collect()
}
