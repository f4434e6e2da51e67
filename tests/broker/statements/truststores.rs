//! A trusted certificate that is no CA is valid only for itself. Mirrors connect like commands.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use milepost::broker::BrokerServer;
use milepost_base::config::InternalTls;
use milepost_base::rpc;
use milepost_base::tls::internal_tls;
use milepost_raft::PeerClient;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType};
use tempfile::TempDir;

use super::{run_in, write_private};
use crate::support::{TEST_TIMEOUT, config};

/// `own` and `other` are self-signed, and `own` has signed `issued`. Each file has its key. `both` has the first two.
fn certificates(is_ca: IsCa) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let create = |name: &str, issuer: Option<&Issuer<'_, KeyPair>>| {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.subject_alt_names.push(SanType::URI("milepost://broker/0".try_into().unwrap()));
        params.key_usages.extend(matches!(is_ca, IsCa::Ca(_)).then_some(KeyUsagePurpose::DigitalSignature));
        params.is_ca = is_ca;
        let key = KeyPair::generate().unwrap();
        let pem =
            issuer.map_or_else(|| params.self_signed(&key), |issuer| params.signed_by(&key, issuer)).unwrap().pem();
        write_private(&dir.path().join(name), &(key.serialize_pem() + &pem));
        (pem, Issuer::new(params, key))
    };
    let (own, issuer) = create("own", None);
    create("issued", Some(&issuer));
    fs::write(dir.path().join("both"), [own, create("other", None).0].concat()).unwrap();
    dir
}

/// `@` in the flags stands for the directory.
async fn start(dir: &Path, name: &str, flags: &str) -> BrokerServer {
    let flags = Vec::from_iter(flags.split(' ').map(|flag| flag.replace('@', dir.to_str().unwrap())));
    BrokerServer::start(config(&dir.join(format!("data-{name}")), &flags)).await.unwrap()
}

/// The certificate of the broker, and those of callers with whether they connect.
const CASES: [(&str, &[(&str, bool)]); 2] =
    [("other", &[("own", true), ("other", true), ("issued", false)]), ("issued", &[("other", false)])];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listeners_and_commands_refuse_what_it_has_signed() {
    for is_ca in [IsCa::NoCa, IsCa::ExplicitNoCa, IsCa::Ca(BasicConstraints::Unconstrained)] {
        let dir = certificates(is_ca);
        for (name, callers) in CASES {
            let flags = "--listeners=SSL://127.0.0.1:0 --ssl-client-auth=required --ssl-truststore-location=@/both";
            let broker = start(dir.path(), name, &format!("{flags} --ssl-keystore-location=@/{name}")).await;
            for (caller, connects) in callers {
                let flags = format!("--bootstrap {} --client-tls-ca both", broker.address());
                let result =
                    run_in(dir.path(), &format!("topics list {flags} --client-tls-certificate {caller}")).await;
                assert_eq!(result.0, *connects, "{is_ca:?}, {caller} to {name}: {}", result.1);
            }
            broker.shut_down().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_internal_port_refuses_what_it_has_signed_unless_the_own_certificate_depends_on_it() {
    let dir = certificates(IsCa::ExplicitNoCa);
    let file = |name: &str| dir.path().join(name);
    for (name, callers) in CASES {
        let flags = format!("--internal-tls-certificate=@/{name} --internal-tls-key=@/{name} --internal-tls-ca=@/both");
        let broker = start(dir.path(), name, &format!("--internal-tls=require {flags}")).await;
        let address = broker.cluster().node().listen_addr().to_string();
        for &(caller, connects) in callers.iter().chain(&[(name, true)]) {
            let files =
                InternalTls { is_required: true, certificate: file(caller), key: file(caller), ca: file("both") };
            let tls = Some(internal_tls(files, None).unwrap());
            let client = PeerClient { cluster_id: broker.cluster().cluster_id().to_owned(), tls };
            let response = client.call(&address, rpc::BROKER_STATUS, Bytes::new(), TEST_TIMEOUT).await;
            assert_eq!(response.is_ok(), connects, "{caller} to {name}");
        }
        broker.shut_down().await;
    }
}
