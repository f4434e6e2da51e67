use std::collections::BTreeSet;

use hyper::Request;
use rustls::ServerConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket};
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::http::HttpClient;

async fn listen(scheme: &str) -> (TcpListener, Uri) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let uri = format!("{scheme}://{}/", listener.local_addr().unwrap()).parse().unwrap();
    (listener, uri)
}

#[tokio::test]
async fn a_handshake_may_take_more_than_a_second() {
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let mut cas = RootCertStore::empty();
    cas.add(issued.cert.der().clone()).unwrap();
    let key = issued.signing_key.serialize_der().try_into().unwrap();
    let tls = ServerConfig::builder_with_provider(milepost_base::tls::crypto_provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![issued.cert.into()], key)
        .unwrap();
    let (listener, uri) = listen("https").await;
    let serve = async {
        sleep(Duration::from_millis(1200)).await;
        TlsAcceptor::from(Arc::new(tls)).accept(listener.accept().await.unwrap().0).await
    };
    tokio::join!(Connector::new(ConnectOptions::new(false), cas).connect(uri), serve).0.unwrap();
}

#[tokio::test]
async fn a_handshake_without_an_end_fails_with_the_address() {
    let (_listener, uri) = listen("https").await;
    let error = Connector::new(ConnectOptions::new(false), RootCertStore::empty()).connect(uri.clone()).await;
    assert!(
        error.unwrap_err().to_string().starts_with(&format!("{}: no connection within 4s", uri.authority().unwrap()))
    );
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_second_address_is_tried_if_the_first_drops_packets() {
    let (working, _) = listen("http").await;
    let working = working.local_addr().unwrap();
    // Linux drops the packets for a listener with a full queue.
    let (socket, address) = (TcpSocket::new_v4().unwrap(), SocketAddr::from(([127, 0, 0, 2], working.port())));
    socket.bind(address).unwrap();
    let (_full, _queued) = (socket.listen(0).unwrap(), TcpStream::connect(address).await.unwrap());
    let resolver =
        Resolver(|_| Box::pin(async { Ok(Vec::from([2, 1].map(|n| ([127, 0, 0, n], 0).into())).into_iter()) }));
    let connector = Connector::new(ConnectOptions { resolver, ..ConnectOptions::new(false) }, RootCertStore::empty());
    let connection = connector.connect(format!("http://store:{}/", working.port()).parse().unwrap()).await.unwrap();
    assert!(matches!(connection, MaybeHttpsStream::Http(tcp) if tcp.inner().peer_addr().unwrap() == working));
}

#[test]
fn a_few_random_addresses_of_each_version_are_tried() {
    let mut all: Vec<SocketAddr> = (1..=8).map(|n| ([127, 0, 0, n], 0).into()).collect();
    all.insert(1, "[::1]:0".parse().unwrap());
    let choices: Vec<_> = (0..500).map(|_| choose(all.clone())).collect();
    assert!(choices.iter().all(|chosen| chosen[ADDRESSES_MAX..] == [all[1]]));
    assert_eq!(choices.iter().map(|chosen| chosen[0]).collect::<BTreeSet<_>>().len(), 8);
}

#[tokio::test]
async fn a_connection_is_not_used_when_s3_would_close_it() {
    let (listener, uri) = listen("http").await;
    let http = HttpClient::new(ConnectOptions::new(false), Arc::default());
    let send = || http.send(Request::get(&uri).body(Default::default()).unwrap());
    let serve = async || {
        let (mut socket, _) = listener.accept().await.unwrap();
        assert!(socket.read(&mut [0; 1000]).await.unwrap() > 0);
        socket.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
        socket
    };
    let _open = tokio::join!(send(), serve());
    tokio::time::pause();
    sleep(Duration::from_secs(18)).await;
    tokio::time::resume();
    let second = timeout(Duration::from_secs(30), async { tokio::join!(send(), serve()) }).await;
    second.expect("a new connection").0.unwrap();
}

#[tokio::test]
async fn plain_http_never_goes_through_a_proxy_and_errors_hide_its_password() {
    let (proxy, proxy_uri) = listen("http").await;
    let proxies =
        Matcher::builder().all(format!("http://user:secret@{}", proxy_uri.authority().unwrap())).build_lossy();
    let options = ConnectOptions { proxies: Some(proxies), ..ConnectOptions::new(false) };
    let connector = Connector::new(options, RootCertStore::empty());
    let ((_plain, plain), (_secure, secure)) = (listen("http").await, listen("https").await);
    connector.clone().connect(plain).await.unwrap();
    let refuse = async {
        let mut request = Vec::with_capacity(1000);
        proxy.accept().await.unwrap().0.read_buf(&mut request).await.unwrap();
        String::from_utf8(request).unwrap()
    };
    let (result, request) = tokio::join!(connector.connect(secure), refuse);
    assert!(request.starts_with("CONNECT ") && request.contains("Basic dXNlcjpzZWNyZXQ="), "{request}");
    let error = result.unwrap_err().to_string();
    assert!(error.contains("through the proxy") && !error.contains("secret"), "{error}");
}
