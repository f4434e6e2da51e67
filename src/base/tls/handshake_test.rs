//! Handshakes between a listener and a command. tests/scenarios/kafka_credentials.sh uses files of OpenSSL and keytool.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, GeneralSubtree, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, NameConstraints, SanType, SigningKey, date_time_ymd,
};
use rustls::ClientConfig;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tempfile::NamedTempFile;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::PeerVerifier;
use super::Truststore;
use super::identity;
use super::{CertificateExpiry, ListenerTls, client_config, der, fixtures};
use crate::config::{ClientCertificates, ListenerTlsConfig, TlsVersion};

const HOST: &str = "kafka.example";

struct Party {
    params: CertificateParams,
    key: KeyPair,
    chain: Vec<CertificateDer<'static>>,
}

type Change = fn(&mut CertificateParams);

impl Party {
    /// With `CA:TRUE`, as from `openssl req -x509`. Self-signed without an issuer.
    fn new(name: &str, issuer: Option<&Party>, change: Change) -> Party {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        let certificate = match issuer {
            Some(issuer) => params.signed_by(&key, &Issuer::from_params(&issuer.params, &issuer.key)),
            None => params.self_signed(&key),
        };
        let mut chain = vec![certificate.unwrap().into()];
        chain.extend(issuer.iter().flat_map(|issuer| issuer.chain.clone()));
        Party { params, key, chain }
    }

    fn version_1(name: &str, issuer: &Party, change: Change) -> Party {
        let mut party = Party::new(name, Some(issuer), change);
        let parts = der::items(&party.chain[0]).unwrap();
        let body = der::sequence(&der::items(&parts[0]).unwrap()[1..7]);
        let signature = issuer.key.sign(&body).unwrap();
        let signature = yasna::construct_der(|out| out.write_bitvec_bytes(&signature, 8 * signature.len()));
        party.chain[0] = der::sequence(&[&body, &parts[1], &signature]).into();
        party
    }

    fn private_key(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::Pkcs8(self.key.serialize_der().into())
    }

    fn file(&self) -> NamedTempFile {
        let file = NamedTempFile::new().unwrap();
        let pem =
            |der| format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", BASE64_STANDARD.encode(der));
        fs::write(&file, self.chain.iter().map(pem).collect::<String>() + &self.key.serialize_pem()).unwrap();
        file
    }

    fn trusting(&self, ca: &Party) -> ClientConfig {
        client_config(ca.chain.clone(), Some((self.chain.clone(), self.private_key()))).unwrap()
    }
}

/// The principal of the client, or the first error. Both versions of TLS must agree.
async fn connect(client: ClientConfig, broker: &Party, trusted: &Party) -> Result<String, String> {
    connect_to(client, broker.file().path(), trusted.file().path()).await
}

async fn connect_to(client: ClientConfig, keystore: &Path, truststore: &Path) -> Result<String, String> {
    let connector = TlsConnector::from(Arc::new(client));
    let handshake = async |version| {
        let settings = ListenerTlsConfig {
            password_files: Default::default(),
            keystore: keystore.into(),
            client_certificates: Some(ClientCertificates { truststore: truststore.into(), are_required: true }),
            versions: vec![version],
            cipher_suites: None,
            principal_mapping_rules: "DEFAULT".to_owned(),
            allow_dn_changes: false,
            allow_san_changes: false,
        };
        let tls = ListenerTls::open(settings, "SSL", &CertificateExpiry::default()).unwrap();
        let (near, far) = tokio::io::duplex(1 << 16);
        let accept = TlsAcceptor::from(tls.config()).accept(far);
        let streams = tokio::try_join!(connector.connect(HOST.try_into().unwrap(), near), accept);
        let (_client, server) = streams.map_err(|error| error.to_string())?;
        tls.principal(&server.get_ref().1.peer_certificates().unwrap()[0]).map(|principal| principal.to_string())
    };
    let result = handshake(TlsVersion::V13).await;
    assert_eq!(handshake(TlsVersion::V12).await.as_ref().ok(), result.as_ref().ok());
    result
}

#[tokio::test]
async fn version_1_and_ca_true_are_accepted_for_clients_and_brokers() {
    let ca = Party::new("ca", None, |_| ());
    let intermediate = Party::new("intermediate", Some(&ca), |_| ());
    let principal = Ok(format!("User:CN={HOST}"));
    for issuer in [&ca, &intermediate] {
        for both in [Party::version_1(HOST, issuer, |_| ()), Party::new(HOST, Some(issuer), |_| ())] {
            assert_eq!(connect(both.trusting(&ca), &both, &ca).await, principal);
        }
    }
    let self_signed = Party::new(HOST, None, |_| ());
    assert_eq!(connect(self_signed.trusting(&self_signed), &self_signed, &self_signed).await, principal);
}

