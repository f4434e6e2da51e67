//! A client of Kafka's protocol, with TLS and SASL. It opens a connection for each request.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::{Bytes, BytesMut};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    MetadataRequest, MetadataResponse, RequestHeader, ResponseHeader, SaslAuthenticateRequest, SaslHandshakeRequest,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::config::{ClientSecurityArgs, HostPort};
use crate::runtime::net::TcpStream;
use crate::security::{SaslMechanism, ScramClient};
use crate::tls::{read_certificates, read_private_key};
use crate::types::{BrokerId, with_causes};

/// The default of the setting `listen`.
const LOCAL_BROKER: &str = "127.0.0.1:9092";
const BOOTSTRAP_VARIABLE: &str = "MILEPOST_BOOTSTRAP";
const PASSWORD_VARIABLE: &str = "MILEPOST_SASL_PASSWORD";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout inside of requests. It is shorter than [`RESPONSE_TIMEOUT`], so that the broker's error is shown.
pub(crate) const REQUEST_TIMEOUT_MS: i32 = 25_000;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 64 << 20;
const METADATA_VERSION: i16 = 9;
const SASL_VERSION: i16 = 1;
/// Kafka's config resource types.
pub(crate) const TOPIC_RESOURCE: i8 = 2;
pub(crate) const BROKER_RESOURCE: i8 = 4;
/// Kafka's `AlterConfigOp.OpType`.
pub(crate) const SET: i8 = 0;
pub(crate) const DELETE: i8 = 1;
pub(crate) const ALTER_CONFIGS_VERSION: i16 = 1;

pub(crate) struct KafkaClient {
    pub bootstrap: Vec<HostPort>,
    tls: Option<TlsConnector>,
    login: Option<Login>,
}

struct Login {
    mechanism: SaslMechanism,
    user: String,
    /// The token for OAUTHBEARER.
    password: String,
}

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

impl KafkaClient {
    /// Without addresses, it uses those of the environment, or else that of the local broker.
    ///
    /// # Errors
    /// A certificate or the password cannot be read.
    pub fn new(bootstrap: &[HostPort], security: &ClientSecurityArgs) -> anyhow::Result<KafkaClient> {
        let mut bootstrap = bootstrap.to_vec();
        if bootstrap.is_empty() {
            let list = std::env::var(BOOTSTRAP_VARIABLE).unwrap_or_else(|_| LOCAL_BROKER.to_owned());
            let addresses: Result<_, String> = list.split(',').map(str::parse).collect();
            bootstrap = addresses.map_err(|reason| anyhow!("{BOOTSTRAP_VARIABLE}: {reason}"))?;
        }
        Ok(KafkaClient { bootstrap, tls: tls_connector(security)?, login: login(security)? })
    }

    /// The first bootstrap address that responds, with its Metadata for these topics. Creates no topic.
    pub async fn metadata(&self, topics: &[&str]) -> anyhow::Result<(HostPort, MetadataResponse)> {
        let mut failures = Vec::new();
        for address in &self.bootstrap {
            match self.metadata_from(address, topics).await {
                Ok(metadata) => return Ok((address.clone(), metadata)),
                Err(e) => failures.push(with_causes(e.as_ref())),
            }
        }
        bail!("cannot reach the cluster (see --bootstrap): {}", failures.join("; "))
    }

    pub async fn metadata_from(&self, address: &HostPort, topics: &[&str]) -> anyhow::Result<MetadataResponse> {
        let topics = topics.iter().map(|name| MetadataRequestTopic::default().with_name(Some(string(name).into())));
        let request = MetadataRequest::default().with_topics(Some(topics.collect()));
        self.send(address, METADATA_VERSION, &request.with_allow_auto_topic_creation(false)).await
    }

    /// Sends a request once.
    ///
    /// # Errors
    /// There is no response. The message begins with the address.
    pub async fn send<R: Request>(&self, address: &HostPort, version: i16, request: &R) -> anyhow::Result<R::Response> {
        let sending = async {
            let mut stream =
                timeout(CONNECT_TIMEOUT, self.connect(address)).await.context("no connection in time")??;
            let response = timeout(RESPONSE_TIMEOUT, exchange(&mut *stream, version, request)).await;
            let response = response.map_err(|_| anyhow!("no response in time; a change may still take effect"))?;
            response.context(self.missing_security())
        };
        sending.await.with_context(|| address.to_string())
    }

    /// A broker closes the connection of a client that skips TLS or SASL.
    fn missing_security(&self) -> &'static str {
        match (&self.tls, &self.login) {
            (None, None) => "no valid response (a secured listener needs --client-tls-ca or --sasl-mechanism)",
            (Some(_), None) => "no valid response (the listener may need --client-tls-certificate or --sasl-mechanism)",
            (_, Some(_)) => "no valid response",
        }
    }

    async fn connect(&self, address: &HostPort) -> anyhow::Result<Box<dyn Stream>> {
        let socket = TcpStream::connect((address.host.as_str(), address.port)).await?;
        let mut stream: Box<dyn Stream> = match &self.tls {
            Some(tls) => {
                let name = ServerName::try_from(address.host.clone())?;
                Box::new(tls.connect(name, socket).await.context("TLS")?)
            }
            None => Box::new(socket),
        };
        if let Some(login) = &self.login {
            authenticate(&mut *stream, login).await.context("SASL")?;
        }
        Ok(stream)
    }
}