#[tokio::test]
async fn expired_foreign_and_misused_certificates_of_clients_are_refused() {
    let [ca, same_name, other] = ["ca", "ca", "other"].map(|name| Party::new(name, None, |_| ()));
    let broker = Party::version_1(HOST, &ca, |_| ());
    let expired: Change = |params| params.not_after = date_time_ymd(2000, 1, 1);
    let unknown: Change = |params| {
        params.custom_extensions.push(CustomExtension::from_oid_content(&[1, 2, 3], vec![5, 0]));
        params.custom_extensions[0].set_criticality(true);
    };
    let no_ca = Party::new("b", Some(&ca), |params| params.is_ca = IsCa::ExplicitNoCa);
    for (client, reason) in [
        (Party::version_1("a", &ca, expired), "expired"),
        (Party::version_1("a", &ca, |params| params.not_before = date_time_ymd(3000, 1, 1)), "not valid yet"),
        (Party::version_1("a", &Party::new("b", Some(&ca), expired), |_| ()), "expired"),
        (Party::version_1("a", &other, |_| ()), "UnknownIssuer"),
        (Party::version_1("a", &same_name, |_| ()), "BadSignature"),
        (Party::version_1("a", &broker, |_| ()), "UnsupportedCertVersion"),
        (Party::version_1("a", &no_ca, |_| ()), "EndEntityUsedAsCa"),
        (Party::new("a", Some(&ca), |params| params.extended_key_usages = vec![ServerAuth]), "InvalidPurpose"),
        (Party::new("a", Some(&ca), |params| params.key_usages = vec![KeyUsagePurpose::KeyCertSign]), "CaUsedAs"),
        (Party::new("a", Some(&ca), unknown), "UnsupportedCriticalExtension"),
        (other, "UnknownIssuer"),
        (same_name, "BadSignature"),
    ] {
        let error = connect(client.trusting(&ca), &broker, &ca).await.unwrap_err();
        assert!(error.contains(reason), "{reason}: {error}");
    }
    let trusted = Party::new("a", None, expired);
    assert!(connect(trusted.trusting(&ca), &broker, &trusted).await.unwrap_err().contains("expired"));
}

#[tokio::test]
async fn a_trusted_version_1_certificate_of_a_client_issues_no_others() {
    let ca = Party::new("ca", None, |_| ());
    let [broker, mut trusted] = [HOST, "a"].map(|name| Party::version_1(name, &ca, |_| ()));
    trusted.chain.truncate(1);
    assert_eq!(connect(trusted.trusting(&ca), &broker, &trusted).await, Ok("User:CN=a".into()));
    let admin = Party::version_1("admin", &trusted, |_| ());
    assert!(connect(admin.trusting(&ca), &broker, &trusted).await.is_err());
}

#[tokio::test]
async fn a_client_needs_a_certificate_and_its_key() {
    let ca = Party::new("ca", None, |_| ());
    let [broker, other] = [HOST, "a"].map(|name| Party::version_1(name, &ca, |_| ()));
    let mut client = client_config(ca.chain.clone(), None).unwrap();
    assert!(connect(client.clone(), &broker, &ca).await.unwrap_err().contains("no certificates"));
    let wrong_key = CertifiedKey::new(other.chain, any_supported_type(&broker.private_key()).unwrap());
    client.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(wrong_key));
    assert!(connect(client, &broker, &ca).await.unwrap_err().contains("BadSignature"));
}

#[tokio::test]
async fn a_command_refuses_a_broker_with_another_name_issuer_or_purpose() {
    let ca = Party::new("ca", None, |_| ());
    let constrained = Party::new("b", Some(&ca), |params| {
        let permitted_subtrees = vec![GeneralSubtree::DnsName("other".into())];
        params.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
    });
    let renamed: Change = |params| params.subject_alt_names = vec![SanType::DnsName("other".try_into().unwrap())];
    for (broker, reason) in [
        (Party::version_1("other", &ca, |_| ()), "not valid for name"),
        (Party::new(HOST, Some(&ca), renamed), "not valid for name"),
        (Party::version_1(HOST, &constrained, |_| ()), "NameConstraintViolation"),
        (Party::new(HOST, None, |_| ()), "UnknownIssuer"),
        (Party::new(HOST, Some(&ca), |params| params.extended_key_usages = vec![ClientAuth]), "InvalidPurpose"),
    ] {
        let error = connect(ca.trusting(&ca), &broker, &ca).await.unwrap_err();
        assert!(error.contains(reason), "{reason}: {error}");
    }
}

#[test]
fn every_changed_bit_and_every_truncation_invalidates_a_certificate() {
    let ca = Party::new("ca", None, |_| ());
    let verifier = PeerVerifier::new(Truststore::new(&ca.chain).unwrap());
    let is_valid = |bytes: &[u8]| verifier.verify_client_cert(&bytes.into(), &[], UnixTime::now()).is_ok();
    for party in [Party::version_1("a", &ca, |_| ()), ca] {
        let valid = &party.chain[0];
        assert!(is_valid(valid) && !(0..valid.len()).any(|length| is_valid(&valid[..length])));
        for bit in 0..8 * valid.len() {
            let mut changed = valid.to_vec();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(!is_valid(&changed), "bit {bit}");
        }
    }
}