fn tls_connector(security: &ClientSecurityArgs) -> anyhow::Result<Option<TlsConnector>> {
    let Some(ca) = &security.client_tls_ca else { return Ok(None) };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(read_certificates(ca)?);
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let builder = builder.with_root_certificates(roots);
    let config = match &security.client_tls_certificate {
        Some(certificate) => {
            let key = read_private_key(security.client_tls_key.as_ref().unwrap_or(certificate))?;
            builder.with_client_auth_cert(read_certificates(certificate)?, key).context("--client-tls-certificate")?
        }
        None => builder.with_no_client_auth(),
    };
    Ok(Some(TlsConnector::from(Arc::new(config))))
}

fn login(security: &ClientSecurityArgs) -> anyhow::Result<Option<Login>> {
    let Some(mechanism) = security.sasl_mechanism else { return Ok(None) };
    let user = security.sasl_username.clone().unwrap_or_default();
    ensure!(!user.is_empty() || mechanism == SaslMechanism::OAuthBearer, "{mechanism} needs --sasl-username");
    let password = match &security.sasl_password_file {
        Some(path) => {
            let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
            text.trim_end_matches(['\r', '\n']).to_owned()
        }
        None => std::env::var(PASSWORD_VARIABLE)
            .map_err(|_| anyhow!("{mechanism} needs --sasl-password-file or the variable {PASSWORD_VARIABLE}"))?,
    };
    Ok(Some(Login { mechanism, user, password }))
}

async fn authenticate(stream: &mut dyn Stream, login: &Login) -> anyhow::Result<()> {
    let Login { mechanism, user, password } = login;
    let handshake = SaslHandshakeRequest::default().with_mechanism(string(mechanism.name()));
    let response = exchange(stream, SASL_VERSION, &handshake).await;
    let response = response.context("no valid response (a listener with TLS needs --client-tls-ca)")?;
    let enabled: Vec<&str> = response.mechanisms.iter().map(StrBytes::as_str).collect();
    check_error(response.error_code, None).with_context(|| format!("the listener has the mechanisms {enabled:?}"))?;
    match mechanism {
        SaslMechanism::Plain => drop(send_sasl(stream, format!("\0{user}\0{password}").into()).await?),
        SaslMechanism::OAuthBearer => {
            let error = send_sasl(stream, format!("n,,\x01auth=Bearer {password}\x01\x01").into()).await?;
            // RFC 7628: a rejection is a message of the server.
            ensure!(error.is_empty(), "the token was rejected: {}", String::from_utf8_lossy(&error));
        }
        SaslMechanism::Scram(mechanism) => {
            let client = ScramClient::new(*mechanism, user);
            let response = send_sasl(stream, client.first_message()).await?;
            let proof = client.prove(password, &response).context("the broker's message is invalid")?;
            let response = send_sasl(stream, proof.message.clone()).await?;
            ensure!(proof.is_confirmed_by(&response), "the broker does not have the user's credential");
        }
    }
    Ok(())
}

async fn send_sasl(stream: &mut dyn Stream, message: Vec<u8>) -> anyhow::Result<Bytes> {
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
    let response = exchange(stream, SASL_VERSION, &request).await?;
    check_error(response.error_code, response.error_message.as_deref())?;
    Ok(response.auth_bytes)
}

async fn exchange<R: Request>(stream: &mut dyn Stream, version: i16, request: &R) -> anyhow::Result<R::Response> {
    let header = RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_correlation_id(1)
        .with_client_id(Some(StrBytes::from_static_str("milepost-cli")));
    let mut body = BytesMut::new();
    header.encode(&mut body, R::header_version(version))?;
    request.encode(&mut body, version)?;
    let mut response = exchange_frames(stream, &body).await?;
    ResponseHeader::decode(&mut response, R::Response::header_version(version))?;
    Ok(R::Response::decode(&mut response, version)?)
}

async fn exchange_frames(stream: &mut dyn Stream, request: &[u8]) -> anyhow::Result<Bytes> {
    stream.write_all(&[&(request.len() as u32).to_be_bytes(), request].concat()).await?;
    stream.flush().await?;
    let len = stream.read_u32().await? as usize;
    ensure!(len <= RESPONSE_BYTES_MAX, "the response has {len} bytes");
    let mut response = vec![0; len];
    stream.read_exact(&mut response).await?;
    Ok(response.into())
}

/// The brokers in a Metadata response, with their addresses on the same listener.
pub(crate) fn listed_brokers(metadata: &MetadataResponse) -> Vec<(BrokerId, HostPort)> {
    let brokers = metadata.brokers.iter();
    brokers.map(|b| (BrokerId(b.node_id.0), HostPort { host: b.host.to_string(), port: b.port as u16 })).collect()
}

pub(crate) fn string(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// # Errors
/// The error code of a response is not 0.
pub(crate) fn check_error(code: i16, message: Option<&str>) -> anyhow::Result<()> {
    let Some(error) = ResponseError::try_from_code(code) else { return Ok(()) };
    match message.filter(|message| !message.is_empty()) {
        Some(message) => bail!("{message} ({error:?})"),
        None => bail!("{error:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_code_is_reported_with_its_name_and_message() {
        assert!(check_error(0, None).is_ok());
        let denied = check_error(31, Some("Denied.")).unwrap_err();
        assert_eq!(denied.to_string(), "Denied. (ClusterAuthorizationFailed)");
        assert_eq!(check_error(30, Some("")).unwrap_err().to_string(), "GroupAuthorizationFailed");
    }
}