#[test]
fn an_ec_key_without_its_public_part_fits_only_its_own_certificate() {
    for curve in [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384] {
        let keys = [(); 2].map(|()| KeyPair::generate_for(curve).unwrap());
        let [own, other] = keys.each_ref().map(|key| [CertificateParams::default().self_signed(key).unwrap().into()]);
        let mut pkcs8 = der::items(&keys[0].serialize_der()).unwrap();
        let sec1 = yasna::parse_der(&pkcs8[2], |reader| reader.read_bytes()).unwrap();
        let sec1 = der::sequence(&der::items(&sec1).unwrap()[..2]);
        pkcs8[2] = yasna::construct_der(|out| out.write_bytes(&sec1));
        for key in [PrivateKeyDer::Sec1(sec1.into()), PrivateKeyDer::Pkcs8(der::sequence(&pkcs8).into())] {
            assert!(identity(&own, &key).is_ok() && identity(&other, &key).is_err());
        }
    }
}

/// Adds the policy 1.2.3.4.
fn add_critical_policy(params: &mut CertificateParams, qualifiers: &[u8]) {
    let policies = der::sequence(&[der::sequence(&[&[6, 3, 42, 3, 4][..], qualifiers])]);
    params.custom_extensions.push(CustomExtension::from_oid_content(&[2, 5, 29, 32], policies));
    params.custom_extensions[0].set_criticality(true);
}

#[tokio::test]
async fn critical_policies_are_accepted_without_qualifiers_and_in_trusted_cas() {
    let [ca, same_name] = ["ca"; 2].map(|name| Party::new(name, None, |_| ()));
    let plain: Change = |params| add_critical_policy(params, &[]);
    let qualified: Change =
        |params| add_critical_policy(params, b"\x30\x0f\x30\x0d\x06\x08\x2b\x06\x01\x05\x05\x07\x02\x01\x16\x01a");
    let both = Party::new(HOST, Some(&ca), plain);
    let below = Party::new("a", Some(&both), |_| ());
    connect(both.trusting(&ca), &both, &ca).await.unwrap();
    connect(below.trusting(&ca), &both, &both).await.unwrap();
    for (client, reason) in [
        (Party::new("a", Some(&same_name), plain), "BadSignature"),
        (Party::new("a", Some(&ca), qualified), "UnsupportedCriticalExtension"),
        (below, "UnsupportedCriticalExtension"),
    ] {
        let error = connect(client.trusting(&ca), &both, &ca).await.unwrap_err();
        assert!(error.contains(reason), "{reason}: {error}");
    }
}

#[tokio::test]
async fn a_trusted_certificate_needs_no_ca_but_passes_all_other_checks() {
    let ca = Party::new("ca", None, |_| ());
    let without_ca = |name, change: Change| {
        let mut party = Party::new(name, Some(&ca), change);
        party.chain.truncate(1);
        party
    };
    let both = without_ca(HOST, |params| params.is_ca = IsCa::ExplicitNoCa);
    connect(both.trusting(&both), &both, &both).await.unwrap();
    for other in [Party::new(HOST, Some(&ca), |_| ()), Party::new("a", Some(&both), |_| ())] {
        assert!(connect(other.trusting(&both), &both, &both).await.is_err());
    }
    for (client, reason) in [
        (without_ca("a", |params| params.not_after = date_time_ymd(2000, 1, 1)), "expired"),
        (without_ca("a", |params| params.extended_key_usages = vec![ServerAuth]), "InvalidPurpose"),
        (without_ca("a", |params| params.key_usages = vec![KeyUsagePurpose::KeyCertSign]), "CaUsedAs"),
    ] {
        assert!(connect(client.trusting(&both), &both, &client).await.unwrap_err().contains(reason), "{reason}");
    }
    let renamed = without_ca("other", |_| ());
    assert!(connect(both.trusting(&renamed), &renamed, &both).await.unwrap_err().contains("not valid for name"));
}

#[tokio::test]
async fn clients_and_brokers_can_have_a_key_on_p521() {
    let keystore = NamedTempFile::new().unwrap();
    fs::write(&keystore, fixtures::bytes("p521.pem")).unwrap();
    let cas = fixtures::open("issuers.pem", "", "").trusted().unwrap();
    let (chain, key) = fixtures::open("p521.pem", "", "").identity().unwrap();
    assert!(identity(&cas, &key).is_err());
    let client = client_config(cas, Some((chain, key))).unwrap();
    assert_eq!(connect_to(client, keystore.path(), &fixtures::path("issuers.pem")).await.unwrap(), "User:CN=p521");
}

#[test]
fn signatures_on_p521_or_with_sha512_are_verified() {
    let certificates = |name| fixtures::open(name, "", "").trusted().unwrap();
    let verifier = PeerVerifier::new(Truststore::new(&certificates("issuers.pem")).unwrap());
    let verify = |bytes: &[u8]| verifier.verify_client_cert(&bytes.into(), &[], UnixTime::now());
    for name in ["p521.pem", "p521-sha256.pem", "p521-sha384.pem", "p384-sha512.pem", "p256-sha512.pem"] {
        let mut certificate = certificates(name)[0].to_vec();
        verify(&certificate).expect(name);
        *certificate.last_mut().unwrap() ^= 1;
        assert!(verify(&certificate).unwrap_err().to_string().contains("BadSignature"), "{name}");
    }
}
